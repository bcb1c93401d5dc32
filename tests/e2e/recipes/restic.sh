# shellcheck shell=bash
export RESTIC_REPOSITORY=$TOP/repository RESTIC_PASSWORD=test RESTIC_CACHE_DIR=$TOP/cache
back_up() { recipe 'restic backup'; }
# restic asks for its password when the snapshot is mounted, and gets it when the test says so.
start_paused() {
    rm -f asked go
    RESTIC_PASSWORD_COMMAND='sh -c "touch asked; until [ -e go ]; do sleep 1; done; echo test"' \
        start back_up
    await test -e asked
}

restic init
mkdir data
for name in {1..20}; do noise 20K >"data/$name"; done
cp -a data a
chown -R --reference=b/data data
chown 101000 data/2 b/data/2
chmod 600 data/2 b/data/2
start_paused
interrupt KILL

# What bob does after the snapshot does not reach the backup.
start_paused
echo forged >b/data/1
through_outage touch go
wait "${job:?}"
restic restore latest --target restored
same data "restored$TOP/snapshot/data"
[[ $(back_up) =~ Files:\ +0\ new,\ +1\ changed,\ +19\ unmodified ]]
