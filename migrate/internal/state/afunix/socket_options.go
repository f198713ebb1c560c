package afunix

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// An OptionName names an option of a socket that is not of the internet families.
type OptionName struct{ Level, Name int }

// optionLabels name the options that package inet does not know.
var optionLabels = map[OptionName]string{
	{unix.SOL_SOCKET, unix.SO_PASSCRED}: "SO_PASSCRED", {unix.SOL_SOCKET, unix.SO_PASSSEC}: "SO_PASSSEC", {unix.SOL_SOCKET, soPassPIDFD}: "SO_PASSPIDFD",
	{unix.SOL_SOCKET, soPassRights}: "SO_PASSRIGHTS", {unix.SOL_SOCKET, soInq}: "SO_INQ",
}

func (n OptionName) String() string {
	if label, ok := optionLabels[n]; ok {
		return label
	}
	if k := inet.Packet.Kind(n.Level, n.Name); k != nil {
		return k.Label
	}
	return fmt.Sprintf("option %d at level %d", n.Name, n.Level)
}

// ReadSocketOptions reads those of them that the socket, on this kernel, has.
func ReadSocketOptions(fd int, names []OptionName) ([]image.Option, error) {
	var all []image.Option
	for _, n := range names {
		value, err := inet.Get(fd, n.Level, n.Name, inet.Longest)
		if inet.Unknown(err) {
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("reading option %d of level %d: %w", n.Name, n.Level, err)
		}
		all = append(all, image.Option{Level: n.Level, Name: n.Name, Value: value})
	}
	return all, nil
}

// SetSocketOptions sets those that are not as they should be already: some undo others.
// Only known ones are: the values of others may be addresses or descriptors, which would be this process's.
// An option that this kernel cannot report is left alone if it is at its default.
func SetSocketOptions(fd int, known []OptionName, options []image.Option) error {
	return setOptions(fd, known, options, isDefault)
}

// isDefault applies to the options that every image of a unix or netlink socket has.
func isDefault(o image.Option) bool {
	if o.Level == unix.SOL_SOCKET && o.Name == unix.SO_PEEK_OFF {
		return bytes.Equal(o.Value, []byte{0xff, 0xff, 0xff, 0xff})
	}
	return !slices.ContainsFunc(o.Value, func(b byte) bool { return b != 0 })
}

func setOptions(fd int, known []OptionName, options []image.Option, isDefault func(image.Option) bool) error {
	for _, o := range options {
		if !slices.Contains(known, OptionName{o.Level, o.Name}) {
			return fmt.Errorf("unsupported socket option %d at level %d", o.Name, o.Level)
		}
		if have, err := inet.Get(fd, o.Level, o.Name, inet.Longest); err == nil && bytes.Equal(have, o.Value) || inet.Unknown(err) && isDefault(o) {
			continue
		}
		name, value := o.Name, string(o.Value)
		if o.Level == unix.SOL_SOCKET && (name == unix.SO_SNDBUF || name == unix.SO_RCVBUF) {
			// The kernel doubles what it is given (socket(7)), and the limits on it
			// do not hold for what it was able to have at the source.
			if len(o.Value) != 4 {
				return fmt.Errorf("option %d has an invalid length of %d bytes", name, len(o.Value))
			}
			name = map[int]int{unix.SO_SNDBUF: unix.SO_SNDBUFFORCE, unix.SO_RCVBUF: unix.SO_RCVBUFFORCE}[name]
			value = string(binary.NativeEndian.AppendUint32(nil, binary.NativeEndian.Uint32(o.Value)/2))
		}
		if err := unix.SetsockoptString(fd, o.Level, name, value); err != nil {
			return fmt.Errorf("setting %v: %w", OptionName{o.Level, o.Name}, err)
		}
	}
	return nil
}
