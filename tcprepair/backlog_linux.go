package tcprepair

import (
	"bytes"
	"fmt"
	"os"
	"strconv"
	"sync"

	"golang.org/x/sys/unix"
)

// backlogSetting bounds what programs of the thread's network namespace may ask for: the kernel cuts it without a word
// (net.core.somaxconn, Documentation/admin-guide/sysctl/net.rst).
const backlogSetting = "/proc/sys/net/core/somaxconn"

var raised sync.Mutex // the setting may be

// listen has a socket listen with the backlog that it has had, whatever is allowed here now: for that moment this is more.
func (s *Socket) listen(fd int) error {
	if err := unix.Listen(fd, s.Backlog); err != nil {
		return err
	}
	if i, err := readInfo(fd); err != nil || int(i.sacked) >= s.Backlog {
		return err
	}
	raised.Lock()
	defer raised.Unlock()
	was, err := os.ReadFile(backlogSetting)
	if err != nil {
		return fmt.Errorf("reading a sysctl: %w", err)
	}
	if err := os.WriteFile(backlogSetting, []byte(strconv.Itoa(s.Backlog)), 0); err != nil {
		return fmt.Errorf("raising net.core.somaxconn to %d: %w", s.Backlog, err)
	}
	err = unix.Listen(fd, s.Backlog)
	if err1 := os.WriteFile(backlogSetting, bytes.TrimSpace(was), 0); err == nil && err1 != nil {
		err = fmt.Errorf("restoring net.core.somaxconn: %w", err1)
	}
	return err
}
