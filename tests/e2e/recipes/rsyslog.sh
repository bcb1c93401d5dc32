# shellcheck shell=bash
# What the tests with rsyslog share.

# It is noon for rsyslog, so that the day does not end during the test.
TZ=NOON$(($(date -u +%-H) - 12))
export TZ

# serve HOST: starts an rsyslogd with the settings in the file `rules`.
serve() {
    cat - rules >rsyslog.conf <<END
\$FileOwner root
\$FileGroup adm
global(workDirectory="$TOP" localHostname="$1" processInternalMessages="on")
module(load="imuxsock" SysSock.Use="off")
input(type="imuxsock" Socket="$TOP/socket" RateLimit.Interval="0")
if \$programname startswith "rsyslogd" then action(type="omfile" file="$TOP/$1.errors")
END
    rm -f socket rsyslogd.pid
    start rsyslogd -n -f "$TOP/rsyslog.conf" -i "$TOP/rsyslogd.pid"
    await test -S socket -a -s rsyslogd.pid
}
send() { seq "$1" "$2" | logger --socket=socket --socket-errors=on --tag=audit; }
# has FIRST LAST FILE: it gets these lines, each once and in order.
has() {
    await grep -qs " $2\$" "$3"
    diff <(seq "$1" "$2") <(awk '{ print $NF }' "$3")
}
