# shellcheck shell=bash disable=SC2164 # common.sh says set -e
audit() (
    cd "$OTHER"
    # hashdeep's threads count matches without a lock, and can lose one.
    hashdeep -c sha256 -j0 -r -l -a -vv -k manifest cases | sort
)

work() {
    collect
    hashdeep -c sha256 -r -l cases >manifest
    grep -v '^#' manifest | sort
    audit
    # The other mount has read everything. Neither size nor mtime shows the first of these changes.
    printf X | dd of=cases/1/notes conv=notrunc status=none
    old cases/1/notes
    rm cases/2/notes
    mv cases/3/notes cases/3/moved
    echo planted >cases/4/new
    if audit; then
        echo "the audit found no change" >&2
        return 1
    fi
}
