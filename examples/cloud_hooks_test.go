package examples_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/internal/testenv"
)

// fakeCloud stands in for curl, both providers' CLIs and sleep. It lists $HOLDERS, fails the command that
// contains $FAIL, and logs changes and waits. EC2's metadata shows an address only after a wait.
const fakeCloud = `#!/bin/sh
command="${0##*/} $*"
case $command in
*"${FAIL:-nothing}"*) echo denied >&2; exit 1 ;;
curl*-X\ PUT*/api/token) echo secret ;;
curl*secret*/placement/region) echo eu-west-1 ;;
curl*secret*/mac) echo 02:b ;;
curl*secret*/02:b/interface-id) echo eni-b ;;
curl*secret*/02:b/subnet-id) echo subnet-1 ;;
curl*secret*/02:b/local-ipv4s) echo 10.99.0.12; ! grep -q sleep "$LOG" || echo 10.99.0.1 ;;
curl*Google*/name) echo vm-b ;;
curl*Google*/id) echo 2 ;;
curl*Google*/zone) echo projects/7/zones/z1 ;;
curl*Google*/network) echo projects/7/networks/net ;;
curl*) exit 22 ;;
*describe-network-interfaces*=subnet-1\ *=10.99.0.1\ * | *'routes list --filter name~^pagurus-10-99-0-1- AND network~/net$ '*) printf '%s\n' $HOLDERS ;;
*'instances describe vm-b --zone z1 '*) echo "${FORWARDS:-True}" ;;
*) echo "$command" >>"$LOG" ;;
esac
`

func TestCloudHooks(t *testing.T) {
	bin := t.TempDir() // the whole PATH, so that no real client can run
	for _, name := range []string{"curl", "aws", "gcloud", "sleep"} {
		if err := os.WriteFile(filepath.Join(bin, name), []byte(fakeCloud), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range []string{"jq", "grep", "tr"} {
		if err := os.Symlink(testenv.Tool(t, name), filepath.Join(bin, name)); err != nil {
			t.Fatal(err)
		}
	}
	const (
		assign   = "aws ec2 assign-private-ip-addresses --network-interface-id eni-b --private-ip-addresses 10.99.0.1 --allow-reassignment --region eu-west-1 --output text\n"
		unassign = "aws ec2 unassign-private-ip-addresses --network-interface-id eni-a --private-ip-addresses 10.99.0.1 --region eu-west-1 --output text\n"

		old, own = "pagurus-10-99-0-1-1", "pagurus-10-99-0-1-2"
		create   = "gcloud compute routes create " + own + " --network net --destination-range 10.99.0.1/32 --next-hop-instance vm-b --next-hop-instance-zone z1 --quiet\n"
		remove   = "gcloud compute routes delete " + old + " --quiet\n"
	)
	for _, c := range []struct {
		hook, point, holders, env string
		fails                     bool
		want                      string
	}{
		{"aws", "check", "eni-a", "", false, ""},
		{"aws", "check", "", "", true, ""},
		{"aws", "assign", "eni-a", "", false, assign + "sleep 0.2\n"},
		{"aws", "assign", "eni-a", "FAIL=ec2 assign", true, ""},
		{"aws", "assign", "eni-a", "FAIL=/mac", true, ""},
		{"aws", "release", "eni-a", "", false, unassign},
		{"aws", "release", "", "", false, ""},
		{"aws", "release", "eni-a", "FAIL=describe", true, ""},
		{"gcp", "check", old, "", false, ""},
		{"gcp", "check", old, "FORWARDS=False", true, ""},
		{"gcp", "assign", old, "", false, create + remove + "sleep 10\n"},
		{"gcp", "assign", old + " " + own, "", false, remove + "sleep 10\n"},
		{"gcp", "assign", old, "FAIL=create", true, ""},
		{"gcp", "assign", old, "FAIL=delete", true, create},
		{"gcp", "release", old, "", false, remove},
		{"gcp", "release", "", "", false, ""},
		{"gcp", "release", old, "FAIL=list", true, ""},
	} {
		log := filepath.Join(t.TempDir(), "log")
		hook := exec.CommandContext(t.Context(), "hooks/"+c.hook, "address-"+c.point)
		hook.Env, hook.Stdin = []string{"PATH=" + bin, "LOG=" + log, "HOLDERS=" + c.holders, c.env}, strings.NewReader(`{"address": "10.99.0.1"}`)
		out, err := hook.CombinedOutput()
		if got, _ := os.ReadFile(log); (err != nil) != c.fails || string(got) != c.want { // no log: no change
			t.Errorf("%+v: %v; ran\n%soutput: %s", c, err, got, out)
		}
	}
}
