# The journals of a Docker container, and of two Podman containers that share a network and a volume.

# runtime_lab RUNTIME starts a lab in which /run/rt is the runtime's command.
runtime_lab() {
	local host
	lab_up
	for host in host-a host-b; do
		on $host env CURRENT=/opt/pagurus-runtimes sh "$tree/e2e/testdata/container-host.sh" "$1" "$tmp"
	done
	on host-a /run/rt network create shop
	start --name server -p 7000:7000 -e ROLE=server localhost/test sh -c 'echo data >/data/file; echo layer >/file; exec nc -ll -p 7000 -e cat'
	await server_has LISTEN
}

start() { on host-a /run/rt run -d --pull never --network shop -v shared:/data "$@"; }
server_has() { on host-a /run/rt exec server sh -c "netstat -atn | grep -q ':7000 .*$1'"; }

runtime_lab docker
record_journals "$out/journal-container" ctl move --container server
lab_down

runtime_lab podman
address=$(on host-a /run/rt inspect -f '{{.NetworkSettings.Networks.shop.IPAddress}}' server)
start --name client localhost/test sh -c "sleep 10000 | nc $address 7000"
await server_has ESTABLISHED
record_journals "$out/journal-group" ctl move --container server --container client
