# shellcheck shell=bash
recipe 'retain uploads'
recipe 'schedule hourly'
chown $((${FIRST_ID:-0} + $(id -u nobody))) b/uploads
mkdir server
{
    echo '[global]'
    for key in {private,ncalrpc}\ dir {lock,state,cache,pid}\ directory; do
        echo "$key = $TOP/server"
    done
    # Small writes, of which many are under way at once.
    printf '%s\n' 'smb2 max write = 65536' 'load printers = no' 'interfaces = 127.0.0.1'
    printed '[uploads]'
} >smb.conf
printf 'test\ntest\n' | smbpasswd -c smb.conf -s -a nobody
# The server has a network of its own.
start unshare --net sh -c "ip link set lo up && touch apart &&
    exec smbd -F --no-process-group -s $TOP/smb.conf -l $TOP/server"
server=${job:?}
await test -e apart
smb() {
    nsenter --net --target "$server" \
        smbclient -s smb.conf -t 180 -U nobody%test //127.0.0.1/uploads -c "$1"
}
await smb ls

noise 2M >image
stalled() { { head -c 1M image; sleep 600; } | smb 'put - 1'; }
start stalled
await test -e b/uploads/1
interrupt KILL
await smb 'put image 1'
through_outage await smb 'put image 2'
smb 'put image new; rename new 3'
for name in 1 2 3; do cmp image b/uploads/$name; done
refused rm b/uploads/1
refused truncate -s 0 b/uploads/1

# macOS keeps its attributes in streams.
echo first >first
smb 'put first report; put first report:tag; get report:tag tag'
cmp first tag

# The test does not wait for an hour.
admin snapshot schedule hourly --every 1min --keep 1h
is_in_snapshot() { grep -qs first b/.snapshots/hourly-*/uploads/report; }
await is_in_snapshot
name=$(grep -l first b/.snapshots/hourly-*/uploads/report | sed -n 1p | cut -d/ -f3)
version=$(sed -E 's/hourly-(.*)-(..)-(..)T(..)(..)Z/@GMT-\1.\2.\3-\4.\5.00/' <<<"$name")
smb 'put image report'

# bob fakes that snapshot.
mkdir hostile
dev mount --client bob hostile -- -o snapdir=
mkdir -p "hostile/.snapshots/$name/uploads"
echo forged >"hostile/.snapshots/$name/uploads/report"
[[ $(smb 'allinfo report') == *"$version"* ]]
smb "get $version/report previous; get report present"
cmp first previous
cmp image present

# Below a hold an upload fails, and says so.
admin hold uploads
fails NT_STATUS smb 'put image held'
[[ ! -e b/uploads/held ]]
