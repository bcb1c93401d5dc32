# shellcheck shell=bash
# The server is our own: its settings, socket and state are in the local directory $own.
own='' server='' follower='' sent=0

configure() {
    cat >"$own/rsyslog.conf" <<END
global(workDirectory="$own")
module(load="imuxsock" SysSock.Use="off")
input(type="imuxsock" Socket="$own/socket" RateLimit.Interval="0")
template(name="plain" type="string" string="%msg:2:\$%\n")
if \$programname == "audit" then
    action(type="omfile" file="$PWD/audit.log" template="plain" sync="on")
END
    cat >"$own/logrotate.conf" <<END
"$PWD/audit.log" {
    rotate 1000
    create
    compress
    delaycompress
    postrotate
        kill -HUP \$(cat "$own/pid")
    endscript
}
END
}

stop() {
    local process
    for process; do
        kill "$process" 2>/dev/null || true
        wait "$process" || true
    done
}

# await WHAT COMMAND...: waits until the command succeeds.
await() {
    local deadline=$((SECONDS + 120))
    until "${@:2}"; do
        ((SECONDS < deadline)) || { echo "waited in vain for $1" >&2; return 1; }
        sleep 0.05
    done
}

records() { seq --format='record %.0f' "$1" "$2"; }
send() { records "$1" "$2" | logger --socket="$own/socket" --socket-errors=on --tag=audit; }
has_last() { grep --quiet --no-messages --line-regexp "record $sent" "$@"; }
has_closed() { [[ -z $(find "/proc/$server/fd" -lname '*/audit.log.1' 2>/dev/null) ]]; }

rotate() {
    logrotate --force --state="$own/state" "$own/logrotate.conf"
    await "rsyslog to close the old log" has_closed
}

work() {
    local rounds lines round sender
    rounds=$(size 3 20) lines=$(size 200 2000)
    own=$(mktemp --directory)
    trap 'stop $follower $server; rm -r "$own"' EXIT
    configure
    touch audit.log "$own/seen"
    rsyslogd -n -f "$own/rsyslog.conf" -i "$own/pid" >&2 &
    server=$!
    await "the socket of rsyslog" test -S "$own/socket" -a -s "$own/pid"
    tail -F --lines=+1 --sleep-interval=0.05 "$OTHER/audit.log" >"$own/seen" &
    follower=$!

    # On any file system, tail misses what reaches a log after it has turned to the next one. So
    # these rotations wait for it.
    for ((round = 0; round < rounds; round++)); do
        send $((sent + 1)) $((sent + lines))
        sent=$((sent + lines))
        await "tail to show record $sent" has_last "$own/seen"
        rotate
    done
    stop "$follower"
    follower=
    records 1 "$sent" | cmp - "$own/seen"
    echo "tail showed $sent records"

    # These happen while records arrive.
    for ((round = 0; round < rounds; round++)); do
        send $((sent + 1)) $((sent + lines)) &
        sender=$!
        sent=$((sent + lines))
        await "a record in the new log" test -s "$OTHER/audit.log"
        rotate
        wait "$sender"
        await "record $sent" has_last "$OTHER/audit.log.1" "$OTHER/audit.log"
    done
    stop "$server"
    server=
    mkdir keep
    {
        for ((round = 2 * rounds; round > 1; round--)); do zcat "$OTHER/audit.log.$round.gz"; done
        cat "$OTHER/audit.log.1" "$OTHER/audit.log"
    } >keep/records
    records 1 "$sent" | cmp - keep/records
    ls "$OTHER"
}
