package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// The versions of Docker and Podman that can be had, and the upgrades between them.
var (
	docker20     = stack{name: "docker-20", runtime: "docker"}
	docker29     = stack{name: "docker-29", runtime: "docker", a: current, b: current + " STORE=containerd"}
	docker20To29 = stack{name: "docker-20-to-29", runtime: "docker", b: current}
	podman4Runc  = stack{name: "podman-4-runc", runtime: "podman"}
	podman4Crun  = stack{name: "podman-4-crun", runtime: "podman", a: "OCI=crun"}
	podman5Runc  = stack{name: "podman-5-runc", runtime: "podman", a: current}
	podman5Crun  = stack{name: "podman-5-crun", runtime: "podman", a: current + " OCI=crun"}
	podman4To5   = stack{name: "podman-4-to-5", runtime: "podman", a: "OCI=crun", b: current + " OCI=crun"}
)

// A runOptions is one way to start a container. In flags, $n is 1 for the one that migrates and 2 for its twin, and $name is its name.
type runOptions struct {
	name, flags string
	only        string // a prefix of the stacks that have these flags
	prepare     string // runs on the source, before each twin starts
	probe       string // runs in the container
}

var runOptionsTable = []runOptions{
	{name: "plain"},
	{
		name:  "process",
		flags: `--user 65534:65534 --group-add 44 -w /tmp -e 'A=b c' -e EMPTY= --ulimit nofile=512:900 --ulimit nproc=4096:4096 --oom-score-adj 300 --stop-signal WINCH --init -l tier=front`,
	},
	{name: "confined", flags: `--cap-drop ALL --cap-add NET_BIND_SERVICE --security-opt no-new-privileges --read-only --tmpfs /scratch:size=2m,mode=750 --shm-size 3m`},
	{name: "unconfined", flags: `--cap-add SYS_PTRACE --security-opt seccomp=unconfined --device /dev/zero:/dev/nothing --ipc host --uts host --network host`},
	{name: "terminal", flags: `-it --network none`, probe: `stty -F /dev/console -g; readlink /proc/1/fd/1`},
	{
		name:  "names",
		flags: `--hostname shop --add-host db:10.1.2.3 --dns 10.77.0.250 --dns-search example.org --sysctl net.core.somaxconn=300 -p 810$n:80 -p 127.0.0.1:820$n:81/udp --expose 82`,
		probe: `hostname; grep -w db /etc/hosts; grep -v '^#' /etc/resolv.conf | grep . | sort; cat /proc/sys/net/core/somaxconn`,
	},
	{name: "health", flags: `--health-cmd 'test -e /bin' --health-interval 1h --health-retries 7 --log-opt max-size=1m`},
	{
		name:    "volumes",
		prepare: `mkdir -p /srv/local/conf; /run/rt volume create --label kind=test $name-ro; echo fixed >$(/run/rt volume inspect -f {{.Mountpoint}} $name-ro)/file`,
		flags:   `-v $name-outer:/data -v $name-inner:/data/inner -v $name-twice:/one -v $name-twice:/two -v $name-ro:/ro:ro -v /anonymous -v /srv/local/conf:/conf:ro -v /etc/debian_version:/data/version:ro`,
		probe:   `for d in /data /data/inner /one /anonymous; do echo line >>$d/file; done; cat /data/file /data/inner/file /two/file /ro/file /anonymous/file /data/version`,
	},
	{
		name:    "networks",
		prepare: `/run/rt network inspect front >/dev/null || { /run/rt network create --ipv6 --subnet 10.91.0.0/24 --subnet fd00:91::/64 front; /run/rt network create --internal back; }`,
		flags:   `--network front --network-alias www --ip 10.91.0.5$n --ip6 fd00:91::5$n --mac-address 02:00:00:00:91:0$n`,
		probe:   `ip -o address | grep -oE '(10.91.0.|fd00:91::)5[12]' | tr 12 nn; cat /sys/class/net/*/address | grep -c 02:00:00:00:91:0`,
	},
	{
		name: "secrets", only: "podman",
		flags: `--secret token --secret token,target=/etc/key,mode=0400,uid=7 --secret word,type=env,target=PASSWORD --tz Asia/Tokyo --annotation team=shop --umask 0077 --restart on-failure:3`,
		probe: `cat /run/secrets/token /etc/key; stat -c '%a %u' /etc/key; date +%z; grep Umask /proc/1/status`,
	},
	{
		name: "subpath", only: "podman-5",
		prepare: subpathVolume, flags: `--mount type=volume,src=$name,dst=/data,subpath=public`, probe: `echo line >>/data/file; ls /data; cat /data/file`,
	},
	{
		name: "subpath", only: "docker-29",
		prepare: subpathVolume, flags: `--mount type=volume,src=$name,dst=/data,volume-subpath=public --annotation team=shop --restart on-failure:3`, probe: `echo line >>/data/file; ls /data; cat /data/file`,
	},
	{name: "crun", only: "docker-29", flags: `--runtime crun`},
}

const subpathVolume = `/run/rt volume create $name; cd $(/run/rt volume inspect -f {{.Mountpoint}} $name); mkdir public; touch private public/index`

