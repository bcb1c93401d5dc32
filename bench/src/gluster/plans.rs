//! What is measured, as scripts for bash, and the aims.
//!
//! `$SOURCE` is a local directory with the originals. They are made anew for each turn, because
//! bftfs stores equal blocks once. `$NEW` is a name that no other turn has.

use clap::ValueEnum;
use serde::Serialize;

use Directory::{Own, Retained, Shared};

/// A part of the benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Part {
    /// cp -a, tar x and git clone of a source tree, at a round trip of 20 ms
    FarTrees,
    /// tar x of a large file into a retained directory, at 20 ms and 1 Gbit/s
    FarLarge,
    /// cp -a and tar x of a source tree, on loopback
    Trees,
    /// Write and read a large file, on loopback
    Large,
}

impl Part {
    pub(super) fn is_far(self) -> bool {
        matches!(self, Self::FarTrees | Self::FarLarge)
    }

    pub(super) fn is_large(self) -> bool {
        matches!(self, Self::FarLarge | Self::Large)
    }
}

/// The kind of directory in which bftfs works. GlusterFS has only one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Directory {
    /// Delegated to the mount.
    Own,
    /// Retained, and append-only.
    Retained,
    /// Used by a second mount, and so not delegated.
    Shared,
}

impl Directory {
    pub(super) fn name(self) -> &'static str {
        match self {
            Own => "own",
            Retained => "retained",
            Shared => "shared",
        }
    }
}

/// What a turn does in a new directory.
#[derive(Debug)]
pub(super) struct Plan {
    pub part: Part,
    pub directories: &'static [Directory],
    /// Makes the originals, in `$SOURCE`.
    pub source: &'static str,
    pub steps: &'static [Step],
    /// Compares the result of all steps with the originals.
    pub check: &'static str,
}

/// What is timed.
#[derive(Debug)]
pub(super) struct Step {
    pub name: &'static str,
    /// Whether it begins on a fresh mount, and with empty caches in the kernel.
    pub cold: bool,
    pub script: &'static str,
    /// For each of the plan's directories: the most time, as a multiple of that of GlusterFS.
    pub aims: &'static [f64],
}

impl Step {
    const fn new(name: &'static str, script: &'static str, aims: &'static [f64]) -> Self {
        Self { name, cold: false, script, aims }
    }
}

const ALL: &[Directory] = &[Own, Retained, Shared];

/// `$COPIES` of the tree in `$LUA`, with a line of its own in each block.
const TREE: &str = r#"
    mkdir tree
    for copy in $(seq $COPIES); do
        cp -r "$LUA" tree/$copy
        find tree/$copy -type f -exec sed -i "1~100i // $NEW $copy" {} +
    done
    tar --format=posix -cf tree.tar tree
    export GIT_DIR=repository GIT_WORK_TREE=tree
    git init --quiet
    git add --all
    git -c user.name=bench -c user.email=bench@localhost commit --quiet -m tree"#;
const COPY: &str = r#"cp -a "$SOURCE/tree" ."#;
const UNPACK: &str = r#"tar -xf "$SOURCE/tree.tar""#;
/// Without the sample hooks, which differ between machines.
const CLONE: &str = r#"git clone --quiet --template= "file://$SOURCE/repository" tree"#;
/// Compares contents, modes, owners and times.
const CHECK_TREE: &str = r#"tar -df "$SOURCE/tree.tar""#;

const LARGE: &str = "head -c $BYTES /dev/urandom >large; tar -cf large.tar large";
/// cmp alone would make small reads.
const CHECK_LARGE: &str = r#"dd if=large bs=1M status=none | cmp - "$SOURCE/large""#;

const fn tree(part: Part, steps: &'static [Step]) -> Plan {
    Plan { part, directories: ALL, source: TREE, steps, check: CHECK_TREE }
}

/// In the order of the table.
pub(super) const PLANS: [Plan; 7] = [
    tree(Part::FarTrees, &[Step::new("cp -a", COPY, &[0.45, 0.5, 0.5])]),
    tree(Part::FarTrees, &[Step::new("tar x", UNPACK, &[0.45; 3])]),
    Plan {
        directories: &[Own],
        check: r#"diff -r -x .git "$SOURCE/tree" tree; git -C tree fsck"#,
        ..tree(Part::FarTrees, &[Step::new("git clone", CLONE, &[0.45])])
    },
    Plan {
        part: Part::FarLarge,
        directories: &[Retained],
        source: LARGE,
        steps: &[Step::new(
            "large tar x, fsync",
            r#"tar -xf "$SOURCE/large.tar"; sync large"#,
            &[0.7],
        )],
        check: CHECK_LARGE,
    },
    tree(Part::Trees, &[Step::new("cp -a", COPY, &[0.9; 3])]),
    tree(Part::Trees, &[Step::new("tar x", UNPACK, &[0.9; 3])]),
    Plan {
        part: Part::Large,
        directories: &[Own],
        source: LARGE,
        steps: &[
            Step::new(
                "large write, fsync",
                r#"dd if="$SOURCE/large" of=large bs=1M conv=fsync"#,
                &[0.8],
            ),
            Step { cold: true, ..Step::new("cold read", "dd if=large of=/dev/null bs=1M", &[1.0]) },
        ],
        check: CHECK_LARGE,
    },
];

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::Duration;

    use anyhow::Result;

    use super::*;
    use crate::far::Shell;

    #[test]
    fn each_directory_of_a_step_has_an_aim() {
        for plan in &PLANS {
            let has_all = |step: &Step| step.aims.len() == plan.directories.len();
            assert!(plan.steps.iter().all(has_all), "{plan:?}");
        }
    }

    #[test]
    fn each_check_accepts_its_steps_and_notices_a_wrong_byte() -> Result<()> {
        for plan in &PLANS {
            let top = tempfile::tempdir()?;
            let [lua, source, copy] = ["lua", "source", "copy"].map(|it| top.path().join(it));
            [&lua, &source, &copy].into_iter().try_for_each(fs::create_dir)?;
            fs::write(lua.join("a.c"), "int a;\n")?;
            let mut shell = Shell(vec![("SOURCE", source.clone().into()), ("LUA", lua.into())]);
            let words = [("NEW", "new"), ("COPIES", "2"), ("BYTES", "1000")];
            shell.0.extend(words.map(|(name, word)| (name, word.into())));
            shell.run(&source, plan.source, Duration::MAX)?;
            let run = |script| shell.run(&copy, script, Duration::MAX);
            plan.steps.iter().try_for_each(|step| run(step.script))?;
            run(plan.check)?;
            let file = copy.join(if plan.part.is_large() { "large" } else { "tree/2/a.c" });
            let (mut bytes, time) = (fs::read(&file)?, file.metadata()?.modified()?);
            bytes[0] ^= 1;
            fs::write(&file, bytes)?;
            fs::File::open(&file)?.set_modified(time)?;
            assert!(run(plan.check).is_err(), "{plan:?}");
        }
        Ok(())
    }
}
