// Package conffiles finds and reads the configuration of a service by convention: in /etc under the service's
// name, and in the files that its command line names. It understands no syntax but comment lines, so what it
// finds is evidence and what it misses proves nothing. Any goroutine may call it.
package conffiles

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// products are the directory names of services that are named otherwise.
var products = map[string]string{
	"named": "bind", "smbd": "samba", "nmbd": "samba", "winbind": "samba", "slapd": "ldap", "mariadb": "mysql", "pdns": "powerdns",
	"snmpd": "snmp", "rsync": "rsyncd", "spamd": "spamassassin", "sshd": "ssh", "isc": "dhcp",
}

// common are the entries of /etc that belong to no single service.
var common = []string{"default", "sysconfig", "systemd", "init.d", "ssl", "pki", "alternatives", "opt"}

// Names returns what the directories of a unit or program may be called.
func Names(service string) []string {
	stem, _, _ := strings.Cut(strings.TrimSuffix(service, ".service"), "@")
	first, _, _ := strings.Cut(stem, "-")
	return slices.DeleteFunc(slices.Compact([]string{stem, strings.ReplaceAll(stem, "-", ""), first, products[first]}), func(name string) bool {
		return strings.Trim(name, ".") == "" || slices.Contains(common, name)
	})
}

// Roots returns the paths in /etc that may configure a unit or program that was given some paths.
func Roots(service string, given []string) (roots []string) {
	for _, name := range Names(service) {
		roots = append(roots, "/etc/"+name, "/etc/"+name+".conf", "/etc/"+name+".d", "/etc/default/"+name, "/etc/sysconfig/"+name)
	}
	for _, path := range given {
		if parts := strings.Split(path, "/"); len(parts) > 2 && parts[1] == "etc" && !slices.Contains(common, parts[2]) {
			roots = append(roots, "/etc/"+parts[2])
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(roots)))
}

// These bound the work for one service.
const (
	maxDepth     = 5
	maxFiles     = 1000
	maxFileBytes = 256 << 10
)

// Files has the settings of text files by path, without comment lines, and the digests of keys.
type Files map[string]string

// Read reads files and directories. It skips those that are missing, and disabled parts such as sites-available.
func Read(roots ...string) (Files, error) {
	all := make(Files)
	for _, root := range roots {
		if err := all.add(root, maxDepth); err != nil {
			return nil, err
		}
	}
	return all, nil
}

var (
	unused  = regexp.MustCompile(`(-available|~|\.(bak|orig|old|O|dpkg-\w+|ucf-\w+|rpm\w+|git)|\.old-pagurus-\w+|/\.pagurus-.*)$`)
	comment = regexp.MustCompile(`(?m)^[ \t]*(#|;|//).*\n?`)
)

func (all Files) add(path string, depth int) error {
	info, err := os.Stat(path)
	switch {
	case err != nil, unused.MatchString(path), depth < 0, len(all) >= maxFiles:
	case info.IsDir():
		var entries []fs.DirEntry
		entries, err = os.ReadDir(path)
		for _, e := range entries {
			if err := all.add(filepath.Join(path, e.Name()), depth-1); err != nil {
				return err
			}
		}
	case !info.Mode().IsRegular() || info.Size() == 0:
	case IsKey(path):
		return all.addKey(path)
	case info.Size() <= maxFileBytes:
		err = all.addFile(path)
	}
	for _, unusable := range []error{fs.ErrNotExist, fs.ErrPermission, unix.ENOTDIR, unix.ELOOP, unix.ENAMETOOLONG, unix.EWOULDBLOCK} {
		if errors.Is(err, unusable) {
			return nil
		}
	}
	return err
}

func (all Files) addFile(path string) error {
	file, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer file.Close()
	text, err := io.ReadAll(io.LimitReader(file, maxFileBytes))
	if bytes.IndexByte(text, 0) < 0 {
		all[path] = string(comment.ReplaceAll(text, nil))
	}
	return err
}

// addKey fails for an unreadable key, because that may differ between the hosts.
func (all Files) addKey(path string) error {
	file, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer file.Close()
	digest := sha256.New()
	_, err = io.Copy(digest, file)
	all[path] = hex.EncodeToString(digest.Sum(nil))
	return err
}

var keyName = regexp.MustCompile(`([._](key|keytab|private|cookie)|key\.pem|/stash|/\.k5\.[^/]+)$`)

// IsKey reports a file that is named like a private key.
func IsKey(path string) bool { return keyName.MatchString(path) }

// Text returns all settings, in no particular order.
func (all Files) Text() string {
	var text strings.Builder
	for _, settings := range all {
		text.WriteString(settings + "\n")
	}
	return text.String()
}

// absolutePath finds the paths in a command line, an environment or settings.
var absolutePath = regexp.MustCompile(`(?:^|[\s=:,;<>'"]|\s-\w|sqlite:///|file://|unix://|\bunix/)(/[^/\s=:,;<>'"$*?(){}|&][^\s=:,;<>'"$*?(){}|&]*)`)

// PathsIn returns the words of a text that look like absolute paths.
func PathsIn(text string) (paths []string) {
	seen := make(map[string]bool)
	for _, m := range absolutePath.FindAllStringSubmatch(text, -1) {
		if path := filepath.Clean(m[1]); !seen[path] {
			paths, seen[path] = append(paths, path), true
		}
	}
	return paths
}
