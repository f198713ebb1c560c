package afunix

import (
	"bytes"
	"encoding/binary"
	"errors"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
)

// Options that x/sys/unix may lack (include/uapi/asm-generic/socket.h).
const (
	soRcvPriority = 82
	soPassRights  = 83
	soInq         = 84
)

// genericOptions are the options of socket(7) that unix and netlink sockets accept and report, in the order of setting. Most
// have no effect on these families, so an image has only those that a program has changed.
var genericOptions = socketLevel(
	unix.SO_DEBUG, unix.SO_REUSEADDR, unix.SO_REUSEPORT, unix.SO_DONTROUTE, unix.SO_BROADCAST, unix.SO_KEEPALIVE, unix.SO_OOBINLINE,
	unix.SO_NO_CHECK, unix.SO_LINGER, unix.SO_BINDTODEVICE, unix.SO_PASSSEC, soPassPIDFD, soPassRights, soInq,
	unix.SO_TIMESTAMP, unix.SO_TIMESTAMPNS, unix.SO_TIMESTAMPING, unix.SO_TIMESTAMP_NEW, unix.SO_TIMESTAMPNS_NEW, unix.SO_TIMESTAMPING_NEW,
	unix.SO_RXQ_OVFL, unix.SO_WIFI_STATUS, unix.SO_NOFCS, unix.SO_SELECT_ERR_QUEUE, unix.SO_BUSY_POLL, unix.SO_PREFER_BUSY_POLL,
	unix.SO_MAX_PACING_RATE, unix.SO_INCOMING_CPU, unix.SO_TXTIME, unix.SO_TXREHASH, unix.SO_RCVMARK, soRcvPriority,
	unix.SO_BUF_LOCK, unix.SO_LOCK_FILTER,
)

func socketLevel(names ...int) (all []OptionName) {
	for _, name := range names {
		all = append(all, OptionName{unix.SOL_SOCKET, name})
	}
	return all
}

var (
	bufferOptions = socketLevel(unix.SO_SNDBUF, unix.SO_RCVBUF) // in the order of the bits of SO_BUF_LOCK

	defaultOptions sync.Map // of new sockets: []image.Option by family and type
)

func defaultsOf(family, typ int) ([]image.Option, error) {
	if known, ok := defaultOptions.Load([2]int{family, typ}); ok {
		return known.([]image.Option), nil
	}
	fd, err := unix.Socket(family, typ|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	all, err := ReadSocketOptions(fd, slices.Concat(genericOptions, bufferOptions))
	if err = errors.Join(err, unix.Close(fd)); err == nil {
		defaultOptions.Store([2]int{family, typ}, all)
	}
	return all, err
}

func valueOf(options []image.Option, n OptionName) []byte {
	for _, o := range options {
		if o.Level == n.Level && o.Name == n.Name {
			return o.Value
		}
	}
	return nil
}

// ReadGenericOptions returns the options that a new socket would not have after it is given the usual ones.
func ReadGenericOptions(fd, family, typ int, usual []image.Option) ([]image.Option, error) {
	defaults, err := defaultsOf(family, typ)
	if err != nil {
		return nil, err
	}
	var locks uint32 // that setting the buffer sizes implies
	for bit, n := range bufferOptions {
		if !bytes.Equal(valueOf(usual, n), valueOf(defaults, n)) {
			locks |= 1 << bit
		}
	}
	all, err := ReadSocketOptions(fd, genericOptions)
	return slices.DeleteFunc(all, func(o image.Option) bool {
		n := OptionName{o.Level, o.Name}
		if o.Name == unix.SO_BUF_LOCK {
			return bytes.Equal(o.Value, binary.NativeEndian.AppendUint32(nil, locks))
		}
		return valueOf(usual, n) != nil || bytes.Equal(o.Value, valueOf(defaults, n))
	}), err
}

// SetGenericOptions sets them. It comes last, because they can forbid passing descriptors or attaching a filter.
func SetGenericOptions(fd int, options []image.Option) error {
	return setOptions(fd, genericOptions, options, func(image.Option) bool { return false }) // the source left out the defaults
}
