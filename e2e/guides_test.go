package e2e

import (
	"cmp"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
)

// TestGuides follows the guides to a service, a Compose project and a drain. The last builds on the other two.
func TestGuides(t *testing.T) {
	s := dockerServicesLab(t, "/usr/bin/redis-server")
	s.onBoth(`sed -i 's/^bind .*/bind 0.0.0.0/; s/^protected-mode yes/protected-mode no/' /etc/redis/redis.conf
		systemctl enable --now redis-server; /run/rt tag localhost/test redis`)
	s.sh("host-a", "mkdir /srv/shop; echo "+migrate.ShellQuote(codeBlocks(t, "containers.md")["yaml"][0])+" >/srv/shop/compose.yaml")
	for _, page := range []string{"systemd.md", "containers.md", "drain.md"} {
		s.run(page, func(s site) { s.followTranscript(strings.Join(codeBlocks(s.t, page)["console"], "")) })
	}
	s.activeOn("host-a", "redis-server")
}

// codeBlocks returns the fenced blocks of a page of the manual, by language.
func codeBlocks(t *testing.T, name string) map[string][]string {
	t.Helper()
	page, err := os.ReadFile("../docs/" + name)
	if err != nil {
		t.Fatal(err)
	}
	blocks := make(map[string][]string)
	for _, block := range regexp.MustCompile("(?ms)^```(\\w*)\n(.*?)^```").FindAllStringSubmatch(string(page), -1) {
		blocks[block[1]] = append(blocks[block[1]], block[2])
	}
	return blocks
}

// wantExcerpts checks that the output has the excerpts in order, apart from PIDs and durations.
func wantExcerpts(t *testing.T, output string, excerpts []string) {
	t.Helper()
	varying := regexp.MustCompile(`(Moved |PID on \S+ is )\d+|\d+(\.\d+)? (µs|ms|s)\b`)
	plain := func(text string) string { return varying.ReplaceAllString(text, "${1}N") }
	rest := plain(output)
	for _, want := range excerpts {
		_, after, found := strings.Cut(rest, plain(want))
		if !found {
			t.Errorf("the output lacks:\n%s", want)
			return
		}
		rest = after
	}
}

// followTranscript runs each command on the host of its prompt, and compares the lines below it. There, "..." stands for any text.
func (s site) followTranscript(text string) {
	s.t.Helper()
	prompt := regexp.MustCompile(`(?m)^(?:\$|(host-.)#) (.*)\n`)
	commands, outputs := prompt.FindAllStringSubmatch(text, -1), prompt.Split(text, -1)[1:]
	if len(commands) == 0 {
		s.t.Fatal("the guide has no commands")
	}
	for i, match := range commands {
		host, command := cmp.Or(match[1], "host-c"), match[2]
		if client, _, ok := strings.Cut(command, " --raw "); ok { // a reader types more slowly than Redis starts
			s.await(host, client+" -e ping")
		}
		out, err := s.exec(host, `docker() { /run/rt "$@"; }; `+command)
		s.t.Logf("%s%s", match[0], out)
		refused := strings.Contains(outputs[i], "refused:") || strings.HasSuffix(command, "--dry-run")
		if refused != (err != nil) || refused && !strings.Contains(err.Error(), ": exit status 2:") {
			s.t.Fatalf("the command ends with %v", err)
		}
		wantExcerpts(s.t, out, strings.Split(strings.ReplaceAll(outputs[i], "...", "\n"), "\n"))
	}
}
