# shellcheck shell=bash
store() { recipe 'age -R'; }
archive=b/uploads/19.tar.age

recipe 'retain uploads'
recipe 'age-keygen'
fails exists recipe 'age-keygen'
# Neither a failure of tar nor an interruption leaves an archive.
fails 'No such file' store
sample 19
echo confidential-text >19/confidential-name
fails_unmounted 'age -R'
TAR_OPTIONS='--checkpoint=50 --checkpoint-action=sleep=600' start store
is_under_way() { [[ -n $(find b/uploads -size +100k 2>/dev/null) ]]; }
await is_under_way
refused tee -a $archive.part
interrupt KILL
[[ ! -e $archive ]]
through_outage store
store
[[ $(ls -A b/uploads) == 19.tar.age ]]

refused tee -a $archive
refused rm -f $archive
mkdir restored
recipe '-C restored'
same 19 restored/19

# A trace would have the texts of the recipe's errors.
remove() { (set +x; recipe 'rm -rf 19'); }

# The search finds what is not encrypted.
echo public-text >a/uploads/plain
sync a
grep -rqs public-text cluster/replica-*/data
if grep -rqs confidential- cluster/replica-*/data; then exit 1; fi

# bob takes either name first.
rm -f a/uploads/19.tar.age
for name in $archive $archive.part; do
    rm -f a/uploads/19.tar.age.part
    echo forged >"$name"
    refused store
    rm "$name"
done

# bob takes the name for a link to a good archive that is not retained.
bash -c "$(printed 'age -R' | sed 's,to=[^ ]*,to=a/free.age,')"
rm -f a/uploads/19.tar.age.part
ln -s ../free.age $archive
fails 'symbolic link' bash -c "$(printed 'rm -rf 19' | sed 's,/a/,/b/,g')"
admin erase uploads/19.tar.age

# An archive that differs is not sealed, so it can be replaced.
store
echo late >19/late
fails 'Only in 19/: late' remove
store
mv secret.key elsewhere.key
fails secret.key remove
mv elsewhere.key secret.key
# No member of the archive takes the place of what the seal compares it with.
echo junk >archive
bash -c "$(printed 'age -R' | sed 's,-c 19/\.,& archive,')"
remove
[[ ! -e 19 && -z $(compgen -G 'tmp.*') ]]
refused rm -f a/uploads/19.tar.age

# From here on, the source is a link.
ln -s restored/19 19
rm -f a/uploads/19.tar.age.part
admin hold uploads 2>said
grep 'no grace' said
bash -c "$(printed 'age -R' | sed 's,to=[^ ]*,to=again.age,')"
bash -c "$(printed '--no-g --inplace' | sed 's, 17/ , again.age ,; s,/cases/,/uploads/,')"
[[ $(ls -A b/uploads) == $'19.tar.age\nagain.age\nplain' ]]
bash -c "$(printed 'rm -rf 19' | sed 's,19.tar.age,again.age,')"
[[ ! -L 19 ]]
