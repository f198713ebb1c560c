// Package imagetar writes a container image of one layer, in the format of "docker save". It needs no container runtime.
// Any goroutine may call it.
package imagetar

import (
	"archive/tar"
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
)

// An Image is a directory with a configuration.
type Image struct {
	Name            string // with its tag
	Root            fs.FS
	Entrypoint, Cmd []string
	Volumes         []string
}

// Write creates the archive. All files belong to root, and equal content gives an equal archive.
func (m Image) Write(path string) error {
	var layer, archive bytes.Buffer
	if err := writeLayer(&layer, m.Root); err != nil {
		return fmt.Errorf("building the image %s: %w", m.Name, err)
	}
	volumes := make(map[string]struct{})
	for _, v := range m.Volumes {
		volumes[v] = struct{}{}
	}
	type object = map[string]any
	config, err1 := json.Marshal(object{
		"os": "linux", "architecture": "amd64",
		"config": object{"Env": []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}, "Entrypoint": m.Entrypoint, "Cmd": m.Cmd, "Volumes": volumes},
		"rootfs": object{"type": "layers", "diff_ids": []string{fmt.Sprintf("sha256:%x", sha256.Sum256(layer.Bytes()))}},
	})
	manifest, err2 := json.Marshal([]object{{"Config": "config.json", "RepoTags": []string{m.Name}, "Layers": []string{"layer.tar"}}})
	w := tar.NewWriter(&archive)
	file := func(name string, content []byte) error { return add(w, &tar.Header{Name: name, Mode: 0o644}, content) }
	if err := errors.Join(err1, err2, file("manifest.json", manifest), file("config.json", config), file("layer.tar", layer.Bytes()), w.Close()); err != nil {
		return err
	}
	return os.WriteFile(path, archive.Bytes(), 0o644)
}

func writeLayer(to io.Writer, root fs.FS) error {
	w := tar.NewWriter(to)
	err := fs.WalkDir(root, ".", func(path string, d fs.DirEntry, err error) error {
		if err != nil || path == "." {
			return err
		}
		var content []byte
		h := &tar.Header{Name: path, Mode: 0o755}
		switch info, failed := d.Info(); {
		case failed != nil:
			return failed
		case info.Mode()&fs.ModeSticky != 0:
			h.Typeflag, h.Mode = tar.TypeDir, 0o1777
		case d.IsDir():
			h.Typeflag = tar.TypeDir
		case d.Type() == fs.ModeSymlink:
			h.Typeflag = tar.TypeSymlink
			h.Linkname, err = fs.ReadLink(root, path)
		default:
			content, err = fs.ReadFile(root, path)
		}
		return cmp.Or(err, add(w, h, content))
	})
	return errors.Join(err, w.Close())
}

func add(w *tar.Writer, h *tar.Header, content []byte) error {
	h.Size = int64(len(content))
	err := w.WriteHeader(h)
	if err == nil {
		_, err = w.Write(content)
	}
	return err
}
