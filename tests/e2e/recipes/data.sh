# shellcheck shell=bash
mkdir a/data
echo same >a/data/unchanged
echo old >a/data/changed
# The cluster's time may be a little ahead of tar's.
is_past() { (($(date +%s) > $(stat -c %Z b/data/changed) + 1)); }
await is_past
recipe '-f 0.tar'
recipe '-f 0.tar'
sleep 1
seq 20000 >a/data/changed

# The connection keeps others out until it is killed, and its commit stays.
settings=$(printed 'locking_mode')
start sqlite3 a/data/db "$settings" 'create table t(n); insert into t values (1)' \
    '.shell touch committed; sleep 600'
await test -e committed
fails 'database is locked' sqlite3 b/data/db "$settings" 'delete from t'
interrupt KILL
through_outage sqlite3 b/data/db '.timeout 100000' "$settings" 'insert into t values (2)'
[[ $(sqlite3 a/data/db '.timeout 100000' "$settings" 'select sum(n) from t') == *wal?3 ]]

TAR_OPTIONS='--checkpoint=3 --checkpoint-action=sleep=600' start recipe '-f 1.tar'
await test -s 1.tar
interrupt KILL
through_outage recipe '-f 1.tar'
recipe '-f 1.tar'
[[ $(tar -tf 1.tar) != *unchanged* ]]
for level in 0 1; do tar -x -g /dev/null -f $level.tar; done
same data b/data
