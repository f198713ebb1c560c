# The Raft log and a snapshot while a migration is armed and undecided.

lab_up
pid=$(ctl lab exec -d host-a -- sleep infinity)
await on host-a grep -qx sleep "/proc/$pid/comm"
ctl address add 10.77.0.100/24 --host host-a

# The source freezes the process only after the log has armed the migration.
hold host-a stopped ctl move "$pid" --with-address 10.77.0.100
mkdir "$out/armed"
gzip -9n <"$lab/host-a/data/raft/log.db" >"$out/armed/log.db.gz"
ctl servers snapshot "$out/armed/snapshot"
resume
