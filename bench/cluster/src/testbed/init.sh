# The first process of a host: init.sh NAME FOLDER HOSTS. What the host writes below /etc, /mnt,
# /var/lib and /var/log stays in FOLDER. The host lives until standard input is closed.
set -e
hostname "$1"
cd "$2"
for place in etc mnt var/lib var/log; do
    mkdir -p "own/$place" "work/$place"
    # A whiteout hides what bftfs has left on this machine, such as rescued files.
    for left in "/$place"/bftfs*; do
        [ ! -e "$left" ] || [ -e "own$left" ] || mknod "own$left" c 0 0
    done
    mount -t overlay -o "lowerdir=/$place,upperdir=own/$place,workdir=work/$place" "$1" "/$place"
done
# All hosts share this directory. It stands for mail between them.
mkdir -p ../exchange /mnt/exchange
mount --bind ../exchange /mnt/exchange
printf '%s\n' "$3" >/etc/hosts
ip link set lo up
echo ready
exec 3<&0
cat <&3 >/dev/null &
# The shell also collects processes whose parents have ended.
wait $!
