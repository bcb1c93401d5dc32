# shellcheck shell=bash
store() { recipe '>17.manifest'; }
audit() { recipe '-k 17.manifest'; }

recipe 'retain cases'
mkdir -p 17/sub b/elsewhere
echo 'paid 100' >17/sub/receipt
touch 17/empty

# bob takes names first: for a link, and for other contents with the same size and time.
ln -s ../elsewhere b/cases/17
refused store
[[ -z $(ls b/elsewhere) ]]
rm b/cases/17 a/cases/17.manifest
mkdir -p b/cases/17/sub
echo 'paid 999' >b/cases/17/sub/receipt
touch -r 17/sub/receipt b/cases/17/sub/receipt
refused store
fails 'Audit failed' audit
admin erase cases/17/sub/receipt

noise 2M >17/image
chmod 444 17/image
for signal in TERM KILL; do
    start with rsync --bwlimit=20 store
    await compgen -G 'b/cases/17/.image.*'
    interrupt $signal
    [[ ! -e b/cases/17/image ]]
    fails 'Audit failed' audit
done
through_outage store
audit
diff -r 17 b/cases/17

# bob can add a file, but not its hash. Nor can alice, once a hold has ended her grace.
cannot_change() {
    for file in 17.manifest 17/{sub/receipt,image,empty}; do
        refused tee -a "$1/cases/$file"
        refused rm -f "$1/cases/$file"
    done
}
cannot_change b
recipe 'admin hold'
store
cannot_change a
chmod u+w b/cases/17.manifest
refused tee -a b/cases/17.manifest
echo planted >b/cases/17/added
fails 'Audit failed' audit
refused store
