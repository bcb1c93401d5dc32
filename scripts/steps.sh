# What scripts/test and scripts/check share: steps with a time limit, their summary, and the checks
# that need nothing compiled.
# shellcheck shell=bash
# shellcheck source=scripts/lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"
cd "$root" || exit

child='' background='' listing=no
# The names of the steps to run. If empty, all run.
chosen=()
# The options of cargo that choose what `tests` builds.
selection=(--workspace)
# Results are kept in files, because steps also run in the background.
notes=$(mktemp -d)
touch "$notes"/{results,failed,missing,reasons}
# A directory in /dev/shm, if the tests have one.
in_memory=''

# Ends the running steps with all their processes.
end_steps() {
    local process
    for process in $child $background; do
        kill -TERM "$process" 2>/dev/null || true
        wait "$process" 2>/dev/null || true
    done
}

# A killed test leaves its mounts. If it served one itself, rm(1) could wait for it for ever.
free_memory() {
    local point
    [[ -n $in_memory ]] || return 0
    for point in $(findmnt -n --raw --output TARGET | grep "^$in_memory/" | tac); do
        umount --internal-only --no-canonicalize --force --lazy "$point" ||
            fusermount3 -uz "$point" || true
    done
    rm -rf --one-file-system "$in_memory"
}
trap 'end_steps; rm -rf "$notes"; free_memory' EXIT
# A second Ctrl-C must not interrupt the cleanup.
trap 'trap "" INT TERM HUP; echo "${0##*/}: interrupted" >&2; exit 130' INT TERM HUP

# refuse MESSAGE: ends the script because of its arguments.
refuse() {
    echo "scripts/${0##*/}: $1" >&2
    exit 2
}

# names_of FUNCTION...: prints the names of the steps in these functions, and runs none.
names_of() {
    local group listing=yes
    for group; do "$group"; done
}

# is_chosen NAME...: whether any of these steps is to run.
is_chosen() {
    local name other
    for name; do
        for other in "${chosen[@]:-$name}"; do
            [[ $name != "$other" ]] || return 0
        done
    done
    return 1
}

# is_due NAME: whether this step runs now.
is_due() {
    [[ $listing == no ]] || echo "$1"
    [[ $listing == no ]] && is_chosen "$1"
}

# count_cpu FILE COMMAND...: runs a command, and writes its seconds of CPU time to FILE. They
# include the descendants for which somebody has waited.
count_cpu() {
    local status=0 fields
    # The command gets these signals too, and may have to clean up.
    trap : INT TERM HUP
    "${@:2}" || status=$?
    read -ra fields <"/proc/$$/stat"
    echo $(((fields[15] + fields[16]) / $(getconf CLK_TCK))) >"$1"
    return "$status"
}
export -f count_cpu

# run_step NAME MINUTES COMMAND...: runs a command with a time limit. Exit status 77 means that this
# machine cannot run it, as in Automake.
run_step() {
    local name=$1 minutes=$2 status=0 start=$SECONDS said=$notes/$1.log
    shift 2
    printf '\n=== %s: %s\n' "$name" "$*"
    # timeout(1) creates a process group, so that a step that hangs is killed with its descendants.
    timeout --kill-after=30 "${minutes}m" bash -c 'count_cpu "$@"' - "$notes/$name.cpu" "$@" \
        </dev/null > >(tee "$said") 2>&1 &
    child=$!
    wait "$child" || status=$?
    child=
    local took=$((SECONDS - start))
    if [[ $status != 0 ]]; then
        sleep 0.5 # tee(1) may still write
        grep -A2 'panicked at' "$said" | cut -c1-300 | tail -n 40 >>"$notes/reasons" || true
    fi
    case $status in
        0) ended "$name" passed "$took" ;;
        77) skipped "$name" "see its output above" ;;
        124 | 137) broken "$name" "not finished after $minutes minutes" "$took" ;;
        *) broken "$name" "status $status" "$took" ;;
    esac
}

# step NAME MINUTES COMMAND...: the same if the step is chosen.
step() {
    if is_due "$1"; then run_step "$@"; fi
}

# prepare NAME MINUTES COMMAND...: builds what other steps need, and ends the script if that fails.
prepare() {
    run_step "$@"
    ! grep -qx "$1" "$notes/failed" || summarise
}

# ended NAME RESULT [SECONDS]: records a step for the summary.
ended() {
    local cpu=0
    [[ ! -s $notes/$1.cpu ]] || cpu=$(<"$notes/$1.cpu")
    echo "=== $1: $2${3:+ in $3 s, with $cpu s of CPU}"
    printf '%5s s %5s s CPU  %-18s %s\n' "${3:-0}" "$cpu" "$1" "$2" >>"$notes/results"
}

# broken NAME REASON [SECONDS]: records a step that failed.
broken() {
    echo "$1" >>"$notes/failed"
    ended "$1" "FAILED ($2)" "${3:-}"
}

has_failed() {
    [[ -s $notes/failed ]]
}

# skipped NAME REASON: records a step that this machine cannot run. Continuous integration has to
# run them all.
skipped() {
    if [[ ${CI:-} == true ]]; then
        broken "$1" "cannot run, and CI=true: $2"
    else
        echo "$1" >>"$notes/missing"
        ended "$1" "NOT RUN ($2)"
    fi
}

