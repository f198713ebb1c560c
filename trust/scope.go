package trust

import (
	"fmt"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strconv"
)

// A Scope limits the holder of a certificate to some hosts, to the processes of some users, or both. It is the query of the
// identity's URI, as in "host=web-%2A&uid=1000". The empty one limits nothing.
type Scope string

// hostPattern is a name in which * stands for any text.
var hostPattern = regexp.MustCompile(`^[A-Za-z0-9*][A-Za-z0-9._*-]{0,62}$`)

// NewScope makes one of names of hosts, in which * stands for any text, and of user ids. Where there are none, all are meant.
func NewScope(hosts []string, uids []uint32) (Scope, error) {
	query := make(url.Values)
	for _, host := range hosts {
		if !hostPattern.MatchString(host) {
			return "", fmt.Errorf("%q is not a valid host name or wildcard pattern", host)
		}
		query.Add("host", host)
	}
	for _, uid := range uids {
		query.Add("uid", strconv.FormatUint(uint64(uid), 10))
	}
	return Scope(query.Encode()), nil
}

// validate reports one that NewScope has not made. What a later release may limit must not be passed over.
func (s Scope) validate() error {
	again, err := NewScope(s.Hosts(), s.UIDs())
	if err == nil && again != s {
		err = fmt.Errorf("invalid scope %q", s)
	}
	return err
}

func (s Scope) values(key string) []string {
	query, _ := url.ParseQuery(string(s)) // validate sees what is left out
	return query[key]
}

// Hosts are the patterns of the hosts that it is limited to; none: all.
func (s Scope) Hosts() []string { return s.values("host") }

// UIDs are the users whose processes it is limited to; none: all.
func (s Scope) UIDs() (uids []uint32) {
	for _, text := range s.values("uid") {
		if uid, err := strconv.ParseUint(text, 10, 32); err == nil {
			uids = append(uids, uint32(uid))
		}
	}
	return uids
}

// HasHost reports whether a host is within it.
func (s Scope) HasHost(name string) bool {
	hosts := s.Hosts()
	return len(hosts) == 0 || slices.ContainsFunc(hosts, func(pattern string) bool {
		matches, _ := path.Match(pattern, name) // which is well-formed
		return matches
	})
}

// HasUser reports whether a user's processes are.
func (s Scope) HasUser(uid uint32) bool {
	uids := s.UIDs()
	return len(uids) == 0 || slices.Contains(uids, uid)
}
