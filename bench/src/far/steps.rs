//! What is measured on the testbed, as scripts for bash.
//!
//! They run in the root of a file system. `$SOURCE` is a local directory with the originals.
//! `$OWN` is a name for the column's files, and `$NEW` another that changes with each round.
//!
//! git has `core.checkStat=minimal`, because the inode numbers of sshfs change with each mount.

use super::site::Column;
use super::tcp::Transfer;

/// A part of the benchmark.
#[derive(Debug)]
pub(super) struct Plan {
    pub name: &'static str,
    pub columns: &'static [Column],
    /// Makes the originals, in `$SOURCE`.
    pub source: &'static str,
    /// Whether each round has new originals: bftfs stores no block that it has already.
    pub renews: bool,
    /// Runs before each round of a column, untimed and without the links' delay.
    pub prepare: Option<&'static str>,
    pub steps: &'static [Step],
}

/// A row of a table.
#[derive(Debug)]
pub(super) struct Step {
    pub name: &'static str,
    /// Whether it begins on a fresh mount.
    pub cold: bool,
    /// What is timed. It fails if it reads something wrong.
    pub script: &'static str,
    /// Compares what the servers have with what was written, before the next cold step.
    pub check: Option<&'static str>,
    /// Whether later steps need its result.
    pub needed: bool,
    /// What plain TCP does in its place.
    pub transfer: Option<Transfer>,
}

impl Step {
    const fn cold(name: &'static str, script: &'static str) -> Self {
        Self { name, cold: true, script, check: None, needed: false, transfer: None }
    }

    const fn warm(name: &'static str, script: &'static str) -> Self {
        Self { cold: false, ..Self::cold(name, script) }
    }

    const fn check(self, script: &'static str) -> Self {
        Self { check: Some(script), ..self }
    }

    const fn needed(self) -> Self {
        Self { needed: true, ..self }
    }

    const fn like(self, transfer: Transfer) -> Self {
        Self { transfer: Some(transfer), ..self }
    }
}

/// A tree of small files.
pub(super) const TREE: Plan = Plan {
    name: "tree",
    columns: &[Column::Bftfs, Column::Behind, Column::Sshfs],
    source: r#"
        for ((n = 0; n < FILES; n++)); do
            dir=tree/$((n / 10 % 5))/$((n / 10))
            ((n % 10)) || mkdir -p $dir
            printf '%-59s\n' "int file_${n}_"{1..100}';' >$dir/$n.c
        done
        cp -r tree appended
        for file in appended/*/*/*; do echo 'int more;' >>$file; done"#,
    renews: false,
    prepare: None,
    steps: &[
        Step::cold("copy in, fsync", r#"cp -r "$SOURCE/tree" $NEW; sync $NEW"#).needed(),
        Step::cold("ls -lR, cold", "test $(ls -lR $NEW | grep -c '^-.* 6000 ') = $FILES"),
        Step::cold("read all, cold", r#"diff -r "$SOURCE/tree" $NEW"#),
        Step::cold(
            "append to each, fsync",
            "for file in $(find $NEW -type f); do echo 'int more;' >>$file; done; sync $NEW",
        )
        .check(r#"diff -r "$SOURCE/appended" $NEW"#),
        Step::cold("rm -r, fsync", "rm -r $NEW; sync .").check("test ! -e $NEW"),
    ],
};

/// The file of [`LARGE`] in `$SOURCE`.
pub(super) const LARGE_FILE: &str = "large";

const WRITE_NEW: Step = Step::cold(
    "write in a new directory, fsync",
    r#"mkdir $NEW.d; dd if="$SOURCE/large" of=$NEW.d/large bs=1M conv=fsync"#,
)
.like(Transfer::ToAll);
const READ_NEW: &str = r#"cmp "$SOURCE/large" $NEW.d/large"#;

/// One large file.
pub(super) const LARGE: Plan = Plan {
    name: "large",
    columns: &[Column::Bftfs, Column::Sshfs, Column::Tcp],
    source: "head -c $LARGE_BYTES /dev/urandom >large",
    renews: true,
    prepare: None,
    steps: &[
        Step::cold("write in the root, fsync", r#"dd if="$SOURCE/large" of=$NEW bs=1M conv=fsync"#)
            .needed()
            .like(Transfer::ToAll),
        WRITE_NEW.check(READ_NEW),
        Step::cold("read, cold", r#"cmp "$SOURCE/large" $NEW"#).like(Transfer::FromOne),
    ],
};

/// [`LARGE`] without its slow steps and columns.
pub(super) const BULK: Plan = Plan {
    name: "bulk",
    columns: &[Column::Bftfs, Column::Tcp],
    steps: &[WRITE_NEW.needed(), Step::cold("read, cold", READ_NEW).like(Transfer::FromOne)],
    ..LARGE
};

const STATUS: &str = r#"cd $OWN; changed=$(git status --porcelain); test -z "$changed""#;

/// A large repository. Times of sshfs are whole seconds, as are those that git compares: so a
/// second passes before an index is refreshed, and between a build and the next change.
pub(super) const GIT: Plan = Plan {
    name: "git",
    columns: &[Column::Bftfs, Column::Behind, Column::Sshfs],
    source: r#"
        git init --quiet --initial-branch=main repository
        cd repository
        git config user.name bench
        git config user.email bench@localhost
        git config core.checkStat minimal
        git config gc.auto 0
        for ((n = 0; n < REPOSITORY_FILES; n++)); do
            ((n % 100)) || mkdir -p src/$((n / 100))
            printf '%s\n' "int file_${n}_"{1..40}';' >src/$((n / 100))/$((n % 100)).c
        done
        printf '%s\n' >Makefile \
            'all: $(patsubst src/%,out/%.sum,$(wildcard src/*))' \
            '.SECONDEXPANSION:' \
            'out/%.sum: $$(sort $$(wildcard src/$$*/*.c)) ; @cksum $^ >$@ && echo $@'
        echo out >.gitignore
        git add .
        git commit --quiet -m main
        git checkout --quiet -b other
        for file in src/*/0.c; do echo 'int other;' >>$file; done
        git commit --quiet --all -m other
        md5sum src/*/0.c >../other.md5
        git checkout --quiet main
        git gc --quiet
        echo 'int more;' >>src/0/1.c
        cksum src/0/*.c >../changed.sum
        git checkout --quiet --force main
        mkdir out
        make -r
        sleep 1
        git status"#,
    renews: false,
    prepare: Some(
        r#"
        test -d $OWN || cp -r --preserve=timestamps "$SOURCE/repository" $OWN
        cd $OWN
        git checkout --quiet --force main
        cp "$SOURCE"/repository/out/* out
        sync .
        sleep 1
        git status
        sync ."#,
    ),
    steps: &[
        Step::cold("git status, cold", STATUS),
        Step::warm("git status, again", STATUS),
        Step::warm(
            "make after one change",
            r#"cd $OWN; echo 'int more;' >>src/0/1.c; made=$(make -r); test "$made" = out/0.sum"#,
        )
        .check(r#"cmp "$SOURCE/changed.sum" $OWN/out/0.sum"#),
        Step::warm("git checkout", "cd $OWN; git checkout --quiet other")
            .check(r#"cd $OWN; md5sum --check --quiet "$SOURCE/other.md5""#),
    ],
};
