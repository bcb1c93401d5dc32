# Checks of what depends on the kernel's version. Each ends at the first command that fails.
# /srv/one and /srv/two have the default options, /srv/pages and /srv/others -o page_cache.
# shellcheck shell=bash

# shows EXPECTED COMMAND...: runs commands of xfs_io in one process, and compares the text that they
# read. Its pread makes no other call, such as an fstat, which would refresh what the kernel keeps.
shows() {
    local commands seen
    mapfile -t commands < <(printf -- '-C\n%s\n' "${@:2}")
    # It does not fail for every error, but prints it. The command "file" lists the open files.
    seen=$(xfs_io "${commands[@]}" 2>&1 | sed -E '/\(foreign,/d; s/^[0-9a-f]{8}: .* //' |
        paste -sd ' ') || true
    test "$1" = "$seen"
}

# on MOUNT FUNCTION [ARGUMENT]: runs it with the paths of a file that has "aaaaaaaa" on that mount
# and on /srv/two: in the root, where each change waits for the replicas, and in a new directory,
# which is delegated.
on() {
    local file name=$1-$2${3:-}
    mkdir "/srv/$1/$name.d"
    for file in "$name" "$name.d/file"; do
        printf aaaaaaaa >"/srv/$1/$file"
        "$2" "/srv/$1/$file" "/srv/two/$file" "${@:3}"
    done
}

read_only() {
    shows aaaaaaaa "open -r $1" "mmap -r 0 8" "mread -v 0 8"
}

coherent() {
    # The byte 98 is b, 99 is c, and so on.
    shows "aaaaaaaa bbaaaaaa bbccaaaa bbccddaa bbccddee" \
        "open $1" "mmap -rw 0 8" "mread -v 0 8" \
        "mwrite -S 98 0 2" "pread -qv 0 8" \
        "pwrite -q -S 99 2 2" "mread -v 0 8" \
        "open -r $1" "mwrite -S 100 4 2" "pread -qv 0 8" \
        "open $1" "pwrite -q -S 101 6 2" "mread -v 0 8"
    [[ $(cat "$2") == bbccddee ]]
}

synced() {
    shows aabbaaaa "open $1" "mmap -rw 0 8" "mwrite -S 98 2 2" "msync -s 0 8" \
        "open -r $2" "pread -qv 0 8"
}

# counts HOW DESCRIPTOR: on each of two mounts, fsx runs, and a program adds to a mapped counter
# under such a lock of the counter (3) or of another file (4). The replica restarts meanwhile.
counts() {
    local counter=counter-$1 mount job jobs=() seed=0
    printf A >"/srv/pages/$counter"
    for mount in pages others; do
        printf '%s\n' "open /srv/$mount/$counter" "open /srv/$mount/lock" "map 3 1" "add $2 $1 10" |
            ./locker >"answers-$mount" &
        jobs+=($!)
        ./fsx -N 100 -S $((++seed)) -P . "/srv/$mount/fsx-$mount-$1" &
        jobs+=($!)
    done
    while [[ $(<"/srv/two/$counter") == A ]]; do sleep 0.1; done
    systemctl restart bftfs-node
    for job in "${jobs[@]}"; do
        wait "$job"
    done
    [[ $(cat answers-{pages,others} | paste -sd ' ') == "ok 3 ok 4 ok ok ok 3 ok 4 ok ok" ]]
    # Twenty letters after A.
    [[ $(<"/srv/two/$counter") == U ]]
}

# The mapping stays while the other mount changes the file.
catches_up() {
    coproc ./locker
    printf '%s\n' "open $1" "map 3 8" "peek 0" >&"${COPROC[1]}"
    local answer
    for _ in 1 2 3; do read -r answer <&"${COPROC[0]}"; done
    [[ $answer == "ok a" ]]
    printf b | dd of="$2" conv=notrunc status=none
    until [[ $answer == "ok b" ]]; do
        sleep 0.1
        echo "peek 0" >&"${COPROC[1]}"
        read -r answer <&"${COPROC[0]}"
    done
    kill "$COPROC_PID"
    wait || true
}

sqlite_counts() {
    local db=/srv/one/sqlite/db writers=() writer
    local add='BEGIN IMMEDIATE; UPDATE c SET n = n + 1; INSERT INTO log SELECT n FROM c; COMMIT;'
    mkdir /srv/one/sqlite
    [[ $(sqlite3 -bail $db 'PRAGMA journal_mode=WAL; CREATE TABLE c(n INT);
        INSERT INTO c VALUES(0); CREATE TABLE log(n INT);') == wal ]]
    for _ in 1 2; do
        seq 20 | sed "s/.*/$add/" | sqlite3 -bail -cmd '.timeout 60000' $db &
        writers+=($!)
    done
    for writer in "${writers[@]}"; do
        wait "$writer"
    done
    # No increment was lost or applied twice.
    [[ $(sqlite3 -bail /srv/two/sqlite/db 'SELECT n FROM c; SELECT count(DISTINCT n) FROM log;
        PRAGMA integrity_check;') == $'40\n40\nok' ]]
}

# A descriptor stays open while the other mount overwrites, appends and truncates. With -r it is
# read-only.
follows() {
    local read=("file 0" "pread -qv 0 16")
    shows "aaaaaaaa bbaaaaaa cc bbaaaaaacc bba" "open ${3:-} $1" "${read[@]}" \
        "open $2" "pwrite -q -S 98 0 2" "${read[@]}" \
        "open -a $2" "pwrite -q -S 99 8 2" "file 0" "pread -qv 8 8" "${read[@]}" \
        "file 1" "truncate 3" "${read[@]}"
}
