# shellcheck shell=bash
# Prelude of every workload. A workload defines a function `work`, which runs in an empty directory.
# Its standard output, and the files that it leaves in the directory `keep`, must be the same on a
# local disk and on a mount. If it defines `prepare`, that runs once in $IN beforehand. $OTHER is
# the working directory as seen through another mount; $FULL is set for the full amount of work.
set -euo pipefail
umask 022

# size LITTLE ALL: the amount of work of a short and of a full run.
size() { if [[ -n $FULL ]]; then echo "$2"; else echo "$1"; fi; }

# old FILE...: sets a fixed time in the past. Only such times are compared.
old() { find "$@" -exec touch --no-dereference --date=2001-02-03T04:05:06.123456789 {} +; }

prepare() { :; }
