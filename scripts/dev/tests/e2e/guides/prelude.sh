# What each command of a story can use.
export LC_ALL=C HOME=/mnt/home DIR=/var/lib/bftfs-ca
cd /mnt/exchange
umask 022
mkdir -p $HOME

admin() {
    [[ ! -d $DIR ]] || set -- --dir "$DIR" "$@"
    bftfs-node admin --timeout 120 "$@"
}

# The hosts have no systemd. Like the service, this starts a replica again if it fails.
systemctl() {
    local lock=/var/log/bftfs.lock
    case $* in
    'start bftfs-node' | 'enable --now bftfs-node')
        flock $lock sh -c 'bftfs-node run || bftfs-node run' &>>/var/log/bftfs.log &
        until bftfs-node status &>/dev/null; do kill -0 $!; sleep 0.1; done
        ;;
    'stop bftfs-node')
        if pid=$(bftfs-node status --json | grep -oP '"pid": *\K\d+'); then
            kill "$pid" || true
            while [[ -e /proc/$pid ]]; do sleep 0.1; done
        fi
        flock $lock true
        ;;
    *) false ;;
    esac
}

healthy() { timeout 120 sh -c 'until bftfs-node status --check; do sleep 0.2; done' >/dev/null; }

lose_disk() {
    systemctl stop bftfs-node
    rm -r /var/lib/bftfs/*
}

# Changes one byte of the contents that `yes rotting` wrote.
rot() {
    IFS=: read -r file offset _ < <(grep -rabo -m1 rotting /var/lib/bftfs/store)
    printf x | dd of="$file" bs=1 seek="$offset" conv=notrunc
}
