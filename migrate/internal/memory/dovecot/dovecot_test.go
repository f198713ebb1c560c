package dovecot

import (
	"bytes"
	"slices"
	"testing"

	"github.com/pagurus-project/pagurus/migrate/image"
)

func TestRecords(t *testing.T) {
	const log, other, acrossChunks = 64, 128, 256<<10 - 8
	memory, key := make([]byte, 1<<20), Key(7, 1234)
	copy(memory[log:], "/mail/dovecot.list.index.log.2")
	copy(memory[other:], "/var/log/dovecot.log")
	for at, before := range map[int][2]uint64{1024: {log, 5}, 2048: {other, 5}, 3072: {log, 6}, 4096: {1 << 63, 5}, acrossChunks: {log, 9}} {
		copy(memory[at-16:], append(le.AppendUint64(le.AppendUint64(nil, before[0]), before[1]), key...))
	}
	got := Records(bytes.NewReader(memory), []image.AddressRange{{End: 1 << 20}}, key, []int{5, 9})
	if !slices.Equal(got, []uint64{1024, acrossChunks}) {
		t.Errorf("got %v", got)
	}
}
