package e2e

import (
	"slices"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
)

// asideIn returns where a report says that the destination's own data is.
func asideIn(t *testing.T, r migrate.Report) string {
	t.Helper()
	for _, w := range r.Warnings {
		if _, path, ok := strings.Cut(w.Detail, " is set aside as "); ok {
			return path
		}
	}
	t.Fatalf("nothing is set aside: %v", r.Warnings)
	return ""
}

const dataProject = `
x-common: &common {image: localhost/test, stop_grace_period: 0s, ulimits: {nofile: 1024}}
services:
  init:
    <<: *common
    command: [sh, -c, "[ -e /vault/key ] || cat /proc/sys/kernel/random/uuid >/vault/key; cp /vault/key /media"]
    volumes: ["vault:/vault", "./media:/media"]
  web:
    <<: *common
    command: sleep 1000
    secrets: [password]
    volumes: ["./media:/media", "./acme.json:/acme.json", "/srv/local/conf:/conf:ro", "/etc/passwd:/etc/passwd:ro"]
    depends_on: {init: {condition: service_completed_successfully}}
  db:
    <<: *common
    command: [sh, -c, "cd /db; exec /writer wal 2>errors"]
    volumes: ["./media:/media", "./db:/db", "./writer:/writer:ro"]
secrets: {password: {file: ./password}}
volumes: {vault: {}}`

func TestDataOfProject(t *testing.T) {
	s := stack{runtime: "docker", a: current}.lab(t, "")
	const enter, listing = "cd /srv/local/app; ", `find /srv/local/app -printf '%p %i %m %s %T@\n' | sort; /run/rt volume ls -q`
	s.onBoth("mkdir -p /srv/local/conf; hostname | tee /srv/local/conf/main >>/etc/passwd")
	s.sh("host-a", "mkdir /srv/local/app; "+enter+"cp "+buildCWriter(t, "-static -lsqlite3 -lm")+" .; mkdir media ../disk; ln -s ../disk db; echo secret >password; touch acme.json; echo "+
		migrate.ShellQuote(dataProject)+" >compose.yaml; /run/rt compose up -d")
	key := s.sh("host-a", enter+"cat media/key")
	s.refused("--project app", migrate.CodeLost, "/srv/local/conf/main differs")
	s.onBoth("echo same >/srv/local/conf/main")

	var c migrate.Check
	s.ctl(&c, "check --from host-a --to host-b --project app")
	for path, class := range map[string]migrate.DataClass{"/srv/local/app": "carried", "volume app_vault": "carried", "/srv/local/conf": "equal", "/etc/passwd": "stays"} {
		if !slices.ContainsFunc(c.Storage, func(p migrate.DataPlace) bool { return p.Path == path && p.Class == class }) {
			t.Errorf("%s is not %s: %+v", path, class, c)
		}
	}
	var lines []string
	move := func(to, flags string) migrate.Report {
		t.Helper()
		s.sh(opposite(to), "/run/rt exec app-web-1 sh -c 'echo "+to+" | tee -a /acme.json /media/list'")
		if to == "host-a" { // only its label now ties the volume to the project
			s.sh("host-b", "/run/rt rm app-init-1; /run/rt run --rm --ulimit nofile=1024 -v app_vault:/vault localhost/test sh -c 'echo rotated >/vault/key'")
			key = "rotated"
		}
		lines = append(lines, to)
		r := s.move(to, "--project app "+flags)
		for _, read := range []string{"cat acme.json", "/run/rt exec app-web-1 cat /acme.json", "/run/rt exec app-db-1 cat /media/list"} {
			s.want(to, enter+read, strings.Join(lines, "\n"))
		}
		s.want(to, enter+"/run/rt compose up -d 2>/dev/null; /run/rt exec app-web-1 cat /media/key /run/secrets/password", key+"\nsecret")
		s.want(to, enter+"find . -name '.pagurus*'; test -L db; cd db; "+commitsGoOn, "")
		return r
	}
	move("host-b", "") // the directory is missing there
	move("host-a", "") // it is equal, apart from the writable mounts
	s.sh("host-b", enter+"echo own >notes")
	s.refused("--project app", migrate.CodeFileDiffers, "/srv/local/app/notes")
	before := s.sh("host-b", listing)
	s.move("host-b", "--project app --set-aside --rehearse")
	s.want("host-b", listing, before)
	s.want("host-b", "cat "+asideIn(t, move("host-b", "--set-aside"))+"/notes", "own")
}

func TestDataWhenAgentsDie(t *testing.T) {
	s := stack{runtime: "docker", a: current}.lab(t, "")
	s.sh("host-a", "cd /srv/local; mkdir twice; echo data | tee twice/file >file; "+runQuickly+
		"--name app -v $PWD/twice:/one -v $PWD/twice:/two -v $PWD/file:/file localhost/test sleep 1000")
	s.sh("host-b", "cd /srv/local; mkdir twice; echo own | tee twice/file >file")
	kill := func(name string) {
		if err := host(t, name).Daemon("agent").Kill(s.ctx); err != nil {
			t.Fatal(err)
		}
	}
	s.killAgents("--container app --set-aside", kill, func(s site, host string) {
		s.want(host, "/run/rt exec app cat /two/file /file", "data\ndata")
		s.await("host-b", "cd /srv/local; test $(cat file* twice*/file | grep -c own) = 2; ! ls -A . twice | grep '^.pagurus'")
	})
}

func TestDataOfPodmanProject(t *testing.T) {
	s := containerLab(t, "podman", "")
	const labels = "--label com.docker.compose.project=app --label com.docker.compose.project.working_dir=$PWD "
	s.sh("host-a", "mkdir -p /srv/local/app/data; cd /srv/local/app; echo kept | tee compose.yaml >data/file; /run/rt volume create "+labels+"idle; "+
		runQuickly+labels+"--name once -v vault:/vault localhost/test sh -c 'echo key >/vault/key'; /run/rt wait once; "+
		runQuickly+labels+"--name web -v $PWD/data:/data localhost/test sleep 1000")
	s.move("host-b", "--project app")
	s.want("host-b", "/run/rt volume exists idle; /run/rt exec web cat /data/file; cat /srv/local/app/compose.yaml $(/run/rt volume inspect -f '{{.Mountpoint}}' vault)/key", "kept\nkept\nkey")
}
