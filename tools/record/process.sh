# The OpenAPI document, and the data that a cluster stores when it migrates plain processes.

cp -r "$repo/internal/compat/testdata/dump" "$tree/cmd/"
go build -C "$tree" -o bin/ ./cmd/dump
rm -r "$tree/cmd/dump"

lab_up
get openapi.json | gzip -9n >"$out/openapi.json.gz"

# A checkpoint, and its content as the release decodes it.
cc -static -nostdlib -o $lab/pause -x c - <<<'char data[] = "data"; void _start(void) { data[0]++; for (;;) asm("mov $34, %eax; syscall"); }'
pid=$(ctl lab exec -d host-a -- env -i $lab/pause)
await on host-a grep -qx pause "/proc/$pid/comm"
ctl checkpoint "$pid" --from host-a --out "$out/checkpoint"
"$tree/bin/dump" <"$out/checkpoint" | gzip -9n >"$out/checkpoint.json.gz"

# The journals of a server with a service address, sockets and a lock.
ctl address add 10.77.0.100/24 --host host-a
server=$(ctl lab exec -d host-a -- env -i /usr/bin/python3 -c '
import fcntl, signal, socket, sys
tcp = socket.create_server(("10.77.0.100", 7000))
ends = socket.create_connection(("10.77.0.100", 7000)), tcp.accept()
lock = open(sys.argv[1] + ".lock", "w")
fcntl.flock(lock, fcntl.LOCK_EX)
unix = socket.create_server(sys.argv[1], family=socket.AF_UNIX)
signal.pause()' $lab/server)
await test -S $lab/server
record_journals "$out/journal" ctl move "$server"

# A data directory with a Raft snapshot and later log entries, a backup of the
# same state, and that state as the API reports it.
ctl label host-b disk=ssd
ctl policy set db --user 999 --max-downtime 20ms --strict --require disk=ssd --hours 22:00-06:00
ctl servers snapshot "$tree/snapshot"
await ctl servers restore "$tree/snapshot"
ctl move "$pid" --from host-a --to host-b --rehearse
ctl move "$pid" --from host-a --to host-b --verify
ctl move 1 --from host-a --to host-b || true # refused
ctl address add 10.77.0.101/24 --host host-a
ctl hook set web --user 33 --at pre-move,post-move --program haproxy --host host-a
ctl token issue operator deploy --host 'web-*' --uid 1000 >/dev/null
ctl limits --outgoing 2 --incoming 3 --bandwidth 5Gbit
ctl balance --cpu 70% --hold 5m
ctl drain host-a --mark-only
ctl servers snapshot "$out/snapshot"
mkdir "$out/state"
for route in addresses balancing drains hooks limits migrations policies tokens; do
	# What remains on a drained host is the agent's answer, not stored state.
	get v1/$route | jq -c 'del(.drains[]? | .safe_to_reboot, .remaining)' >"$out/state/$route.json"
done
tar -C $lab/host-a/data --exclude ballast -czf "$out/data-dir.tar.gz" .
