package podnet

import (
	"errors"
	"os"

	"github.com/pagurus-project/pagurus/internal/procfs"
)

// tunables are the settings of a sandbox that privileged init containers commonly change.
var tunables = []string{
	"core/somaxconn", "ipv4/ip_local_port_range", "ipv4/ip_local_reserved_ports", "ipv4/ip_nonlocal_bind", "ipv4/ip_unprivileged_port_start",
	"ipv4/tcp_fin_timeout", "ipv4/tcp_keepalive_intvl", "ipv4/tcp_keepalive_probes", "ipv4/tcp_keepalive_time", "ipv4/tcp_max_syn_backlog",
	"ipv4/tcp_retries2", "ipv4/tcp_rmem", "ipv4/tcp_slow_start_after_idle", "ipv4/tcp_syncookies", "ipv4/tcp_tw_reuse", "ipv4/tcp_wmem",
}

const sysctlDir = "/proc/sys/net/"

// Tunables reads those that this kernel has.
func Tunables() (map[string]string, error) {
	all := make(map[string]string)
	for _, name := range tunables {
		if value, err := os.ReadFile(sysctlDir + name); err == nil {
			all[name] = string(value)
		} else if !procfs.Gone(err) {
			return nil, err
		}
	}
	return all, nil
}

// Tune gives a sandbox the Tunables of another.
func Tune(wanted map[string]string) error {
	own, err := Tunables()
	for _, name := range tunables {
		if own[name] != "" && wanted[name] != "" && own[name] != wanted[name] {
			err = errors.Join(err, os.WriteFile(sysctlDir+name, []byte(wanted[name]), 0))
		}
	}
	return err
}
