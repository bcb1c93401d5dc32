# shellcheck shell=bash
# What the commands of the test `years` can use, beside guides/prelude.sh.

# East gives the command, and north too if it needs approval. A recipe runs on one machine, so
# their administrators' keys are at hand on each.
admin() {
    local status=0
    bftfs-node admin --dir /mnt/exchange/east --timeout 120 "$@" || status=$?
    ((status == 3)) || return $status
    bftfs-node admin --dir /mnt/exchange/north --timeout 120 "$@"
}
export -f admin

# become_signer NAME: docs/receipts.md.
become_signer() {
    mkdir "$1"
    cp /etc/bftfs/{cluster.toml,client.*} "$1"
    ssh-keygen -q -t ed25519 -N '' -f /etc/bftfs/receipt.key
    echo "$1 $(</etc/bftfs/receipt.key.pub)" >>signers
    printf '%s\n' SCHEDULE=daily 'PATHS=/logs /cases' "TO=/mnt/exchange/receipts/$1" \
        "OPTIONS=--each --sign /etc/bftfs/receipt.key --signer $1" >/etc/default/bftfs-receipt
}

# log DAY BYTES: appends lines to that day's log and to a local copy, and prints the copy's hash.
log() {
    local file=logs/$1/$HOSTNAME.log
    mkdir -p {.,/mnt/a}/"logs/$1"
    head -c $(($2 * 57 / 77)) /dev/urandom | base64 | tee -a "$file" >>"/mnt/a/$file"
    sync /mnt/a
    sha256sum "$file"
}

# collect NAME BYTES [SMALL FILE...]: makes a case on the local disk, and prints its hashes.
collect() {
    cd /mnt || exit
    mkdir -p "cases/$1"
    head -c "$2" /dev/urandom >"cases/$1/image"
    for name in "${@:3}"; do echo "$name of $1" >"cases/$1/$name"; done
    sha256sum "cases/$1"/*
}

# check RECEIPT COPY [OPTION]: what an outsider does with the signatures of both organisations.
check() {
    local id
    id=$(sed -n 's/^id = "\(.*\)"/\1/p' /etc/bftfs/cluster.toml)
    cp "receipts/north/$1/north.sig" "receipts/east/$1"
    "$SCRIPTS/bftfs-check-receipt" "${@:3}" signers 2 "$id" "receipts/east/$1" "$2"
}

# bytes_in DIRECTORY: the size of its files.
bytes_in() { find "$@" -type f -printf '%s\n' | awk '{ sum += $1 } END { printf "%.0f\n", sum }'; }
