# shellcheck shell=bash
# cpio recognises hard links by their inode numbers, of which the format newc keeps 32 bits.
work() {
    collect
    (cd "$OTHER" && find cases | sort | cpio --quiet --create --format=newc >archive)
    mkdir keep
    cpio --quiet --extract --preserve-modification-time --directory=keep <archive
    diff --recursive cases "$OTHER/keep/cases"
    # One line for each file, with all its names.
    find "$OTHER/keep" -type f -printf '%P %i\n' | sort |
        awk '{ names[$2] = names[$2] " " $1 } END { for (i in names) print names[i] }' | sort
}
