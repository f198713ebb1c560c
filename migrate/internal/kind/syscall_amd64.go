package kind

import "golang.org/x/sys/unix"

// SysOpen is open(2), which newer architectures lack.
const SysOpen = unix.SYS_OPEN
