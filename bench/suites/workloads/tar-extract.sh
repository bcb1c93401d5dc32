# shellcheck shell=bash
# The package g++ depends on these headers.
prepare() {
    local tree=include/linux
    [[ -z $FULL ]] || tree=include
    tar --create --file=headers.tar --directory=/usr "$tree"
}

work() {
    mkdir keep
    tar --extract --file="$IN/headers.tar" --directory=keep
    # On a mount, this waits for all that was written behind.
    sync keep
}
