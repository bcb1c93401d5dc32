# How scripts/package builds its programs, with or without profile-guided optimisation (PGO).
# shellcheck shell=bash disable=SC2154

# build_anywhere NAME [OPTION OF RUSTC...]: builds programs in $target/NAME that name no directory
# of this machine in their messages and line tables.
build_anywhere() (
    cd "$root" || exit
    local paths registry path rust=("${@:2}") compiler
    cargo fetch --locked --target "$(rustc --print host-tuple)"
    compiler=$(rustc -vV | sed -n 's/^commit-hash: //p')
    paths=("$root=/bftfs" "$(pwd -P)=/bftfs" "$target=/target")
    paths+=("$(rustc --print sysroot)/lib/rustlib/src/rust=/rustc/$compiler")
    for registry in "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*; do
        paths+=("$registry=/vendor")
    done
    local -x CFLAGS='' CC_SHELL_ESCAPED_FLAGS=1 CARGO_INCREMENTAL=0 CARGO_ENCODED_RUSTFLAGS
    local -x CARGO_PROFILE_RELEASE_DEBUG=line-tables-only
    for path in "${paths[@]}"; do
        rust+=("--remap-path-prefix=$path")
        # GCC 12 passes only the second to the assembler.
        CFLAGS+=" -ffile-prefix-map=${path@Q} -fdebug-prefix-map=${path@Q}"
    done
    CARGO_ENCODED_RUSTFLAGS=$(IFS=$'\x1f' && echo "${rust[*]}")
    # Other flags in the usual directory would have everything compiled again there.
    release --target-dir "$target/$1" "${programs[@]/#/--bin=}"
)

sum() { sha256sum | cut -d' ' -f1; }

# Prints what a profile depends on. rustc silently ignores the functions that it does not match.
describe_build() (
    cd "$root" || exit
    echo "sources $(find Cargo.{toml,lock} .cargo/config.toml bench bftfs-* certs scripts \
        \( -name target -o -name tests \) -prune -o -type f \
        \( -name '*.rs' -o -name 'Cargo.*' -o -name config.toml \) -print0 |
        LC_ALL=C sort -z | xargs -0 sha256sum | sum)"
    echo "compiler $(rustc --version) $(rustc --print host-tuple)"
    { echo "settings $(sum <scripts/debian/build.sh)" && env | LC_ALL=C sort; } |
        sed -n '1p;/^CARGO_PROFILE_RELEASE_/p' | paste -sd' '
)

# Prints the path of an llvm-profdata with the LLVM of rustc: each version has its own raw format.
llvm_profdata() {
    local llvm prefix program
    llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
    prefix=$target/tools/llvm-$llvm
    for program in "$(rustc --print target-libdir)/../bin/llvm-profdata" \
        "llvm-profdata-$llvm" "$prefix/bin/llvm-profdata"; do
        ! command -v "$program" || return 0
    done
    if rustup component add llvm-tools >&2; then
        echo "$(rustc --print target-libdir)/../bin/llvm-profdata"
    else
        micromamba create --yes --quiet --root-prefix "$prefix.root" --prefix "$prefix" \
            --override-channels --channel conda-forge "llvm-tools=$llvm" >&2 &&
            echo "$prefix/bin/llvm-profdata"
    fi
}

# Real programs such as git and SQLite are left out, so that they can show what tuning gains.
run_training() {
    local columns=relatime,strict,strict-actimeo-replicated,ro-lookup-nocache-actimeo-replicated
    columns+=,strict-actimeo-async-write-replicated
    "$1" andrew --runs 1 --columns "$columns"
    "$1" micro --columns relatime,strict,strict-replicated --in-flight 1,32 --count 600 \
        --rounds 1 --mebibytes 128
}

# train FILE: writes a profile to FILE, and what it depends on to FILE.txt.
train() (
    [[ $(id -u) == 0 ]] || { echo "scripts/package: --train needs root" >&2; exit 77; }
    local profdata described counts=$target/instrumented/counts
    "$root/scripts/install" gcc:cc fuse3:fusermount3 iproute2:ip >&2
    profdata=$(llvm_profdata) || fail "cannot get llvm-profdata: install rustup or micromamba"
    described=$(describe_build)
    build_anywhere instrumented "-Cprofile-generate=$counts"
    # Build scripts and earlier trainings have left theirs.
    rm -rf "$counts"
    unset LLVM_PROFILE_FILE
    run_training "$target/instrumented/release/bftfs-bench" >&2
    rm -f "$1.txt"
    "$profdata" merge --output "$1" "$counts"
    printf '%s\nprofile %s\n' "$described" "$(sum <"$1")" >"$1.txt"
)

# build_tuned FILE: builds the programs with the profile in FILE, and keeps it in $target/tuned.
build_tuned() {
    local described differs used=$target/tuned/bftfs.profdata
    [[ -f $1.txt ]] || fail "$1.txt is missing: it comes with the profile"
    described=$(describe_build && echo "profile $(sum <"$1")")
    differs=$(awk 'FILENAME == ARGV[1] { had[$0]; next } !($0 in had) { print $1 }' "$1.txt" - \
        <<<"$described" | paste -sd' ')
    [[ -z $differs ]] || fail "$1 was not trained for this build. What differs from $1.txt:" \
        "$differs. Use the commit and the compiler of its packages, or --train"
    # Cargo goes by the file's time, and another profile can be older than the last build.
    cmp -s "$1" "$used" || install -Dm644 "$1" "$used"
    echo "$described" >"$used.txt"
    BFTFS_PROFILE=tuned build_anywhere tuned "-Cprofile-use=$used"
}
