# shellcheck shell=sh disable=SC2154
# Runs the host's replica in a new container with a published port, as podman with netavark does:
# the rules follow the container's address, and the kernel keeps its entries for the former one.
# $inner is the last byte of that address.
replica=$(bftfs-node status --json | sed -E 's/^\{"pid":([0-9]+).*/\1/')
kill -9 "$replica"
tail --pid "$replica" -s 0.1 -f /dev/null
ip link delete pod 2>/dev/null || true
echo 1 >/proc/sys/net/ipv4/ip_forward
nft -f - <<END
table ip pod
flush table ip pod
table ip pod {
    chain published {
        type nat hook prerouting priority dstnat
        iifname eth0 udp dport 4800 dnat to 10.88.0.$inner
    }
    chain leaving {
        type nat hook postrouting priority srcnat
        ip saddr 10.88.0.0/24 masquerade
    }
}
END
container=/var/lib/container-$inner
touch "$container"
unshare --net="$container" true
ip link add pod type veth peer name eth0 netns "$container"
ip address add 10.88.0.1/24 dev pod
ip link set pod up
nsenter --net="$container" sh -ec "
    ip address add 10.88.0.$inner/24 dev eth0
    ip link set eth0 up
    ip route add default via 10.88.0.1
    nohup bftfs-node run --listen 0.0.0.0:4800 >>/var/log/bftfs.log 2>&1 &"
