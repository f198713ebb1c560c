package coordinator

// Each server keeps an audit log, DATA_DIR/audit.log, of a JSON object a line: every request that it has got, with who has made it, what
// it was about and what came of it, and every change of a migration's state in the replicated log.

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/migrate"
)

// auditFileBytes is the size at which the file becomes audit.log.1, in the place of the one before: who asks all the time is not to
// fill the disk of the replicated log.
const auditFileBytes = 256 << 20

// An audit writes in a goroutine of its own: a decision is made while a process stands still, and is not to wait for a disk twice.
type audit struct {
	*slog.Logger
	path string

	mu      sync.RWMutex
	lines   chan auditLines // nil: it is closed
	written chan struct{}
}

// auditLines are whole ones, or word that those of an entry of the replicated log have come.
type auditLines struct {
	text  []byte
	entry uint64
}

func openAudit(path string, logger *slog.Logger) *audit {
	const waiting = 4096        // lines; then who has one more waits
	const batchBytes = 64 << 10 // of those that are written together
	const owedBytes = 16 << 20  // of those that wait for a disk that is full
	lines := make(chan auditLines, waiting)
	a := &audit{path: path, lines: lines, written: make(chan struct{})}
	a.Logger = slog.New(slog.NewJSONHandler(a, &slog.HandlerOptions{ReplaceAttr: func(_ []string, attr slog.Attr) slog.Attr {
		if attr.Key == slog.LevelKey {
			return slog.Attr{}
		}
		return attr
	}}))
	go func() {
		defer close(a.written)
		var owed auditLines // could not be written
		whole := true       // after a gap the mark stays where it is, and the next start makes up for what it can
		for batch := range lines {
			for len(lines) > 0 && len(batch.text) < batchBytes {
				next := <-lines
				batch = auditLines{append(batch.text, next.text...), max(batch.entry, next.entry)}
			}
			owed = auditLines{append(owed.text, batch.text...), max(owed.entry, batch.entry)}
			err := a.append(owed.text)
			switch {
			case err == nil:
				if whole && owed.entry > 0 {
					err = a.mark(owed.entry)
				}
				owed = auditLines{}
			case len(owed.text) > owedBytes:
				owed, whole = auditLines{}, false
			}
			if err != nil {
				logger.Error("failed to write the audit log", "line", string(batch.text), logline.KeyError, err)
			}
		}
	}()
	return a
}

// Write takes one line.
func (a *audit) Write(line []byte) (int, error) {
	return len(line), a.send(auditLines{text: slices.Clone(line)})
}

func (a *audit) send(lines auditLines) error {
	a.mu.RLock()
	defer a.mu.RUnlock()
	if a.lines == nil {
		return os.ErrClosed
	}
	a.lines <- lines
	return nil
}

// append opens the file each time, so that it may be taken away at any time.
func (a *audit) append(line []byte) error {
	if info, err := os.Stat(a.path); err == nil && info.Size() > auditFileBytes {
		if err := os.Rename(a.path, a.path+".1"); err != nil {
			return err
		}
	}
	file, err := os.OpenFile(a.path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	if n, failed := file.Write(line); failed != nil { // all of it comes again
		end, _ := file.Seek(0, io.SeekEnd)
		err = errors.Join(failed, file.Truncate(max(end-int64(n), 0)))
	}
	return errors.Join(err, file.Close())
}

// markPath has the index of the last entry whose line is written. A server that is killed between a decision and its line
// writes that when it starts again; so a line may be there twice.
func (a *audit) markPath() string { return filepath.Join(filepath.Dir(a.path), "audited") }

func (a *audit) mark(entry uint64) error {
	file, err := os.OpenFile(a.markPath(), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(file, "%20d\n", entry) // over the last one
	return errors.Join(err, file.Close())
}

// noted reads that index; 0 if there is none.
func (a *audit) noted() uint64 {
	text, _ := os.ReadFile(a.markPath())
	entry, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64)
	if err != nil {
		return 0
	}
	return entry
}

func (a *audit) close() error {
	_ = a.send(auditLines{}) // a last try for what could not be written
	a.mu.Lock()
	close(a.lines)
	a.lines = nil
	a.mu.Unlock()
	<-a.written
	return nil
}

// turned notes that a migration has another state.
func (a *audit) turned(entry uint64, r migrate.Record) {
	a.Info("migration", logline.KeyMigration, r.ID, "by", r.By, "pid", r.PID, "from", r.From, "to", r.To,
		logline.KeyState, r.State, "decision", r.Decision(), logline.KeyReason, r.Reason, "blockers", len(r.Blockers), "entry", entry)
	_ = a.send(auditLines{entry: entry}) // if it is closed, the next start writes the line
}
