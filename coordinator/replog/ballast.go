package replog

import (
	"crypto/rand"
	"errors"
	"os"
)

const (
	// ballastBytes is enough for hundreds of migrations to end.
	ballastBytes = 8 << 20
	// ballastStep is what is freed at a time: whoever has filled the disk takes what he finds.
	ballastStep = 256 << 10
)

// A ballastFile is the path of a file that only takes up room.
type ballastFile string

func (b ballastFile) Drop() bool {
	info, err := os.Stat(string(b))
	return err == nil && info.Size() > 0 && os.Truncate(string(b), max(0, info.Size()-ballastStep)) == nil
}

func (b ballastFile) Fill() bool {
	f, err := os.OpenFile(string(b), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return false
	}
	info, err := f.Stat()
	if err == nil && info.Size() < ballastBytes {
		noise := make([]byte, ballastBytes-info.Size()) // which no file system can compress
		_, _ = rand.Read(noise)                         // never fails, see its documentation
		_, err = f.Write(noise)
	}
	return errors.Join(err, f.Close()) == nil
}
