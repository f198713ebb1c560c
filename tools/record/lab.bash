# Functions with which the parts of tools/record-release drive a lab of two hosts.

lab_name=record-$$
lab=/tmp/pagurus-lab-$lab_name

# The caller's environment must not reach the recorded processes.
ctl() { env -i PATH=/usr/local/sbin:/usr/bin:/usr/sbin "$tree/bin/migratectl" --lab "$lab_name" "$@"; }
lab_up() { ctl lab up --name "$lab_name" --hosts 2 --disk "$(mktemp -dp "$tmp")" "$@"; }
lab_down() { [ ! -e "$lab" ] || ctl lab down --name "$lab_name"; }

# on HOST COMMAND... runs a command in the namespaces of the host's agent.
on() { ctl lab exec "$1" -- "${@:2}"; }

# get ROUTE prints a response of the coordinator.
get() { curl -fsS --unix-socket "$(sed -En 's/^http_socket = "(.*)"/\1/p' "$lab/host-a/coordinator.toml")" "http://localhost/$1"; }

await() {
	local deadline=$((SECONDS + 180))
	until "$@"; do
		[ $SECONDS -lt $deadline ] || fail "timed out waiting for: $*"
		sleep 0.1
	done
}

# hold HOST POINT COMMAND... starts a migration, and returns when the host's agent has stopped at the fault point.
hold() {
	held_host=$1
	on "$1" sh -c "printf $2 >/run/pagurus/hold"
	"${@:3}" --from host-a --to host-b &
	held_move=$!
	await is_held
}

is_held() {
	kill -0 "$held_move" || fail "the migration ended before the fault point"
	held_agent=$(on "$held_host" pgrep -r T -x migrate-agent)
}

# resume lets the held migration finish, and fails unless it succeeds.
resume() {
	on "$held_host" kill -CONT "$held_agent"
	wait "$held_move"
}

# fetch HOST FROM TO [TEST...] copies the files of a directory that pass the tests of find(1).
fetch() {
	mkdir -p "$3"
	on "$1" sh -ec 'cd "$0"; find . -type f -size +0 "$@" | tar -cT -' "$2" "${@:4}" | tar -xC "$3"
	[ -n "$(ls "$3")" ] || fail "$1 has nothing to record in $2"
}

# record_journals DIR COMMAND... copies both agents' journals between the commit of a migration and the thaw.
record_journals() {
	local host
	hold host-b committing "${@:2}"
	for host in host-a host-b; do
		fetch $host /run/pagurus "$1/$host" '(' -name '*.json' -o -path '*/connections/*' ')' ! -path '*/gates/*'
	done
	resume
}

# install_release gives the hosts of a bare lab their own /etc, /usr and /var, with the release's programs.
install_release() {
	local host
	for host in host-a host-b; do
		on $host sh -ec '
			for dir in /etc /usr /var; do
				mkdir -p /srv/local/upper$dir /srv/local/scratch$dir
				mount -t overlay -o lowerdir=$dir,upperdir=/srv/local/upper$dir,workdir=/srv/local/scratch$dir overlay $dir
			done
			rm -rf /etc/pagurus /var/lib/pagurus-*
			cd "$0/bin"
			cp migratectl migrate-agent migrate-coordinator /usr/local/bin' "$tree"
	done
}

# enroll forms a cluster of those hosts with init and join.
enroll() {
	local token
	token=$(installed_ctl init --name host-a --advertise 10.77.0.1 | sed -En 's/.* --token ([^ ]+).*/\1/p')
	on host-b /usr/local/bin/migratectl join 10.77.0.1 --token "$token" --name host-b --advertise 10.77.0.2
	await installed_ctl ps --host host-b >/dev/null
}

installed_ctl() { on host-a /usr/local/bin/migratectl "$@"; }
