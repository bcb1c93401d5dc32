# shellcheck shell=bash
# The recipe for a database of one process. Another mount is refused until that has closed it.
work() {
    {
        echo 'PRAGMA locking_mode=EXCLUSIVE; PRAGMA journal_mode=WAL; CREATE TABLE t(n INT);'
        seq --format='INSERT INTO t VALUES(%.0f);' "$(size 40 2000)"
        echo ".system sqlite3 '$OTHER/db' .tables 2>&1 | grep -o locked"
    } | sqlite3 -bail db
    sqlite3 -bail "$OTHER/db" 'PRAGMA locking_mode=EXCLUSIVE; PRAGMA integrity_check;
        SELECT count(*), sum(n) FROM t;'
    ls -A
}
