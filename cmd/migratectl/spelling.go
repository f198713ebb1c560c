package main

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"
	"net/url"
	"os/exec"
	"os/user"
	"regexp"
	"strconv"
	"strings"
)

var (
	quantityPattern = regexp.MustCompile(`^\s*\+?((?:\d+\.?\d*|\.\d+)(?:[eE][-+]?\d+)?)\s*([A-Za-z/]*)\s*$`)
	rateUnitPattern = regexp.MustCompile(`(?i)^(?:([kmgt])(i?))?(bits?|bytes?|b|)(/s|/sec|ps|)$`)
)

// splitQuantity separates a non-negative number from its unit.
func splitQuantity(text string) (n float64, unit string, ok bool) {
	match := quantityPattern.FindStringSubmatch(text)
	if match == nil {
		return 0, "", false
	}
	n, err := strconv.ParseFloat(match[1], 64)
	return n, match[2], err == nil
}

// parseRate returns bytes per second. It does not guess between bits and bytes.
func parseRate(text string) (uint64, error) {
	invalid := fmt.Errorf("%q is not a rate like 500Mbit, 1Gbps or 100MB/s", text)
	n, unit, ok := splitQuantity(text)
	match := rateUnitPattern.FindStringSubmatch(unit)
	if !ok || match == nil {
		return 0, invalid
	}
	prefix, kind, per := strings.ToUpper(match[1]), match[3], match[4]
	rate, base := n, 1000.0
	if match[2] != "" {
		base = 1024
	}
	if prefix != "" {
		rate *= math.Pow(base, float64(1+strings.Index("KMGT", prefix)))
	}
	switch word := strings.ToLower(kind); {
	case strings.HasPrefix(word, "bit"), kind == "b" && (per == "ps" || per != "" && prefix == match[1]):
		rate /= 8
	case strings.HasPrefix(word, "byte"), kind == "B" && per != "" && per != "PS":
	default:
		return 0, fmt.Errorf("%w: write %[2]g%[3]sbit for bits or %[2]g%[3]sB/s for bytes per second", invalid, n, cmp.Or(prefix, "M")+match[2])
	}
	if rate < 1 || rate >= math.MaxUint64 {
		return 0, invalid
	}
	return uint64(rate), nil
}

// The default ports of a coordinator's API.
const (
	httpPort  = "7413"
	tokenPort = "7414"
)

// serverAddress turns a name, an IP address or an https URL, with or without a port, into host:port.
func serverAddress(text, defaultPort string) (string, error) {
	address := strings.TrimSpace(text)
	if scheme, rest, ok := strings.Cut(address, "://"); ok {
		if address = rest; !strings.EqualFold(scheme, "https") {
			return "", fmt.Errorf("invalid coordinator address %q: coordinators use TLS; write https://%s", text, rest)
		}
	}
	address = strings.TrimSuffix(address, "/")
	if ip, err := netip.ParseAddr(address); err == nil {
		return net.JoinHostPort(ip.String(), defaultPort), nil
	}
	if u, err := url.Parse("https://" + address); err == nil && u.Hostname() != "" && u.Host == strings.Replace(address, "%25", "%", 1) {
		port := cmp.Or(u.Port(), defaultPort)
		if n, err := strconv.ParseUint(port, 10, 16); err == nil && n > 0 {
			return net.JoinHostPort(u.Hostname(), port), nil
		}
	}
	return "", fmt.Errorf("invalid coordinator address %q: expected HOST, HOST:PORT or https://HOST:PORT", text)
}

// serverAddresses reads the list in --server.
func serverAddresses(list string, withToken bool) (all []string, err error) {
	port := httpPort
	if withToken {
		port = tokenPort
	}
	for text := range strings.SplitSeq(strings.Trim(list, ", "), ",") {
		address, err := serverAddress(text, port)
		if err != nil {
			return nil, err
		}
		all = append(all, address)
	}
	return all, nil
}

// parseUser returns a UID, or the UID that a user name has on this machine.
func parseUser(text string) (uint32, error) {
	uid, err := strconv.ParseUint(text, 10, 32)
	if errors.Is(err, strconv.ErrSyntax) && text != "" && text[0] != '-' {
		if uid, err = strconv.ParseUint(lookupUser(text), 10, 32); err != nil {
			return 0, fmt.Errorf("this machine has no user %q; use the UID that \"id -u NAME\" prints on the process's host", text)
		}
	}
	if err != nil || uid == math.MaxUint32 {
		return 0, fmt.Errorf("%s is not a valid user ID", cmp.Or(text, `""`))
	}
	return uint32(uid), nil
}

// lookupUser returns "" for an unknown name.
func lookupUser(name string) string {
	if u, err := user.Lookup(name); err == nil {
		return u.Uid
	}
	// Without cgo, os/user reads only /etc/passwd and misses LDAP and systemd users.
	out, _ := exec.Command("id", "-u", "--", name).Output()
	return strings.TrimSpace(string(out))
}
