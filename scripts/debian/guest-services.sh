# Checks of the units, of fstab and of a shutdown. Each ends at the first command that fails.
# shellcheck shell=bash

# The mounts that keep their changes, and their HTTP ports.
declare -A ports=([fstab]=9201 [auto]=9202 [unit]=9203)

property() { systemctl show --property="$1" --value "$2"; }

# The types of what is mounted on a directory, from below. This does not trigger an automount.
types() { awk -v point="$1" '$2 == point { print $3 }' /proc/mounts | paste -sd ' '; }

# unsent NAME: how many changes this mount has not sent.
unsent() {
    exec 4<>"/dev/tcp/127.0.0.1/${ports[$1]}"
    printf 'GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n' >&4
    awk '/^bftfs_unsent_changes/ { print $2 + 0 }' <&4
}

mounted_at_boot() {
    local name
    for name in unit one two pages fstab; do
        [[ $(types "/srv/$name") == fuse.bftfs ]]
    done
    echo text >/srv/one/file
    [[ $(cat /srv/{two,fstab,unit}/file) == $'text\ntext\ntext' ]]
}

replica_runs() {
    [[ $(uname -r) == 6.1.* ]]
    systemctl is-active bftfs-node
    [[ $(property NRestarts bftfs-node) == 0 ]]
    bftfs-node status
    # Only a kernel of its own shows that the packages raise these limits.
    [[ $(cat /proc/sys/net/core/{r,w}mem_max) == $'4194304\n4194304' ]]
}

automounts() {
    echo text >/srv/one/for-auto
    for _ in 1 2; do
        [[ $(types /srv/auto) == autofs ]]
        [[ $(cat /srv/auto/for-auto) == text ]]
        [[ $(types /srv/auto) == "autofs fuse.bftfs" ]]
        umount /srv/auto
    done
}

killed_mount_returns() {
    local unit=bftfs-mount@srv-unit
    mkdir /srv/unit/killed
    echo text >/srv/unit/killed/synced
    sync /srv/unit/killed/synced
    echo text >/srv/unit/killed/unsent
    exec 3</srv/unit/killed/synced
    systemctl kill --signal=KILL $unit
    until [[ $(property NRestarts $unit) != 0 ]] && systemctl is-active $unit; do sleep 1; done
    [[ $(types /srv/unit) == fuse.bftfs ]]
    [[ $(cat /srv/unit/killed/synced) == text ]]
    # So these options do keep changes, and only the shutdown can have sent those below.
    [[ ! -e /srv/unit/killed/unsent ]]
}

check_reports() {
    local keys=ca/client-user
    bftfs-mount --check --cluster $keys/cluster.toml --cert $keys/client.crt \
        --key $keys/client.key /srv/one | tee report
    grep -q '^cluster .* agrees on a call' report
    grep -q '^mount  */srv/one answers' report
    grep -q "^kernel  *Linux $(uname -r) .*MAP_SHARED.*page_cache" report
}

# Whatever -o commit says, a mount on a slow machine may send its log when that has 16 KiB. So only
# the small files are sure to stay unsent.
leave_unsent() {
    local name
    mkdir expected
    head -c 1M /dev/urandom >expected/large
    seq 30 | split --lines=1 - expected/small-
    for name in "${!ports[@]}"; do
        mkdir "/srv/$name/$name"
        cp expected/large "/srv/$name/$name"
        sync "/srv/$name"
        cp expected/small-* "/srv/$name/$name"
        [[ $(unsent "$name") -ge 30 ]]
    done
}

# What a service writes while it is stopped. The mounts have to be there still.
last_changes() {
    local name
    [[ ! -e expected/last ]] || return 0
    head -c 1K /dev/urandom >expected/last
    for name in "${!ports[@]}"; do
        cp expected/last "/srv/$name/$name"
        unsent "$name" >"unsent-$name"
        echo "/srv/$name has $(<"unsent-$name") unsent changes"
    done
    # Otherwise they would reach the replica before it stops even if nothing waited for them.
    tc qdisc add dev lo root netem delay 2s
}

all_arrived() {
    [[ $(<"unsent-$1") -ge 30 ]]
    diff --recursive --brief expected "/srv/one/$1"
}

no_unit_failed() {
    [[ -z $(systemctl list-units --failed --no-legend) ]]
}
