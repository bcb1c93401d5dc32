# shellcheck shell=bash
new=$(command -v new-rclone) || { echo 'run scripts/tools target/tools new-rclone' >&2; exit 1; }
name=localhost
sed "s/gateway.example.org/$name/" "$PAGE" >page
PAGE=$TOP/page
# The servers and their clients have a network of their own.
start unshare --net sh -c 'ip link set lo up && touch apart && exec sleep infinity'
await test -e apart
mkdir bin
apart() { printf '#!/bin/sh\nexec nsenter --net --target %s %q "$@"\n' "${job:?}" "$1"; }
apart "$(command -v curl)" >bin/curl
apart "$new" >bin/rclone
chmod +x bin/*
PATH=$TOP/bin:$PATH
export CURL_CA_BUNDLE=$TOP/gateway.crt SSL_CERT_FILE=$TOP/gateway.crt
unset "${!AWS_@}"
openssl req -x509 -newkey ed25519 -nodes -subj /CN=$name -addext subjectAltName=DNS:$name \
    -keyout gateway.key -out gateway.crt

recipe 'retain objects'
fails gateway.secret recipe 'serve s3'
recipe 'openssl rand'
secret=$(<gateway.secret)
printed '[gateway]' | sed "s/PASSWORD/$secret/" >gateway.conf
echo "machine $name login uploader password $secret" >.netrc
fails_unmounted 'serve s3'
fails_unmounted 'serve webdav'

# s3 PATH [OPTION OF CURL...] and dav: one request, which is not repeated.
s3() {
    curl -fsS --aws-sigv4 aws:amz:us-east-1:s3 --user "uploader:$secret" \
        -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' "${@:2}" "https://$name:9000/$1"
}
dav() { curl -fsS --netrc "${@:2}" "https://$name:9001/$1"; }
start recipe 'serve s3'
start recipe 'serve webdav'
await s3 ''
await dav ''
fails 'error: 4' curl -fsS https://$name:9000/
fails 'error: 401' curl -fsS https://$name:9001/

mkdir -p 21/sub
noise 3M >21/sub/large
echo composed >21/$'caf\xc3\xa9'
echo decomposed >21/$'cafe\xcc\x81'
echo report >report.pdf
through_outage recipe 'copy 21'
recipe 'netrc -T'
diff -r 21 b/objects/scans/21
cmp report.pdf b/objects/scans/report.pdf
rclone --config gateway.conf copyto --s3-use-multipart-uploads=true --s3-upload-cutoff 0 \
    21/sub/large gateway:scans/parts
cmp 21/sub/large b/objects/scans/parts

# break_off PROTOCOL PATH: an upload whose client dies when the gateway has written a part.
noise 20M >second
break_off() {
    start "$1" "$2" -T second --limit-rate 200k
    await cmp -s -n 200000 second "b/objects/$2"
    interrupt KILL
}
for via in s3 dav; do
    key=scans/$via
    # What another mount adds is there at once.
    fails 'error: 404' $via $key-bob
    echo bob >b/objects/$key-bob
    [[ $($via $key-bob) == bob ]]

    # During the grace, an acknowledged object can be deleted, replaced and destroyed.
    $via $key -T report.pdf
    refused rm b/objects/$key
    $via $key -X DELETE
    [[ ! -e b/objects/$key ]]
    $via $key -T report.pdf
    $via $key -T 21/sub/large
    cmp 21/sub/large b/objects/$key
    break_off $via $key
    if [[ $via == s3 ]]; then
        await test ! -e b/objects/$key
    else
        fails 'EOF on b/' cmp second b/objects/$key
    fi
    # The server may still be writing the rest of the broken upload.
    repeated() { $via "$key" -T 21/sub/large && cmp 21/sub/large "b/objects/$key"; }
    await repeated

    # After the grace, nothing changes it.
    admin close objects/$key
    fails 'curl: (' $via $key -T second
    fails 'returned error' $via $key -T report.pdf
    fails 'curl: (' $via $key -T second --limit-rate 200k --max-time 3
    fails 'returned error' $via $key -X DELETE
    cmp 21/sub/large b/objects/$key
    $via $key | cmp 21/sub/large -
done

check() { recipe 'check --download'; }
echo more >>b/objects/scans/21/sub/large
fails differ check
cp b/objects/scans/21/sub/large 21/sub
check
recipe 'bftfs-seal /mnt/gateway' | grep ' 3 files'
check 2>&1 | grep ' 3 matching files'
refused tee -a b/objects/scans/21/sub/large
fails 'returned error' s3 scans/21/sub/large -X DELETE

# The replicas refuse the end of an upload, after rclone's last write has returned.
# Removed files free their room late, so an upload may fit after all. It must then be whole.
noise 200K >full
tries=0
overflows() {
    local used key=scans/full-$((++tries))
    used=$(admin capacity | awk '$1 == "bytes" { print $2 }')
    admin capacity --bytes $((used + 190 * 1024)) || exit
    $1 $key -T full || return 0
    cmp full b/objects/$key || exit
    return 1
}
for via in s3 dav; do await overflows $via; done
admin capacity --bytes 1G

# The mount dies right after the last acknowledgement.
point=$(grep -lx "$TOP/gateway" cluster/mounts/*/point)
read -r mount _ <"${point%/*}/pid" || true
noise 1M >last
s3 scans/last-s3 -T last &
dav scans/last-dav -T last
wait $!
kill -KILL "$mount"
for via in s3 dav; do cmp last b/objects/scans/last-$via; done

# Without the mount, nothing is acknowledged, and nothing goes to the local disk.
umount --lazy gateway
fails 'returned error' s3 late -X PUT
fails 'returned error' dav late -T report.pdf
[[ -z $(ls -A gateway) ]]
for via in s3 dav; do cmp b/objects/scans/{parts,$via}; done
