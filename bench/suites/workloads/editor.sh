# shellcheck shell=bash disable=SC2164 # common.sh says set -e
# Text that differs in each round.
text() { for line in {1..40}; do echo "round $1, line $line of the text"; done; }

# Like emacs and most editors: write a temporary file, sync it, keep the old file as a hard link,
# and rename over it.
save_by_rename() {
    text "$1" >".$2.tmp"
    chmod 640 ".$2.tmp"
    sync ".$2.tmp"
    ln -f "$2" "$2~"
    mv -f ".$2.tmp" "$2"
    sync .
}

# Like vim with backupcopy=no: rename the old file, write a new one, remove the old one.
save_by_backup() {
    mv "$2" "$2.bak"
    text "$1" >"$2"
    sync "$2"
    rm "$2.bak"
}

# Like vim with backupcopy=yes: keep a copy, then truncate the file and write it in place.
save_in_place() {
    cp -p "$2" "$2.bak"
    text "$1" >"$2"
    sync "$2"
    rm "$2.bak"
}

work() {
    mkdir keep
    cd keep
    local round name
    for name in renamed moved rewritten; do text 0 >"$name"; done
    for ((round = 1; round <= $(size 25 250); round++)); do
        save_by_rename "$round" renamed
        save_by_backup "$round" moved
        save_in_place "$round" rewritten
        # The saved text is visible through the other mount.
        for name in renamed moved rewritten; do
            cmp <(text "$round") "$OTHER/keep/$name"
        done
    done
    cmp <(text $((round - 2))) renamed~
    # shellcheck disable=SC2012 # these names are our own
    ls -A | sort
}
