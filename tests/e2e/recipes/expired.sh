# shellcheck shell=bash
# No file can get old here, so most runs have no minimum age. The file service's tests have one.
remove_all() { bash -c "$(printed 'admin expired' | sed 's/than 7y/than 0/')"; }
names() { find a/cases -printf '%P\n' | LC_ALL=C sort | xargs; }

recipe 'retain cases'
mkdir -p a/cases/{held,open,confined/bob,old/many} a/elsewhere
for name in 'a b' $'new\nline' $'\xff\x01' -rf '*' "'\"\\"; do
    mkdir -p "a/cases/$name/empty"
    echo text >"a/cases/$name/$name"
done
touch a/cases/{held/file,open/closed,old/one} a/elsewhere/file
ln a/cases/held/file a/cases/twin
ln a/cases/old/one a/cases/old/two
ln -s ../elsewhere a/cases/link
touch -d 1990-01-01 a/cases/old/one
chmod 555 a/cases/old
admin close cases
admin hold cases/held
touch b/cases/open/fresh
ln -s old a/cases/shortcut
fails 'symbolic link' admin expired cases/shortcut --older-than 0
rm a/cases/shortcut
all=$(find b/cases | wc -l)

# Neither the minimum age nor the period can be left out.
remove_all
admin retain cases --for 0
recipe 'admin expired'
[[ $(find b/cases | wc -l) == "$all" ]]

admin expired cases/old --older-than 0 | sort | cmp - <(printf '/cases/old/%s\n' many one two)
admin expired cases --older-than 0 --json >said
grep -F '"path":"/cases/new\\x0aline/empty"' said
fails 'only one' admin --json expired cases --older-than 0 --null

# Each write is one whole path, so that no interruption leaves a part of one in a pipe.
python3 -c 'import socket, subprocess
ours, its = socket.socketpair(type=socket.SOCK_SEQPACKET)
with its: subprocess.Popen(["bash", "-c", "admin expired cases --older-than 0 --null"], stdout=its)
writes = list(iter(lambda: ours.recv(1 << 16), b""))
assert b"cases/new\nline/empty\0" in writes, writes
assert all(write.index(0) == len(write) - 1 for write in writes), writes'

# Nothing is removed from a local disk, or through a mount that follows links.
# The recipe fails if its search does.
mkdir -p local/a/cases/old/many
# A trace would have the text of the recipe's error.
(set +x; TOP=$TOP/local fails 'not mounted' remove_all)
on_b=$(printed 'admin expired' | sed 's/than 7y/than 0/; s,/a\b,/b,')
(set +x; fails 'not mounted' bash -c "$on_b")
(
    # shellcheck disable=SC2317 # The recipe calls it.
    admin() { return 1; }
    fails '' remove_all
)
[[ -d local/a/cases/old/many && $(find b/cases | wc -l) == "$all" ]]

admin set bob --subtree /cases/confined/bob
[[ -z $(set +x; remove_all 2>&1 || echo failed) && -e a/elsewhere/file ]]
[[ $(names) == 'confined confined/bob held held/file open open/fresh twin' ]]

admin release cases/held
admin close cases/open
remove_all
[[ $(names) == 'confined confined/bob' ]]

# A path that is too long for xargs keeps no later name from being removed.
python3 -c 'import os
os.chdir("a/cases")
for name in ["deep"] + 520 * [255 * "d"]: os.mkdir(name); os.chdir(name)'
touch a/cases/later
admin close cases
(set +x; remove_all 2>said) || { cut -c-80 said; false; }
[[ ! -e a/cases/later && $(grep -c 'more than 4095 bytes' said) == 1 ]]
