package rights

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"os/exec"
	"os/user"
	"slices"
	"strconv"
	"strings"

	"github.com/pagurus-project/pagurus/migrate"
)

// A Limit is the rights of some users on this host, of whom none is root.
type Limit struct {
	groups    map[uint32][]uint32 // by user, his own one first
	actor     uint32              // the user as whom files are opened
	addresses []netip.Addr        // that an operator has named, and may go along
	firstPort uint16              // that anybody may bind
}

// New is the limit of a migration; nil if its options have none. Files are opened as actor, if he is among the users, or else as the first.
func New(ctx context.Context, o migrate.Options, actor uint32) (*Limit, error) {
	if !o.Unprivileged() {
		return nil, nil
	}
	if !slices.Contains(o.Users, actor) {
		actor = o.Users[0]
	}
	text, err := os.ReadFile("/proc/sys/net/ipv4/ip_unprivileged_port_start")
	if err != nil {
		return nil, err
	}
	port, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 16)
	if err != nil {
		return nil, fmt.Errorf("reading net.ipv4.ip_unprivileged_port_start: %w", err)
	}
	l := &Limit{groups: make(map[uint32][]uint32), actor: actor, addresses: o.WithAddresses, firstPort: uint16(port)}
	for _, uid := range o.Users {
		if l.groups[uid], err = groupsOf(ctx, uid); err != nil {
			return nil, fmt.Errorf("looking up the groups of user %d: %w", uid, err)
		}
	}
	return l, nil
}

// nogroup is the group of who has none (DEFAULT_OVERFLOWGID, include/linux/highuid.h).
const nogroup = 65534

// groupsOf are those that a login would get. It asks id(1): without cgo Go reads /etc/group, and knows of no directory service. A user
// without an account has the group of his own number, unless that is somebody's.
func groupsOf(ctx context.Context, uid uint32) (all []uint32, err error) {
	number := fmt.Sprint(uid)
	said, err := exec.CommandContext(ctx, "id", "-G", number).Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.Exited() && len(said) == 0 {
		if _, err := user.LookupGroupId(number); err == nil {
			return []uint32{nogroup}, nil
		}
		return []uint32{uid}, nil
	}
	for word := range strings.FieldsSeq(string(said)) {
		gid, err := strconv.ParseUint(word, 10, 32)
		if err != nil {
			return nil, err
		}
		all = append(all, uint32(gid))
	}
	if len(all) == 0 {
		return nil, errors.Join(errors.New("id -G returned no groups"), err)
	}
	return all, nil
}

// Users are those of the limit; none, if there is no limit.
func (l *Limit) Users() []uint32 {
	if l == nil {
		return nil
	}
	return slices.Sorted(maps.Keys(l.groups))
}

// HasUser reports one of the users.
func (l *Limit) HasUser(uid uint32) bool { return l == nil || l.groups[uid] != nil }

// has reports one of the users, and groups that are all his.
func (l *Limit) has(uid uint32, gids ...uint32) bool {
	return l.HasUser(uid) && !slices.ContainsFunc(gids, func(gid uint32) bool { return !slices.Contains(l.groups[uid], gid) })
}

// Owner is who gets a thing that only the tree can reach, as a deleted library: who had it, or the actor if that was somebody else.
func (l *Limit) Owner(uid, gid uint32) (uint32, uint32) {
	if l == nil || l.has(uid, gid) {
		return uid, gid
	}
	return l.actor, l.groups[l.actor][0]
}
