#!/bin/bash
# How lab.jsonl.gz was made: as root, on a machine with two cores on which compilers ran meanwhile. It is no production load: the programs
# and the agents' measurements are real, but this script says who works when, and the four hosts of a lab share their processors and memory.
set -eu
export MIGRATE_LAB=recording
migratectl lab up --name $MIGRATE_LAB --hosts 4 --coordinators 1 >&2
trap 'migratectl lab down >&2' EXIT
migratectl balance --interval 5s >&2

batch=(
	'xz -c /dev/urandom' 'gzip -c /dev/urandom' 'sha256sum /dev/zero' 'openssl speed -seconds 999 rsa2048' 'bc -l <<<"scale=99999; 4*a(1)"'
	'sqlite3 :memory: "with recursive n(i) as (select 1 union all select i+1 from n) select count(*) from n"'
)
quiet=(
	'exec redis-server --save "" --port $((20000 + $$ % 10000))' 'exec memcached -u root -p $((20000 + $$ % 10000))'
	'exec vmstat 1' 'exec top -b -d 2' 'while sleep 3; do df; done'
)
n=0
start() { migratectl lab exec -d "$1" -- nice bash -c "exec >/dev/null 2>&1; $2" >/dev/null; }
for plan in host-a:6:30 host-b:3:21 host-c:1:11 host-d:0:8; do
	IFS=: read -r host working resting <<<"$plan"
	for _ in $(seq "$working"); do
		start "$host" "${batch[n++ % ${#batch[@]}]} & while sleep \$((1 + RANDOM % 3)); do kill -STOP \$!; sleep \$((1 + RANDOM % 3)); kill -CONT \$!; done"
	done
	for _ in $(seq "$resting"); do start "$host" "${quiet[n++ % ${#quiet[@]}]}"; done
done
timeout -s INT 130 migratectl load --follow --json | gzip -9
