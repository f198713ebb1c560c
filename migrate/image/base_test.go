package image

import (
	"testing"

	"github.com/pagurus-project/pagurus/migrate/internal/format/delta"
)

func baseOf(t testing.TB, m *Image) *Base {
	t.Helper()
	encoded, err := m.EncodeBase()
	if err != nil {
		t.Fatal(err)
	}
	base, err := DecodeBase(encoded)
	if err != nil {
		t.Fatal(err)
	}
	return base
}

func TestPatchEqualsFullImage(t *testing.T) {
	prestaged, early := withEarly()
	images := []*Image{sample(), withSockets(), withDatagrams(), prestaged}
	for i, old := range images {
		for j, now := range images {
			encoded, _ := now.Encode()
			want, err := Decode(encoded, early)
			if err != nil {
				t.Fatal(err)
			}
			base := baseOf(t, old)
			patch, _ := base.DiffImage(now)
			if got, err := base.PatchImage(patch, early); err != nil || !delta.Equal(got, want) {
				t.Errorf("patching image %d to %d gives another image: %v", i, j, err)
			}
			if i == j && len(patch) > 64 {
				t.Errorf("the unchanged image %d takes %d bytes", i, len(patch))
			}
			if _, err := base.PatchImage(patch, early); err == nil {
				t.Error("a base was used twice")
			}
		}
	}
}

// FuzzPatchImage checks that a patch yields only images that the full decoder accepts too.
func FuzzPatchImage(f *testing.F) {
	patch, _ := baseOf(f, sample()).DiffImage(withSockets())
	f.Add(patch)
	f.Fuzz(func(t *testing.T, patch []byte) {
		if delta.Apply(&baseOf(t, sample()).parts.Image, patch, 1<<20) != nil {
			return // keeps the inputs small
		}
		m, err := baseOf(t, sample()).PatchImage(patch, nil)
		if err != nil {
			return
		}
		encoded, err := m.Encode()
		if err == nil {
			_, err = Decode(encoded, nil)
		}
		if err != nil {
			t.Error(err)
		}
	})
}