# step_with PROGRAM NAME MINUTES COMMAND...: a step that needs a program.
step_with() {
    is_due "$2" || return 0
    if command -v "$1" >/dev/null; then step "${@:2}"; else skipped "$2" "$1 is not installed"; fi
}

# tests NAME MINUTES FILTERSET [OPTION OF NEXTEST...]: runs these tests, side by side.
tests() {
    is_due "$1" || return 0
    if command -v cargo-nextest >/dev/null; then
        step "$1" "$2" cargo nextest run "${selection[@]}" "${test_build[@]}" --filterset "${@:3}"
    else
        broken "$1" "cargo-nextest is missing: cargo install --locked cargo-nextest"
    fi
}

# mounted FUNCTION: runs steps that need FUSE.
mounted() {
    local name
    if [[ -c /dev/fuse ]] && command -v fusermount3 >/dev/null; then
        "$1"
        return
    fi
    for name in $(names_of "$1"); do
        is_chosen "$name" || continue
        if [[ ${BFTFS_SKIP_FUSE:-} == 1 ]]; then
            skipped "$name" "this machine has no FUSE, and BFTFS_SKIP_FUSE=1 is set"
        else
            broken "$name" "no /dev/fuse or fusermount3: install fuse3, or set BFTFS_SKIP_FUSE=1"
        fi
    done
}

# beside FUNCTION...: runs these in turn, in the background, until `rejoin`.
beside() {
    local group
    : >"$notes/beside"
    (
        trap 'end_steps; exit 130' TERM HUP
        for group; do "$group"; done
    ) >>"$notes/beside" 2>&1 &
    background=$!
}

# Gives the steps that follow in this shell the lowest priority.
give_way() {
    local shell=$BASHPID
    renice --priority 19 --pid "$shell" >/dev/null || true
}

# Shows what the background has printed, and waits for its end.
rejoin() {
    [[ -n $background ]] || return 0
    tail --lines=+1 --follow --sleep-interval=0.1 --pid="$background" "$notes/beside" &
    child=$!
    wait "$background" || broken background "status $?"
    wait "$child"
    child='' background=''
}

# The core must not use I/O, clocks or randomness. A no_std crate cannot even name them.
no_std() {
    local source status=0
    for source in bftfs-proto/{,state/,fs/,file-client/}src bftfs-node/host/src; do
        if ! grep -qx '#!\[no_std\]' "$source/lib.rs"; then
            echo "$source/lib.rs lacks #![no_std]"
            status=1
        fi
        # Only tests may use std.
        if ! find "$source" -name '*.rs' -exec awk '
            /extern crate std/ && previous !~ /cfg\(test\)/ { print FILENAME ": " $0; bad = 1 }
            { previous = $0 }
            END { exit bad }' {} +; then
            status=1
        fi
    done
    # The store needs std, but only its module `system` may touch the machine.
    if grep -rnE --exclude-dir=system --exclude-dir=tests --exclude=tests.rs \
        '\b((fs|thread|process|rustix|fjall|system)::|Instant|SystemTime)|\.(try_)?exists\(\)' \
        bftfs-node/store/src; then
        status=1
    fi
    return "$status"
}

shell_scripts() {
    local scripts
    mapfile -t scripts < <(grep -lE '^#(!.*\b(ba)?sh\b| shellcheck shell=bash)' \
        .ci/* scripts/* scripts/debian/* bench/suites/workloads/* \
        tests/e2e/{checker.sh,recipes/*,{testbed,years}/*.sh} 2>/dev/null)
    shellcheck --external-sources "${scripts[@]}"
}
export -f no_std shell_scripts

# The checks of the text, which take seconds.
check_text() {
    step format 2 cargo fmt --all --check
    step no-std 1 bash -c no_std
    step_with shellcheck shell-scripts 2 bash -c shell_scripts
    step tidy 5 cargo test --quiet --locked --package bftfs-tidy
}

lints() {
    step lints 40 cargo clippy --workspace --all-targets "${test_build[@]}" -- -D warnings
}

# Prints the result and the time of every step, and ends the script.
summarise() {
    local results failed missing
    mapfile -t results <"$notes/results"
    mapfile -t failed <"$notes/failed"
    mapfile -t missing <"$notes/missing"
    printf '\nscripts/%s: %d passed, %d failed, %d not run, in %d s\n' "${0##*/}" \
        $((${#results[@]} - ${#failed[@]} - ${#missing[@]})) ${#failed[@]} ${#missing[@]} "$SECONDS"
    printf '%s\n' "${results[@]}"
    awk '{ sum += $3 } END { printf "%13d s CPU  in all\n", sum }' "$notes/results"
    [[ ${#missing[@]} == 0 ]] || printf '  not run: %s\n' "${missing[@]}"
    has_failed || exit 0
    # Again at the end, because whoever reads a long log begins there.
    cat "$notes/reasons"
    [[ -z ${BFTFS_SEED:-} ]] || echo "  to repeat it, set BFTFS_SEED=$BFTFS_SEED"
    printf '  failed: %s\n' "${failed[@]}"
    exit 1
}
