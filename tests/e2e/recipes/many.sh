# shellcheck shell=bash
copy() { recipe 'shuf -z'; }

recipe 'retain cases'
for name in plain 'a b' $'new\nline' $'\xff\x01' -rf '#c' ';d' 'e:f' '*' "'\"\\" "\$(g)"; do
    mkdir -p "18/$name/empty"
    echo "$name" >"18/$name/$name"
done
# More than one process takes.
for name in image image{1..8}; do noise 400K >"18/$name"; done
ln -s nowhere 18/link
chmod 550 18/plain
find 18 -type f -exec chmod a-w {} +
find 18 -exec touch -h -d 2020-01-01 {} +

fails_unmounted 'shuf -z'
are_two_under_way() { (($(find b/cases -name 'image*' -size -400k | wc -l) > 1)); }
start with rsync --bwlimit=10 copy
await are_two_under_way
interrupt KILL
through_outage copy
[[ -z $(find b/cases/18 -newermt 2020-01-02) ]]
same 18 a/cases/18
for_path 18 --delete
same 18 a/cases/18
refused tee -a b/cases/18/image

cp -a 18 kept
for_path 18 'rm -rf 17'
mv -T kept 18

admin hold cases/18
mkdir 18/held
noise 400K >18/held/image
copy
diff -r --no-dereference 18 b/cases/18

# bob takes the name of a file, and then that of a directory.
mkdir b/elsewhere
echo true >18/late
ln -s ../../elsewhere/late b/cases/18/late
refused copy
rm 18/late
mkdir 18/more
echo true >18/more/file
ln -s ../../elsewhere b/cases/18/more
fails mkdir copy
[[ -z $(ls b/elsewhere) ]]
