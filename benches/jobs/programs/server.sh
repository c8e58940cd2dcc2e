#!/bin/sh
# redis-server with 150 000 values of 500 bytes, read at random by redis-benchmark, and saved by a forked child.
set -eu
keys=$((1500 * $1))  # The argument is the size in percent.
folder=$(mktemp -d)
trap 'rm -r "$folder"' EXIT
cd "$folder"
redis-server --port 0 --unixsocket socket --save "" --enable-debug-command yes >log &
until redis-cli -s socket ping >ready 2>&1; do sleep 0.05; done
redis-cli -s socket eval "for key = 0, $keys - 1 do
  redis.call('set', string.format('key:%012d', key), string.rep(key .. ' ', 80):sub(1, 500))
end" 0
redis-benchmark -s socket -n $((keys * 2 / 3)) -r $keys -c 8 -q get key:__rand_int__ >read
redis-cli -s socket bgsave
until redis-cli -s socket info persistence | grep -q rdb_bgsave_in_progress:0; do sleep 0.05; done
redis-cli -s socket info persistence | grep rdb_last_bgsave_status
redis-cli -s socket debug digest
redis-cli -s socket shutdown nosave || true
wait
