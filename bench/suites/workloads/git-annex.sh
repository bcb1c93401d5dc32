# shellcheck shell=bash
# The repository `one` is used through this mount, and its clone `two` through the other.
one() { git -C one "$@"; }
two() { git -C "$OTHER/two" "$@"; }

# samples DIRECTORY FIRST LAST
samples() {
    local number
    for ((number = $2; number <= $3; number++)); do
        seq "$number" $((number + 20000)) >"$1/sample-$number"
    done
}

# Damage through one mount is found through the other, and mended from the clone.
repair() {
    one remote add two "$PWD/two"
    one pull --quiet --ff-only two main
    one annex fsck --quiet
    printf X | dd of="$OTHER/one/sample-1" conv=notrunc status=none
    one annex fsck --quiet sample-1 >&2 || echo "the damage is found"
    one annex get --quiet --from=two sample-1
    two annex drop --quiet sample-2
    one annex fsck --quiet
    two annex fsck --quiet
    one annex find | wc -l
    two annex find | wc -l
    one status --porcelain
}

work() {
    local count
    count=$(size 2 100)
    # Nothing may go on in the background.
    export GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0=gc.autoDetach GIT_CONFIG_VALUE_0=false
    git init --quiet --initial-branch=main one
    one annex init --quiet one
    # It notes here what a file system lacks, such as locks or pipes.
    one config --get-regexp '^annex\.(crippledfilesystem|pidlock|sshcaching)' || true
    samples one 1 "$count"
    one annex add --quiet .
    one commit --quiet --message=Samples

    git clone --quiet "$OTHER/one" "$OTHER/two"
    two annex init --quiet two
    two annex get --quiet .
    samples "$OTHER/two" $((count + 1)) $((2 * count))
    two annex add --quiet .
    two commit --quiet --message='More samples'
    two annex copy --quiet --to=origin .
    two annex fsck --quiet --from=origin
    mkdir keep
    cp --dereference two/sample-* keep
    find one/.git/annex/objects -type f -printf '%f\n' | sort
    # The time goes with the number of commands more than with that of the files.
    [[ -z $FULL ]] || repair
}
