# What the scripts share. They source it, and keep their working directory: file names on the
# command line are relative to it.
# shellcheck shell=bash disable=SC2034

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)

# What users run. The simulator and the fuzzers are only needed by tests.
programs=(bftfs-node bftfs-mount bftfs-seal bftfs-certs bftfs-dev bftfs-testbed bftfs-bench)

# What only tests need: Byzantine replicas, rules that can be broken, and the end-to-end tests.
test_features=bftfs-node/byzantine,bftfs-sim/faults,bftfs-liar/faults,bftfs-dev/e2e

# Cargo gives dependencies the features that the chosen packages and tests need, and compiles them
# again for each other choice. With these options, any choice gets the features of all tests. The
# two packages have no library, so they add nothing to --lib.
workspace_features=(--package=bftfs-{bench,tidy} --features=bftfs-tidy/workspace)

# What scripts/quickstart runs.
first_programs=(bftfs-node bftfs-mount bftfs-certs bftfs-dev bftfs-bench)

# Ends the script unless Rust is new enough. Sets `target` to the build directory.
need_rust() {
    local needed found problem=
    needed=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' "$root/Cargo.toml")
    # Sudo and a shell from before the installation lack rustup's directory.
    command -v cargo >/dev/null || PATH=$PATH:${CARGO_HOME:-${HOME:-}/.cargo}/bin
    if ! found=$(cargo --version 2>/dev/null); then
        problem="there is no cargo that runs"
    elif ! printf '%s\n' "$needed" "$(cut -d' ' -f2 <<<"$found")" | sort -CV; then
        problem="this machine has $found"
    fi
    if [[ -n $problem ]]; then
        cat >&2 <<MESSAGE
${0##*/}: bftfs needs Rust $needed or later, but $problem.
Get it with rustup (https://rustup.rs); the packages of Debian and Ubuntu are too old:
    curl --proto '=https' --tlsv1.2 -sSf https://sh.rustup.rs | sh
If you have rustup already:
    rustup toolchain install $needed --component rustfmt,clippy && rustup default $needed
MESSAGE
        exit 1
    fi
    target=$(cargo_directory target)
}

# cargo_directory target|build: prints where cargo puts programs, or intermediate files.
cargo_directory() {
    cargo metadata --manifest-path "$root/Cargo.toml" --format-version 1 --no-deps |
        sed -n 's/.*"'"$1"'_directory":"\([^"]*\)".*/\1/p'
}

# use_build edit|optimised: chooses one of the two builds for tests, after need_rust. Sets
# `test_build` to its options for cargo, and `built` to the directory of its programs. Both keep
# their intermediate files in one directory, and so share compiled dependencies.
use_build() {
    local shared
    export BFTFS_BUILD=$1
    test_build=(--locked --features "$test_features") built=$target/debug
    [[ $1 == optimised ]] || return 0
    export RUSTC_WRAPPER=${RUSTC_WRAPPER-$root/scripts/rustc-wrapper}
    shared=$(cargo_directory build)
    test_build+=(--config "$root/.cargo/optimised.toml" --config "build.build-dir=\"$shared\"")
    test_build+=(--target-dir "$target/optimised") built=$target/optimised/debug
}

# need_commit COMMIT: ends the script, as one that cannot run here, if the clone lacks this commit.
need_commit() {
    git -C "$root" rev-parse --quiet --verify "$1^{commit}" >/dev/null && return
    echo "${0##*/}: this clone has no commit $1; try git fetch --unshallow" >&2
    exit 77
}

# compile ARGUMENT...: runs cargo build. With huge pages, the compiler has fewer page faults.
compile() {
    MALLOC_CONF=${MALLOC_CONF:-thp:always,metadata_thp:always} \
        cargo build --locked --manifest-path "$root/Cargo.toml" "$@"
}

# release ARGUMENT...: builds these targets of the workspace in the release profile.
release() {
    compile --release --workspace "$@"
}

# reduced ARGUMENT...: builds these targets as scripts/quickstart does. With other packages, their
# dependencies would be compiled again.
reduced() {
    BFTFS_PROFILE=quickstart compile --profile quickstart --no-default-features \
        "${first_programs[@]/#/--package=}" "$@"
}

# Whether BFTFS_BIN_DIR has these programs.
provided() {
    local program
    for program; do
        [[ -n ${BFTFS_BIN_DIR:-} && -x $BFTFS_BIN_DIR/$program ]] || return 1
    done
}

# build_programs [OPTION OF CARGO...]: sets `bin` to a directory that has the programs. They are
# built, unless BFTFS_BIN_DIR has them all.
# shellcheck disable=SC2120
build_programs() {
    need_rust
    if provided "${programs[@]}"; then
        bin=$(realpath "$BFTFS_BIN_DIR")
    else
        bin=$target/release
        release "${programs[@]/#/--bin=}" "$@"
    fi
}

# build_first_programs [OPTION OF CARGO...]: the same for a first run. Unless there are release
# programs already, it builds reduced ones, in a directory of their own.
# shellcheck disable=SC2120
build_first_programs() {
    local programs=("${first_programs[@]}")
    need_rust
    if provided "${programs[@]}" || [[ -e $target/release/bftfs-node ]]; then
        build_programs "$@"
    else
        bin=$target/quickstart
        reduced "${programs[@]/#/--bin=}" "$@"
    fi
}

# build_byzantine [OPTION OF CARGO...]: builds the program of faulty replicas, which is not part
# of a release. It is a reduced one if the programs in `bin` are.
# shellcheck disable=SC2120
build_byzantine() {
    # The testbed uses a crate that needs object code beside the bitcode of LTO. Without it, cargo
    # would compile the dependencies that they share again.
    local builder=(release --bin bftfs-testbed)
    need_rust
    [[ ${bin:-} != "$target/quickstart" ]] || builder=(reduced)
    provided bftfs-node-byzantine ||
        "${builder[@]}" --features bftfs-node/byzantine --bin bftfs-node-byzantine "$@"
}

# wants_help ARGUMENT...: whether these ask for help. What follows -- is for another program.
wants_help() {
    local word
    for word; do
        [[ $word != -- ]] || break
        [[ $word != -h && $word != --help ]] || return 0
    done
    [[ ${1:-} == help ]]
}

# Prints the comment with which the script begins.
describe() {
    sed -n '1d; /^# /!q; s/; see scripts\/[a-z]* --help//; s/^# //p' "$0"
}

# answer_help PROGRAM ARGUMENT...: if the arguments ask for help, prints it and ends the script. It
# builds nothing: the help is that of BFTFS_BIN_DIR, or else of the newest build that has it.
answer_help() {
    local program=$1 file target
    shift
    wants_help "$@" || return 0
    target=$(cargo_directory target 2>/dev/null) || target=$root/target
    while IFS= read -r file; do
        "$file" "$@" 2>/dev/null && exit
    done < <(
        provided "$program" && echo "$BFTFS_BIN_DIR/$program"
        ls -t "$target"/{release,quickstart,optimised/debug,debug}/"$program" 2>/dev/null
    )
    describe
    echo
    echo "The options are listed by $program, and no build of it here knows this command. Build it"
    echo "with \`cargo build --bin $program\`, which optimises little, and ask again."
    exit
}

# Puts garage into PATH if it can be had. A program that needs it says what to install otherwise.
get_garage() {
    need_rust
    "$root/scripts/tools" "$target/tools" garage >&2 || true
    PATH=$target/tools/bin:$PATH
}

# run_bench ARGUMENT...: builds the programs and becomes bftfs-bench.
run_bench() {
    build_programs
    exec "$bin/bftfs-bench" "$@"
}
