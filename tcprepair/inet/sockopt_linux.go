package inet

import (
	"bytes"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"
)

// Longest is more than any value of a Kind without a size.
const Longest = 64

// Get reads it from a socket.
func (k *Kind) Get(fd int) ([]byte, error) {
	if k.namesDevice() {
		index, err := GetInt(fd, k.Level, k.Name)
		if err != nil {
			return nil, err
		}
		name, err := deviceName(swap(index))
		return []byte(name), err
	}
	most := k.Bytes
	if most == 0 {
		most = Longest
	}
	value, err := Get(fd, k.Level, k.Name, most)
	if err == nil && k.Bytes == 0 {
		value = bytes.TrimRight(value, "\x00")
	}
	return value, err
}

// Unknown reports an option that this kernel or this socket does not have.
func Unknown(err error) bool {
	return errors.Is(err, unix.ENOPROTOOPT) || errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.EINVAL)
}

// Read reads all options of a socket that is not in repair mode, but for those of ReadUnconnected.
// They are the program's: what MakeGuest has set is not among them.
func (t *Table) Read(fd int, ipv6 bool) ([]Option, error) {
	all, err := t.read(fd, func(only Family) bool { return only == Any || only == IfSet || only == IPv6 && ipv6 })
	if t == TCP {
		hideGuest(all)
	}
	return all, err
}

// ReadUnconnected reads those that only sockets without a connection have.
func (t *Table) ReadUnconnected(fd int) ([]Option, error) {
	return t.read(fd, func(only Family) bool { return only == Unconnected })
}

func (t *Table) read(fd int, wanted func(Family) bool) ([]Option, error) {
	var all []Option
	for i := range t.kinds {
		k := &t.kinds[i]
		if !wanted(k.Only) {
			continue
		}
		value, err := k.Get(fd)
		if Unknown(err) {
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("reading %s: %w", k.Label, err)
		}
		if k.Bytes > 0 && len(value) == 0 { // there is no key
			continue
		}
		if k.Only == IfSet && k.isAsBefore(value) {
			continue
		}
		all = append(all, Option{Level: k.Level, Name: k.Name, Value: value})
	}
	return all, nil
}

// Fresh is how options are in a new socket.
type Fresh map[*Kind][]byte

// Fresh looks at a new socket.
func (t *Table) Fresh(fd int, ipv6 bool) (Fresh, error) {
	all, err := t.Read(fd, ipv6)
	if err != nil {
		return nil, err
	}
	f := make(Fresh)
	for _, o := range all {
		f[t.Kind(o.Level, o.Name)] = o.Value
	}
	return f, nil
}

// pretends reports an option that looks set where it is not (readUnconnected of package tcprepair).
func (k *Kind) pretends() bool { return k.Label == "TCP_MAXSEG" }

// Set sets those options of some phases that are not as they should be
// already: what a program never set needs no privilege to be given back. fresh is how
// they are in a new socket, as this one still is; nil: that is not known.
func (t *Table) Set(fd int, wanted []Option, fresh Fresh, p Phase) error {
	for i := range wanted {
		o := &wanted[i]
		k := t.Kind(o.Level, o.Name)
		if k.Phase&p == 0 {
			continue
		}
		if k.Only == Hidden {
			if err := setHidden(fd, o); err != nil {
				return fmt.Errorf("setting %s: %w", k.Label, err)
			}
			continue
		}
		if is, known := fresh[k]; known {
			if bytes.Equal(is, o.Value) {
				continue
			}
		} else if has, err := t.has(fd, k, o.Value); err != nil {
			return fmt.Errorf("reading %s: %w", k.Label, err)
		} else if has {
			continue
		}
		if err := k.set(fd, o.Value); err != nil {
			return fmt.Errorf("setting %s: %w", k.Label, err)
		}
	}
	return nil
}

// has reports a socket on which an option need not be set.
func (t *Table) has(fd int, k *Kind, value []byte) (bool, error) {
	have, err := k.Get(fd)
	if Unknown(err) {
		return t.isDefault(fd, k, value)
	}
	return err == nil && bytes.Equal(have, value) && !k.pretends(), nil
}

// namesDevice reports an option whose value is an interface's index in the kernel, and its name in an [Option].
func (k *Kind) namesDevice() bool {
	return k.Level == unix.SOL_IP && k.Name == unix.IP_UNICAST_IF || k.Level == unix.SOL_IPV6 && k.Name == ipv6UnicastIF
}

func (k *Kind) set(fd int, value []byte) error {
	if k.namesDevice() {
		return Devices{Any: string(value)}.Set(fd, k.Level == unix.SOL_IPV6)
	}
	return Set(fd, k.Level, k.Name, value)
}

// Set is setsockopt(2) with a value as the kernel has it.
func Set(fd, level, name int, value []byte) error {
	return unix.SetsockoptString(fd, level, name, string(value))
}

// SetInt is setsockopt(2) with an unsigned number.
func SetInt(fd, level, name int, value uint32) error {
	return unix.SetsockoptInt(fd, level, name, int(int32(value)))
}

// GetInt is getsockopt(2) of an unsigned number.
func GetInt(fd, level, name int) (uint32, error) {
	value, err := unix.GetsockoptInt(fd, level, name)
	return uint32(value), err
}
