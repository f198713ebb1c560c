package kubelab

import (
	"bytes"
	"cmp"
	"debug/elf"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing/fstest"

	"github.com/pagurus-project/pagurus/internal/imagetar"
)

var libraryPath = regexp.MustCompile(`(/\S+) \(0x`)

// writeImage builds [Image]. Like many public images, it declares a volume, and its /var/run is a link.
func (c *Cluster) writeImage() error {
	root := fstest.MapFS{
		"tmp":         {Mode: fs.ModeDir | fs.ModeSticky},
		"data":        {Mode: fs.ModeDir | fs.ModeSticky},
		"data/README": {Data: []byte("This directory is a volume of the image.\n")},
		"run":         {Mode: fs.ModeDir},
		"var/run":     {Mode: fs.ModeSymlink, Data: []byte("/run")},
		"etc/passwd":  {Data: []byte("root:x:0:0::/:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\n")},
	}
	applets, err := exec.Command("busybox", "--list").Output()
	for applet := range strings.FieldsSeq(string(applets)) {
		root["bin/"+applet] = &fstest.MapFile{Mode: fs.ModeSymlink, Data: []byte("busybox")}
	}
	add := func(name, path string) {
		content, failed := os.ReadFile(path)
		root[name], err = &fstest.MapFile{Data: content}, errors.Join(err, failed)
	}
	addProgram := func(name, path string) {
		if add(name, path); bytes.HasPrefix(root[name].Data, []byte(elf.ELFMAG)) {
			libraries, _ := exec.Command("ldd", path).Output() // fails for a static program
			for _, match := range libraryPath.FindAllStringSubmatch(string(libraries), -1) {
				add(filepath.Clean(match[1])[1:], match[1])
			}
		}
	}
	for _, program := range append([]string{"busybox"}, c.options.Programs...) {
		path, err := exec.LookPath(program)
		if err != nil {
			return err
		}
		addProgram("bin/"+filepath.Base(path), path)
	}
	for _, top := range c.options.Files {
		if !filepath.IsAbs(top) {
			return fmt.Errorf("%s is not an absolute path", top)
		}
		failed := filepath.WalkDir(filepath.Clean(top), func(path string, _ fs.DirEntry, err error) error {
			if info, dangling := os.Stat(path); dangling == nil && info.Mode().IsRegular() {
				addProgram(path[1:], path)
			}
			return err
		})
		err = errors.Join(err, failed)
	}
	if err != nil {
		return err
	}
	return imagetar.Image{Name: Image, Root: root, Cmd: []string{"sleep", "2147483647"}, Volumes: []string{"/data"}}.Write(c.file("image.tar"))
}

// findImages makes the paths of the archives absolute.
func (c *Cluster) findImages() (err error) {
	c.options.Images = slices.Clone(c.options.Images)
	for i, path := range c.options.Images {
		_, missing := os.Stat(path)
		if c.options.Images[i], err = filepath.Abs(path); missing != nil || err != nil {
			return cmp.Or(missing, err)
		}
	}
	return nil
}
