# Prints the digest of a database before BGSAVE, and that of the snapshot. Keys are overwritten and deleted while it is saved.
set -eu
cli() { redis-cli -s socket "$@"; }
start() {
    redis-server --port 0 --unixsocket socket --save '' --enable-debug-command yes >log &
    until [ "$(cli ping 2>/dev/null)" = PONG ]; do kill -0 $!; sleep 0.1; done
}
stop() { cli shutdown nosave; wait; }

rm -f dump.rdb
start
cli debug populate 300000 key 400 >/dev/null
cli debug digest
cli bgsave >/dev/null
seq 0 7 299999 | sed 's/.*/set key:& changed\r\ndel key:1&\r/' | cli --pipe >/dev/null
while cli info persistence | grep -q rdb_bgsave_in_progress:1; do sleep 0.1; done
stop
start
cli debug digest
stop
