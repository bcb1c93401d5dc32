# What scripts/test and scripts/check share: steps with a time limit, their summary, and the checks
# that need nothing compiled.
# shellcheck shell=bash
# shellcheck source=scripts/lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"
cd "$root" || exit

child='' installer='' reasons=''
results=() failed=() missing=()
# What the running step printed.
said=$(mktemp)

# Ends the running step with all its processes.
clean_up() {
    local process
    for process in $child $installer; do
        kill -TERM "$process" 2>/dev/null || true
        wait "$process" 2>/dev/null || true
    done
    rm -f "$said" "$said.tools"
}
trap clean_up EXIT
trap 'echo "${0##*/}: interrupted" >&2; exit 130' INT TERM

# step NAME MINUTES COMMAND...: runs a command with a time limit. Exit status 77 means that this
# machine cannot run it, as in Automake.
step() {
    local name=$1 minutes=$2 status=0 start=$SECONDS
    shift 2
    printf '\n=== %s: %s\n' "$name" "$*"
    # timeout(1) creates a process group, so that a step that hangs is killed with its descendants.
    timeout --kill-after=30 "${minutes}m" "$@" </dev/null > >(tee "$said") 2>&1 &
    child=$!
    wait "$child" || status=$?
    child=
    local took=$((SECONDS - start))
    if [[ $status != 0 ]]; then
        sleep 0.5 # tee(1) may still write
        reasons+=$(grep -A2 'panicked at' "$said" | cut -c1-300 | tail -n 40 || true)
    fi
    case $status in
        0) ended "$name" passed "$took" ;;
        77) skipped "$name" "see its output above" ;;
        124 | 137) broken "$name" "not finished after $minutes minutes" "$took" ;;
        *) broken "$name" "status $status" "$took" ;;
    esac
}

# ended NAME RESULT [SECONDS]: records a step for the summary.
ended() {
    echo "=== $1: $2${3:+ in $3 s}"
    results+=("$(printf '%5s s  %-18s %s' "${3:-0}" "$1" "$2")")
}

# broken NAME REASON [SECONDS]: records a step that failed.
broken() {
    failed+=("$1")
    ended "$1" "FAILED ($2)" "${3:-}"
}

# skipped NAME REASON: records a step that this machine cannot run. Continuous integration has to
# run them all.
skipped() {
    if [[ ${CI:-} == true ]]; then
        broken "$1" "cannot run, and CI=true: $2"
    else
        missing+=("$1")
        ended "$1" "NOT RUN ($2)"
    fi
}

# step_with PROGRAM NAME MINUTES COMMAND...: a step that needs a program.
step_with() {
    if command -v "$1" >/dev/null; then step "${@:2}"; else skipped "$2" "$1 is not installed"; fi
}

# tests NAME MINUTES FILTERSET: runs these tests of the workspace, side by side.
tests() {
    if command -v cargo-nextest >/dev/null; then
        step "$1" "$2" cargo nextest run --workspace --features "$test_features" --locked \
            --filterset "$3"
    else
        broken "$1" "cargo-nextest is missing: cargo install --locked cargo-nextest"
    fi
}

# mounted NAME COMMAND...: runs steps that need FUSE.
mounted() {
    if [[ -c /dev/fuse ]] && command -v fusermount3 >/dev/null; then
        "${@:2}"
    elif [[ ${BFTFS_SKIP_FUSE:-} == 1 ]]; then
        skipped "$1" "this machine has no FUSE, and BFTFS_SKIP_FUSE=1 is set"
    else
        broken "$1" "no /dev/fuse or fusermount3: install fuse3, or set BFTFS_SKIP_FUSE=1"
    fi
}

# The core must not use I/O, clocks or randomness. A no_std crate cannot even name them.
no_std() {
    local source status=0
    for source in bftfs-proto/src bftfs-proto/state/src bftfs-proto/fs/src; do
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
    return "$status"
}

shell_scripts() {
    local scripts
    mapfile -t scripts < <(grep -lE '^#(!.*\b(ba)?sh\b| shellcheck shell=bash)' \
        .ci/* scripts/* scripts/debian/* scripts/suites/workloads/* 2>/dev/null)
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
    step lints 20 cargo clippy --workspace --all-targets --features "$test_features" --locked \
        -- -D warnings
}

# Prints the result and the time of every step, and ends the script.
summarise() {
    printf '\nscripts/%s: %d passed, %d failed, %d not run, in %d s\n' "${0##*/}" \
        $((${#results[@]} - ${#failed[@]} - ${#missing[@]})) ${#failed[@]} ${#missing[@]} "$SECONDS"
    printf '%s\n' "${results[@]}"
    [[ ${#missing[@]} == 0 ]] || printf '  not run: %s\n' "${missing[@]}"
    [[ ${#failed[@]} != 0 ]] || exit 0
    # Again at the end, because whoever reads a long log begins there.
    printf '%s\n' "$reasons"
    printf '  failed: %s\n' "${failed[@]}"
    exit 1
}
