# The records of a carried directory: its stale copy on the source, and its ledger entry on the destination.

lab_up
dir=/srv/local/app
on host-a sh -ec "mkdir $dir; echo data >$dir/file"
pid=$(ctl lab exec -d host-a -- env -C $dir sleep infinity)
await on host-a grep -qx sleep "/proc/$pid/comm"
ctl move "$pid" --from host-a --to host-b --carry-directory $dir

await on host-a sh -c 'test -s /run/pagurus/data/stale-v1/*'
fetch host-a /run/pagurus/data "$out/carried" -path './stale-*'
fetch host-b /run/pagurus/data "$out/carried" -path './carried-*'
# The metadata from which the fingerprints were computed, with times in nanoseconds.
on host-a stat -c '%n %f %i %s %.9W %.9Y %.9Z' $dir $dir/file | tr -d . >"$out/carried/files.txt"
