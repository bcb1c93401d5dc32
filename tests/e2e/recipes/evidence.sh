# shellcheck shell=bash
store() { recipe '--delete'; }
remove() { recipe 'rm -rf 17'; }
seal() { bftfs-seal --source 17 a/cases/17; }
audit() { recipe '17.receipt'; }
keeps_source() { fails "$1" remove && [[ -s 17/sub/receipt ]]; }

recipe 'retain cases'
mkdir -p 17/sub b/elsewhere
echo 'paid 100' >17/sub/receipt
touch 17/empty $'17/Icon\r' $'17/line\nfeed'
chown -R 1000:1000 17
chmod 555 17/sub
fails_unmounted --delete
fails_unmounted '--no-g --inplace'

# bob takes names first: for a link, and for other contents with the same size and time.
ln -s ../elsewhere b/cases/17
refused store
[[ -z $(ls b/elsewhere) ]]
rm b/cases/17
mkdir -p b/cases/17/sub
chown -R --reference=b/cases b/cases/17
echo 'paid 999' >b/cases/17/sub/receipt
touch -r 17/sub/receipt b/cases/17/sub/receipt
refused store
admin hold cases/17/sub/receipt 2>said
[[ $(<said) != *grace* ]]
admin release cases/17/sub/receipt
admin erase cases/17/sub/receipt

noise 2M >17/image
chmod 444 17/image
for signal in TERM KILL; do
    start with rsync --bwlimit=20 store
    await compgen -G 'b/cases/17/.image.*'
    interrupt $signal
    [[ ! -e b/cases/17/image ]]
done
through_outage store
diff -r 17 b/cases/17

# bob can change no file. Nor can alice, once the seal has ended her grace.
cannot_change() {
    for file in 17/{sub/receipt,image,empty}; do
        refused tee -a "$1/cases/$file"
        refused rm -f "$1/cases/$file"
    done
}
cannot_change b
seal
# With a map she is an ordinary user, whom the modes stop first.
[[ $FIRST_ID ]] || cannot_change a
chmod u+w a/cases/17/image
refused rm -f a/cases/17/image
refused tee -a a/cases/17/image

# The source stays while the cluster lacks a file or a byte of it.
echo late >17/late
keeps_source '17/late": it is missing'
store
echo LATE >17/late
keeps_source 'late": its bytes differ'
store
seal
echo late >17/late
refused store
echo LATE >17/late

# bob makes an identical file first, and then an empty one with mode 0. Only root seals them.
echo twin | tee 17/twin >b/cases/17/twin
touch 17/void
python3 -c 'import os; os.open("b/cases/17/void", os.O_CREAT | os.O_WRONLY, 0)'
if [[ $FIRST_ID ]]; then
    chmod 444 b/cases/17/void
    keeps_source 'only its owner'
    rm b/cases/17/{twin,void}
    store
fi
seal
for name in twin void; do
    refused rm -f b/cases/17/$name
    refused tee -a b/cases/17/$name
done
cp -a 17 original
remove
[[ ! -e 17 ]]
diff -r original b/cases/17

# More arrives for the sealed case.
mkdir -p 17/next
echo next >17/next/file
for_path 17/next --delete
for_path 17/next 'rm -rf 17'
[[ ! -e 17/next && $(<b/cases/17/next/file) == next ]]

# More arrives once it is held, and its first upload is interrupted.
admin hold cases/17 2>said
grep 'no grace' said
mkdir -p 17/more
noise 2M >17/more/image
start with rsync --bwlimit=100 for_path 17/more '--no-g --inplace'
await test -s b/cases/17/more/image
interrupt KILL
refused for_path 17/more '--no-g --inplace'
fails differ for_path 17/more 'rm -rf 17'
mv 17/more 17/again
for_path 17/again '--no-g --inplace'
for_path 17/again 'rm -rf 17'
[[ ! -e 17/again && $(stat -c %s b/cases/17/again/image) == 2097152 ]]

# The cluster has a file with the name of the source, and the source has that file too.
mkdir 21
echo cover | tee 21/21 >a/cases/21
echo proof >21/proof
sync a/cases/21
fails 'type differs' for_path 21 'rm -rf 17'

# bob plants links to copies that are not retained.
mkdir -p 22 23/sub b/elsewhere/sub b/cases/23
ln -s ../elsewhere/sub b/cases/22
ln -s ../../elsewhere/sub b/cases/23/sub
for mount in a b; do
    for case in 22 23; do
        edit="s,( |cases/)17\b,\1$case,g; s,/a/,/$mount/,g"
        fails '' bash -c "$(printed 'rm -rf 17' | sed -E "$edit")"
        [[ -d $case ]]
    done
done

# The source is a link to another disk.
ln -s original 20
for_path 20 --delete
for_path 20 'rm -rf 17'
[[ ! -L b/cases/20 ]]
diff -r original b/cases/20

id=$(sed -n 's/^id = "\(.*\)"/\1/p' cluster/cluster.toml)
export id
admin snapshot take closed
for name in north east; do
    ssh-keygen -q -t ed25519 -N '' -f $name
    echo "$name $(<$name.pub)" >>signers
    admin receipt closed cases/17 --out $name.receipt --sign $name --signer $name
done
mv east.receipt 17.receipt
cp north.receipt/north.sig 17.receipt
audit
echo planted >b/cases/17/added
fails "extra './added'" audit
