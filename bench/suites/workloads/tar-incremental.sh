# shellcheck shell=bash
# dump LEVEL DIRECTORY: archives what has changed since the last dump, and prints the names.
dump() {
    # Each mount has a device number of its own.
    tar --create --listed-incremental="$2/snapshot" --no-check-device --file="$2/$1.tar" \
        --directory="$2" cases
    echo "level $1"
    tar --list --file="$1.tar" | sort
    # A local file system takes its times from a clock that lags by up to 10 ms. A change must not
    # seem older than the dump before it.
    sleep 0.05
}

work() {
    collect
    dump 0 "$PWD"
    echo more >>cases/1/notes
    rm cases/2/notes
    mkdir cases/new
    echo new >cases/new/notes
    dump 1 "$OTHER"
    mv "$OTHER/cases/3" "$OTHER/cases/closed"
    rm -r "$OTHER/cases/4"
    chmod 600 "$OTHER/cases/5/notes"
    dump 2 "$PWD"
    # Nothing has changed, so this one has only directories.
    dump 3 "$OTHER"
    mkdir keep
    local level
    for level in 0 1 2 3; do
        tar --extract --listed-incremental=/dev/null --file="$level.tar" --directory=keep
    done
    diff --recursive cases "$OTHER/keep/cases"
}
