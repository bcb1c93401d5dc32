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

remove() { recipe 'rm -rf 19'; }
echo late >19/late
fails 'Only in 19/: late' remove
mv secret.key elsewhere.key
rm 19/late
fails secret.key remove
mv elsewhere.key secret.key
remove
[[ ! -e 19 && -z $(compgen -G 'tmp.*') ]]
# From here on, the source is a link.
ln -s restored/19 19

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

rm -f a/uploads/19.tar.age.part
admin hold uploads 2>said
grep 'no grace' said
bash -c "$(printed 'age -R' | sed 's,to=[^ ]*,to=19.tar.age,')"
bash -c "$(printed '--no-g --inplace' | sed 's, 17/ , 19.tar.age ,; s,/cases/,/uploads/,')"
[[ $(ls -A b/uploads) == $'19.tar.age\nplain' ]]
remove
