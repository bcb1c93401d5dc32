# shellcheck shell=bash
store() { recipe 'copy 20 secret:20'; }
# A trace would have the texts of the recipe's errors.
check() { (set +x; recipe 'lsf -R'); }
fetch() { recipe 'secret:20 fetched'; }
audit() { recipe 'secret:20 audited'; }

recipe 'retain secrets'
recipe 'rclone obscure'
fails 'existing file' recipe 'rclone obscure'
[[ $(stat -c %a crypt.conf) == 600 ]]

mkdir -p 20/confidential-directory
echo confidential-text >20/confidential-directory/confidential-name
seq -f confidential-%g 100000 >20/large
touch "20/$(printf %0143d 0)"
echo composed >20/$'caf\xc3\xa9'
echo decomposed >20/$'cafe\xcc\x81'
fails_unmounted 'copy 20 secret:20'
RCLONE_BWLIMIT=100k start store
is_under_way() { [[ -n $(find b/secrets -type f -size +60k 2>/dev/null) ]]; }
await is_under_way
interrupt KILL
through_outage store
store
fetch
diff -r 20 fetched
refused rm -r b/secrets/*

# bob adds a file beside those of alice. With --one-way, her comparison still passes.
echo confidential-addition >added
rclone --config crypt.conf --crypt-remote b/secrets copy added secret:20
sync b
store
mv added 20

# The search finds what is not encrypted. That is written last, so each replica has the rest too.
echo public-text >a/secrets/public-name
sync a
has() { grep -rqsF -- "$1" "cluster/replica-$2/data"; }
for replica in 0 1 2 3; do
    await has public-name $replica
    await has public-text $replica
    if has confidential- $replica; then exit 1; fi
done

recipe 'snapshot take filed'
for signer in east north; do
    mkdir $signer
    ssh-keygen -q -t ed25519 -N '' -f $signer/receipt.key
    echo "$signer $(<$signer/receipt.key.pub)" >>signers
    env -C $signer bash -c "$(printed 'receipt filed' | sed s/east/$signer/)"
done
cp -a east/receipt .
cp north/receipt/*.sig receipt
if grep -rq confidential- receipt encrypted; then exit 1; fi
id=$(grep -m1 '^id' cluster/cluster.toml | cut -d'"' -f2)
export id
audit
diff -r 20 audited
rm -r audited fetched
truncate -s -1 "$(find encrypted -type f -size +1M)"
fails REFUSED audit
[[ ! -e audited ]]

touch "20/$(printf %0144d 0)"
fails 'too long' store
rm "20/$(printf %0144d 0)"

# The check seals each file, also one that bob has made first.
check
echo twin | tee 20/$'line\nfeed' >20/confidential-directory/twin
fails '2 differences' check
rclone --config crypt.conf --crypt-remote b/secrets --no-unicode-normalization copy 20 secret:20
store
check
[[ $(find b/secrets/*/ -type f -exec getfattr -n system.bftfs.retention {} +) != *grace=* ]]
refused tee -a "$(find b/secrets -type f -size +1M)"

# Another source of that name now replaces nothing. Other directories keep their grace.
echo other >20/large
fails differ check
RCLONE_RETRIES=1 refused store
rclone --config crypt.conf --crypt-remote a/secrets copy 20/large secret:21

# Another password opens nothing.
rm crypt.conf
recipe 'rclone obscure'
fails 'not found' fetch
