package e2e

import (
	"cmp"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/internal/testenv/manual"
	"github.com/pagurus-project/pagurus/migrate"
)

// TestGuides follows the guides to a service, a Compose project and a drain. The last builds on the other two.
func TestGuides(t *testing.T) {
	s := dockerServicesLab(t, "/usr/bin/redis-server")
	s.onBoth(`sed -i 's/^bind .*/bind 0.0.0.0/; s/^protected-mode yes/protected-mode no/' /etc/redis/redis.conf
		systemctl enable --now redis-server; /run/rt tag localhost/test redis`)
	s.sh("host-a", "mkdir /srv/shop; echo "+migrate.ShellQuote(manual.Blocks(t, "../docs/containers.md")["yaml"][0])+" >/srv/shop/compose.yaml")
	for _, page := range []string{"systemd.md", "containers.md", "drain.md"} {
		s.run(page, func(s site) { s.followTranscript(manual.Transcript(s.t, "../docs/"+page)) })
	}
	s.activeOn("host-a", "redis-server")
}

// TestGuidesCloud follows the guide to a routed address. The lab has installed the hook.
func TestGuidesCloud(t *testing.T) {
	testenv.Long(t)
	need(t, "redis-server")
	ctx := limit(t, 2*testenv.Timeout)
	routedLab(ctx, t)
	labSite(ctx, t).followTranscript(manual.Transcript(t, "../docs/cloud.md"))
}

// followTranscript runs each command on the host of its prompt, and compares its output.
func (s site) followTranscript(steps []manual.Step) {
	s.t.Helper()
	for _, step := range steps {
		host := cmp.Or(step.Host, "host-c")
		if client, _, ok := strings.Cut(step.Command, " --raw "); ok { // a reader types more slowly than Redis starts
			s.await(host, client+" -e ping")
		}
		out, err := s.exec(host, `docker() { /run/rt "$@"; }; `+step.Command)
		s.t.Logf("%s# %s\n%s", host, step.Command, out)
		refused := strings.Contains(step.Output, "refused:") || strings.HasSuffix(step.Command, "--dry-run")
		if refused != (err != nil) || refused && !strings.Contains(err.Error(), ": exit status 2:") {
			s.t.Fatalf("the command ends with %v", err)
		}
		step.Compare(s.t, out)
	}
}
