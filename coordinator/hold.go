package coordinator

import (
	"io/fs"
	"os"
	"path/filepath"

	"github.com/pagurus-project/pagurus/internal/faultpoint"
)

// hold stops this server if the file DATA_DIR/hold names the point, which is one of package scheduler's.
func (s *Server) hold(point string) { faultpoint.Hold(directory(s.config.DataDir), point) }

type directory string

func (d directory) Open(name string) (fs.File, error) { return os.DirFS(string(d)).Open(name) }
func (d directory) Remove(name string) error          { return os.Remove(filepath.Join(string(d), name)) }
