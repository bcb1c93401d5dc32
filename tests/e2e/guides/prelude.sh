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
    local lock=/var/log/bftfs.lock run
    case $* in
    'start bftfs-node' | 'enable --now bftfs-node')
        run="bftfs-node run $(grep -soP '^OPTIONS=\K.*' /etc/default/bftfs-node | tail -n 1)"
        flock $lock sh -c "$run || $run" &>>/var/log/bftfs.log &
        until bftfs-node status &>/dev/null; do kill -0 $!; sleep 0.1; done
        ;;
    'stop bftfs-node')
        if pid=$(bftfs-node status --json | grep -oP '"pid": *\K\d+'); then
            kill "$pid" || true
            while [[ -e /proc/$pid ]]; do sleep 0.1; done
        fi
        flock $lock true
        ;;
    'restart bftfs-node')
        systemctl stop bftfs-node
        systemctl start bftfs-node
        ;;
    daemon-reload) ;;
    *) false ;;
    esac
}

# On a host that began with a release, a link to an old program hides the one of this build.
apt-get() {
    local file name links=/mnt/bftfs-programs
    if [[ -L $links ]]; then
        mv $links /mnt/old && mkdir $links && ln -s /mnt/old/* $links
    fi
    for file; do
        name=${file%%_*}
        case $file in
        ./*_0.5.0_*.deb) ln -sf "/mnt/old/$name" $links ;;
        ./*.deb) rm -f "$links/$name" ;;
        esac
    done
}

# Changes the mount until the replicas have made two checkpoints.
checkpoints() { for _ in {1..270}; do touch /mnt/bftfs/greeting; done; }

# Waits until less than a pack is left on the local disk.
moved() {
    until (($(du -sm /var/lib/bftfs/store | cut -f1) < 64)); do ((SECONDS < 120)); sleep 0.2; done
}

# s3 METHOD PATH: a request to the bucket of the story.
s3() {
    setting() { grep -oP "^$1 = \"\K[^\"]*" /etc/garage.toml; }
    curl -fsS --noproxy '*' -X "$1" "$(setting endpoint)/cold/$2" --aws-sigv4 aws:amz:garage:s3 \
        -u "$(setting access_key):$(setting secret_key)" -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD'
}

healthy() { timeout 120 sh -c 'until bftfs-node status --check; do sleep 0.2; done' >/dev/null; }

greets_again() {
    bftfs-mount --daemon --log /var/log/bftfs-mount.log "$@" /mnt/bftfs &&
        grep -qx hello /mnt/bftfs/greeting && umount /mnt/bftfs
}

# greets DIR [OPTION...]: installs a client's directory, and reads the greeting through a new mount.
greets() {
    rm -rf /etc/bftfs && cp -r "$1" /etc/bftfs && greets_again "${@:2}"
}

lose_disk() {
    systemctl stop bftfs-node
    rm -r /var/lib/bftfs/*
}

# Changes one byte of the contents that `yes rotting` wrote.
rot() {
    IFS=: read -r file offset _ < <(grep -rabo -m1 rotting /var/lib/bftfs/store)
    printf x | dd of="$file" bs=1 seek="$offset" conv=notrunc
}
