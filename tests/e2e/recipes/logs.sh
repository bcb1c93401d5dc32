# shellcheck shell=bash
# shellcheck disable=SC2154 # common.sh sets job
# shellcheck source=/dev/null
. "$SCRIPTS/rsyslog.sh"

has_closed() { [[ -z $(find "/proc/$job/fd" -lname "*/$1" 2>/dev/null) ]]; }
log_of() { echo "b/logs/$(date -d "${2:-0} days" +%F)/$1.log"; }
# ship DAYS: writes the shipper's settings, as cron does so many days from now.
ship() {
    printed 'imfile' | sed "s/n days/& $1 days/; s,/etc/rsyslog.d/,,; s/systemctl/: &/" | sh
    echo "if \$syslogtag == 'shipped' then $TOP/shipped" >>days.conf
}

recipe 'retain logs'
recipe 'retain logs'
printed 'dynaFile' >rules
log=$(log_of one)
serve one
send 1 20
has 1 20 "$log"
# All later logs begin below a hold.
admin hold logs 2>said
[[ $(<said) != *grace* ]]

refused python3 -c 'open("a/logs/both", "a+")'
refused truncate -s 0 "$log"
refused truncate -s 1T "$log"
refused rm "$log"
for how in create copytruncate; do
    printf '%s {\nrotate 3\n%s\n}\n' "$TOP/$log" $how >rotation
    refused logrotate --force --state=state rotation
done

trickle() {
    for line in {21..40}; do
        send "$line" "$line"
        sleep $((OUTAGE_SECS / 20))
    done
}
through_outage trickle
has 1 40 "$log"
interrupt KILL

# The second run ships the log, too.
ship 0
cat days.conf >>rules
serve one
has 1 40 shipped
send 41 60
has 1 60 "$log"
has 1 60 shipped

# The steps of auditd's rotation freeze the log. Lines come before and after rsyslog reopens it.
chmod 400 "$log"
refused mv "$log" "$log.old"
chmod 600 "$log"
refused tee -a "$log"
send 61 70
await grep -q 'not permitted' one.errors
kill -HUP "$job"
send 71 80
has 1 80 audit-copy.log
has 1 60 "$log"
interrupt KILL

# bob has taken the name for a link to a file that he could empty.
printed 'dynaFile' >rules
touch b/elsewhere
ln -s ../elsewhere "$(log_of two)"
serve two
send 81 90
await grep -qs 'symbolic links' two.errors
has 1 90 audit-copy.log
[[ ! -s b/elsewhere ]]
interrupt KILL

recipe 'set bob'
fails 'Read-only' ln -s ../elsewhere "$(log_of three)"
serve three
send 1 10
has 1 10 "$(log_of three)"
fails 'Read-only' chmod a-w "$(log_of three)"
send 11 20
has 1 20 "$(log_of three)"
interrupt KILL

recipe 'async_append /mnt/fast'
for line in {1..50}; do echo "line $line"; done >>fast/logs/fast
has 1 50 b/logs/fast

# A shipper beside old days: a thousand in the long tests.
rm shipped imfile-state*
python3 - $((FIRST_ID || OUTAGE_SECS ? 1000 : 30)) <<'END'
import concurrent.futures, datetime, pathlib, sys
def make(age):
    day = pathlib.Path(f"a/logs/{datetime.date.today() - datetime.timedelta(20 + age)}")
    day.mkdir()
    (day / "old.log").write_text("old\n")
list(concurrent.futures.ThreadPoolExecutor(16).map(make, range(int(sys.argv[1]))))
END
# write DAY: appends the next line to a log of that day.
line=0
write() {
    local log
    log=a/$(log_of ship "$1" | cut -d/ -f2-)
    mkdir -p "${log%/*}" && echo "ship $((++line))" >>"$log"
}
has_shipped() { cmp -s <(seq $line) <(awk '$(NF-1) == "ship" { print $NF }' shipped | sort -n); }
# run_shipper DAYS: it delivers all that was written, once.
run_shipper() {
    ship "$1"
    cp days.conf rules
    serve shipper
    await has_shipped
}
write 0
run_shipper 0
for day in 1 0 -1; do
    write $day
    await has_shipped
done
# It is down for a day, and then for nine.
for days in '1 2' '2 11'; do
    interrupt TERM
    for day in $(seq "${days% *}" "${days#* }"); do write "$day"; done
    run_shipper "${days#* }"
done
open=$(find "/proc/$job/fd" -lname '*/logs/*.log' -printf '%l\n' | sort -u)
[[ $(wc -l <<<"$open") -le 11 && $open == *ship.log* && $open != *old.log* ]]
[[ $(<shipped) != *" old"* ]]
interrupt TERM

# Midnight comes while lines are sent.
printed 'dynaFile' >rules
ahead=$(($(date -ud "$(date +%F) 23:59:57" +%s) - $(date +%s)))
TZ=LATE$( ((ahead < 0)) || echo -)$(date -ud "@${ahead#-}" +%T) serve night
sent=0
tick() { ((++sent)) && send $sent $sent && [[ -s $(log_of night 1) ]]; }
await tick
both() { cat "$(log_of night)" "$(log_of night 1)" >both 2>/dev/null; grep -q " $sent\$" both; }
await both
has 1 $sent both
interrupt KILL

mkdir a/app
echo "if \$programname == 'audit' then action(type=\"omfile\" file=\"$TOP/a/app/app.log\")" >rules
printed 'postrotate' >rotation
serve four
for first in 1 11; do
    send $first $((first + 9))
    has $first $((first + 9)) b/app/app.log
    logrotate --force --state=state rotation
    await has_closed app.log.1
done
zcat -f b/app/app.log.{2.gz,1} >rotated
has 1 20 rotated
