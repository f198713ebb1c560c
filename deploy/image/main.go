// Command image packs a directory with the Pagurus programs in usr/bin as the image of the Helm chart. "make image" runs it.
package main

import (
	"errors"
	"fmt"
	"os"
	"path"
	"strings"

	"github.com/pagurus-project/pagurus/internal/imagetar"
)

func main() {
	err := errors.New("usage: image ROOT NAME:TAG ARCHIVE")
	if len(os.Args) == 4 && strings.Contains(path.Base(os.Args[2]), ":") {
		err = imagetar.Image{Name: os.Args[2], Root: os.DirFS(os.Args[1]), Entrypoint: []string{"migrate-kube"}}.Write(os.Args[3])
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
