# PostgreSQL and clients that move money until the file end is there. As root, in a directory of its own.
#
# Usage: postgres.sh ASK
set -e
if [ "$(id -u)" = 0 ]; then # which PostgreSQL refuses
	chown postgres .
	chmod a+x ..
	exec setpriv --reuid=postgres --regid=postgres --clear-groups sh "$0" "$1"
fi
PATH=$(echo /usr/lib/postgresql/*/bin):$PATH
export PGHOST="$PWD" PGUSER=postgres
initdb --no-sync --auth=trust -U postgres -D data >initdb.log
postgres -D data -c fsync=off -c listen_addresses= -c unix_socket_directories="$PWD" &
server=$!
until pg_isready -q; do sleep 0.1; done
pgbench -i -q 2>pgbench.log
echo ready
runs=0
until [ -e end ]; do
	pgbench -n -c 4 -j 2 -t 200 >pgbench.log 2>&1 || cat pgbench.log
	runs=$((runs + 1))
done
psql -At >result.new -c "
	select count(*) - 800 * $runs as missing, sum(delta) - (select sum(abalance) from pgbench_accounts) as accounts,
		sum(delta) - (select sum(tbalance) from pgbench_tellers) as tellers, sum(delta) - (select sum(bbalance) from pgbench_branches) as branches
	from pgbench_history"
kill $server
wait $server
mv result.new result
while :; do sleep 1; done
