package source

import (
	"testing"

	"github.com/pagurus-project/pagurus/migrate/image"
)

// A program may say that all of its memory is its alternate stack. The agent does not make room for that.
func TestHugeAlternateStack(t *testing.T) {
	thread := &image.Thread{AltStack: image.AltStack{Pointer: image.PageSize, Bytes: 1 << 62}}
	if bytes := handlerStack(&image.Memory{}, thread, 1<<40); bytes == 0 || bytes > 1<<30 {
		t.Errorf("%d bytes are read", bytes)
	}
}