// insideView prints what a process that exec starts finds, and the same of PID 1. It leaves out the defaults that runtimes have changed,
// and exec's soft limit on open files, for which runc 1.1 races with the Go runtime.
const insideView = `for p in 1 self; do
	tr '\0' '\n' </proc/$p/environ | grep -v '^HOSTNAME=\|^SHLVL=\|^PWD=' | sort
	grep -E '^(Uid|Gid|CapBnd|CapEff|NoNewPrivs|Seccomp:)' /proc/$p/status; awk -v p=$p '/open files/ { print p == 1 ? $4 : "", $5 }' /proc/$p/limits; cat /proc/$p/oom_score_adj
done
awk '$5 !~ "^/(proc|sys|dev|run/.containerenv)(/|$)" || $5 == "/dev/shm" { print $5, substr($6, 1, 2) }' /proc/1/mountinfo | sort
df -k /dev/shm | awk '{ print $2 }'; ls /dev | xargs; pwd; ip -o address | awk '/global/ { print $3 }' | sort`

// outsideView is a jq program for the configuration that inspect shows, apart from the identity of the container and the way to name a mount.
const outsideView = `.[0] | {Config, HostConfig, Mounts: [.Mounts[] | {Type, Destination, RW, SubPath}] | sort, Aliases: (.NetworkSettings.Networks // {} | map_values(.Aliases // [] | index("www") != null))}
	| del(.Config | .CreateCommand, .Hostname, .MacAddress, .Labels["io.pagurus.migration"], .Labels["io.pagurus.kept-addresses"], .Secrets[]?.ID)
	| del(.HostConfig | .Runtime, .Binds, .NetworkMode, .LogConfig.Path, .Annotations, .ConsoleSize, .Mounts[]?.Source)
	| .Config.Annotations |= .team? | .Config.Env |= (. // [] | map(select(startswith("HOSTNAME=") | not)))
	| walk(if type == "array" then sort elif type == "object" then with_entries(select(.value | IN(null, "", [], {}, false, 0) | not)) else . end)`

// viewOf describes a twin in terms that do not depend on which one it is.
func (o runOptions) viewOf(s site, host string, n int, inspect bool) string {
	s.t.Helper()
	name := fmt.Sprint(o.name, n)
	view := s.sh(host, fmt.Sprintf("/run/rt exec -i %s sh -e <<'END'\n%s\n%s\nEND", name, insideView, o.probe))
	if inspect {
		view += s.sh(host, "/run/rt container inspect "+name+" | jq -S '"+outsideView+"'")
	}
	return strings.NewReplacer(name, o.name, fmt.Sprint("810", n), "810n", fmt.Sprint("820", n), "820n").Replace(view)
}

// Each stack has its own test, so that several labs can share them.

func TestTwinsDocker20(t *testing.T)     { docker20.compareTwins(t) }
func TestTwinsDocker29(t *testing.T)     { docker29.compareTwins(t) }
func TestTwinsDocker20To29(t *testing.T) { docker20To29.compareTwins(t) }
func TestTwinsPodman4Runc(t *testing.T)  { podman4Runc.compareTwins(t) }
func TestTwinsPodman4Crun(t *testing.T)  { podman4Crun.compareTwins(t) }
func TestTwinsPodman5Runc(t *testing.T)  { podman5Runc.compareTwins(t) }
func TestTwinsPodman5Crun(t *testing.T)  { podman5Crun.compareTwins(t) }
func TestTwinsPodman4To5(t *testing.T)   { podman4To5.compareTwins(t) }

// compareTwins compares containers with twins that never move: after a migration, after the one back, and after a restart.
func (k stack) compareTwins(t *testing.T) {
	s := k.lab(t, "")
	table := slices.DeleteFunc(slices.Clone(runOptionsTable), func(o runOptions) bool { return !strings.HasPrefix(k.name, o.only) })
	for _, name := range bothHosts {
		if s.sh(name, "mkdir -p /srv/local/conf"); k.runtime == "podman" {
			s.sh(name, "printf file | /run/rt secret create token -; printf variable | /run/rt secret create word -")
		}
	}
	for _, o := range table {
		s.run(o.name, func(s site) {
			for _, name := range bothHosts {
				defer s.exec(name, "for c in $(/run/rt ps -aq); do /run/rt rm -f $c; done") //nolint:errcheck // the next case would notice
			}
			for n := 1; n <= 2; n++ {
				s.sh("host-a", fmt.Sprintf("n=%d name=%s%[1]d; (%[3]s\n:); %s --name $name --stop-timeout 0 %s localhost/test sleep 1000", n, o.name, o.prepare, runImage, o.flags))
				if o.name == "networks" {
					s.sh("host-a", fmt.Sprint("/run/rt network connect back networks", n))
				}
			}
			compare := func(event, host string) {
				s.t.Helper()
				inspect := !strings.Contains(k.name, "-to-") // versions print one configuration differently
				if diff := cmp.Diff(o.viewOf(s, "host-a", 2, inspect), o.viewOf(s, host, 1, inspect)); diff != "" {
					s.t.Fatalf("after %s (-twin +migrated):\n%s", event, diff)
				}
			}
			compare("the start", "host-a")
			for _, to := range []string{"host-b", "host-a"} {
				s.move(to, "--container "+o.name+"1")
				compare("the migration to "+to, to)
				s.sh(to, "/run/rt restart "+o.name+"1")
				s.sh("host-a", "/run/rt restart "+o.name+"2")
				compare("a restart on "+to, to)
			}
		})
	}
}
