# shellcheck shell=bash
# What the tests of the recipes share, beside the functions of tools.rs. The working directory
# stands for /mnt, /run and /var/log. bob, on b, is root too, and hostile. With FIRST_ID, alice
# maps her ids to those from there on.
export TOP=$PWD HOME=$PWD PATH=${SEAL%/*}:$PATH:/usr/sbin:$SCRIPTS/../../../scripts
job=''
trap 'for job in $(jobs -p); do kill -KILL -- "-$job" || true; done 2>/dev/null' EXIT
umask 022

# printed TEXT: the one block of the page that has this text.
printed() {
    awk -v text="$1" '
        /^```/ { if (inside && index(block, text)) { printf "%s", block; found++ }
                 inside = !inside; block = ""; next }
        { block = block $0 "\n" }
        END { exit found != 1 }' "$PAGE" | sed -E "s,/(mnt|run|var/log)/,$TOP/,g"
}

# recipe TEXT: runs that block in a shell without options, as a user does.
recipe() {
    local block
    block=$(printed "$1") && bash -c "$block"
}

dev() { "$DEV" --dir "$TOP/cluster" "$@"; }
admin() {
    local keys=$TOP/cluster/client-admin/client
    [[ $1 != retain || ! $FIRST_ID ]] || set -- "$@" --owner "$FIRST_ID:$FIRST_ID"
    "$NODE" admin --cluster "$TOP/cluster/cluster.toml" --cert "$keys.crt" --key "$keys.key" "$@"
}
# The cluster runs the mount, so that it ends however the test does.
bftfs-mount() {
    local client=alice point=${!#} options=("${@:2:$#-2}")
    [[ $point != */b && $point != */snapshot ]] || client=bob
    [[ $client == bob || ! $FIRST_ID ]] ||
        options+=(-o "uidmap=0:$FIRST_ID:65536,gidmap=0:$FIRST_ID:65536")
    [[ $1 == --daemon ]] && mkdir -p "$point" &&
        dev mount --client $client "$point" -- "${options[@]}" --connect-timeout 60s
}
export -f dev admin bftfs-mount

# await COMMAND...: repeats it until it succeeds. The limit only detects a hang.
await() {
    local - deadline=$((SECONDS + 180))
    set +x
    until "$@"; do
        ((SECONDS < deadline)) || { echo "waited in vain for $*" >&2; return 1; }
        sleep 0.1
    done
}

# start COMMAND...: runs it in the background, as the process group $job.
start() {
    set -m
    "$@" </dev/null &
    job=$!
    set +m
}

# interrupt SIGNAL: ends that group.
interrupt() {
    kill "-$1" -- "-$job"
    wait "$job" || true
    await has_ended
}
has_ended() { ! grep -qsE "\) [^Z] [0-9]+ $job " /proc/[0-9]*/stat; }

# with PROGRAM OPTION COMMAND...: runs the command, in which that program has a further option.
with() {
    local folder
    folder=$(mktemp -d -p "$TOP")
    printf '#!/bin/bash\nexec %q %q "$@"\n' "$(command -v "$1")" "$2" >"$folder/$1"
    chmod +x "$folder/$1"
    PATH=$folder:$PATH "${@:3}"
}

# through_outage COMMAND...: in a long test, two replicas are dead when the command begins.
through_outage() {
    local job
    ((OUTAGE_SECS == 0)) || { dev kill 2; dev kill 3; }
    start "$@"
    ((OUTAGE_SECS == 0)) || { sleep "$OUTAGE_SECS"; dev restart 2; dev restart 3; }
    wait "$job"
}

noise() { head -c "$1" /dev/urandom; }
refused() { fails 'not permitted' "$@"; }

# fails_unmounted TEXT: that block stores nothing in directories of the local disk.
fails_unmounted() {
    mkdir -p local/a/{cases,secrets,uploads} local/gateway/objects
    TOP=$TOP/local fails system.bftfs.retention recipe "$1"
    [[ -z $(find local -mindepth 3) ]]
}

# for_path PATH TEXT: runs that block for another directory than 17.
for_path() { bash -c "$(printed "$2" | sed -E "s,( |cases/)17\b,\1$1,g")"; }

if [[ $FIRST_ID ]]; then
    range=$FIRST_ID-$((FIRST_ID + 65535))
    admin set alice --uids "$range" --gids "$range"
fi
recipe '-o nosymfollow /mnt/a'
[[ ! $FIRST_ID ]] || chown "$FIRST_ID:$FIRST_ID" b
