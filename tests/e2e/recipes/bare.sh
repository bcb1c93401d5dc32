# shellcheck shell=bash
# shellcheck disable=SC2154 # common.sh sets job
# shellcheck source=/dev/null
. "$SCRIPTS/rsyslog.sh"

# unlock: lets the mount point be removed, whether or not a mount hides it.
unlock() { unshare --mount sh -c 'umount --lazy --internal-only a 2>/dev/null; chattr -i a'; }
trap 'unlock; [[ ! $job ]] || kill -KILL -- "-$job" 2>/dev/null || true' EXIT

recipe 'retain logs'
dev unmount a
dev unmount b

# prepare DIRECTORY: does what the service does before it mounts there.
prepare() {
    sed -z 's/\\\n//g; s/\$\$/$/g' "$SCRIPTS/../../../scripts/units/bftfs-mount@.service" |
        sed -n "s,%f,$TOP/$1,; s/^ExecStartPre=-\?//p" | sh -e
}
prepare a
refused mkdir a/logs
unlock
# A directory that is no mount point stays writable.
touch a/other
prepare a
rm a/other

# rsyslog starts before the mount.
recipe 'chattr +i'
printed 'dynaFile' >rules
serve early
send 1 1
await grep -qs 'not permitted' early.errors
recipe '-o nosymfollow /mnt/a'
send 2 10
has 2 10 "b/logs/$(date +%F)/early.log"
has 1 10 audit-copy.log
interrupt KILL
