package docker

import (
	"context"
	"net/url"
	"slices"

	"github.com/pagurus-project/pagurus/agent/internal/workload/container"
	"github.com/pagurus-project/pagurus/agent/internal/workload/oci"
)

// An image has no ID if it does not exist.
type image struct {
	ID     string
	RootFS struct{ Layers []string }
}

func findImage(ctx context.Context, name string) (i image, err error) {
	_, err = find(ctx, "/images/"+url.PathEscape(name)+"/json", &i)
	return i, err
}

// image returns this host's name of the container's image, or else its ID. Docker's two image stores give one image different
// IDs, so equal layers suffice. The container has a copy of the image's configuration, which is compared later.
func (s *containerSpec) image(ctx context.Context) (string, error) {
	same := func(i image) bool {
		return i.ID == s.ImageID || len(s.ImageLayers) > 0 && slices.Equal(i.RootFS.Layers, s.ImageLayers)
	}
	name := oci.Field[string](s.Config, "Image")
	named, err := findImage(ctx, name)
	if err != nil || same(named) {
		return name, err
	}
	var all []image
	if err := get(ctx, "/images/json", &all); err != nil {
		return "", err
	}
	for _, candidate := range append([]image{{ID: s.ImageID}}, all...) {
		if i, err := findImage(ctx, candidate.ID); err != nil || same(i) {
			return i.ID, err
		}
	}
	return "", container.RefuseImage(program, name, s.ImageID, named.ID)
}
