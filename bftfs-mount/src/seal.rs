//! `bftfs-seal`, which compares retained files with their source and makes them final (decision
//! 0073). It works through a mount, as any program does.
//!
//! The replicas seal a file only if it still has the ctime from before its comparison. A directory
//! is sealed after its entries, so its names are then those that were compared, and stay.

mod compare;
mod files;
mod place;
mod work;

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::process::ExitCode;

use bftfs_fs::history::{RETENTION_XATTR, seal_value};
use clap::Parser;
use rustix::fs::{FileType, XattrFlags, setxattr};
use rustix::io::Errno;
use rustix::system::uname;

use self::compare::Entry;
use self::files::Opened;
use self::work::{Failure, Problem, Work};
use crate::check::is_older;

const CHANGED: &str = "it has changed meanwhile; run this again";

/// Compares files in a retained directory with their source, and then makes them final.
#[derive(Parser, Debug)]
#[command(name = "bftfs-seal", version)]
#[command(after_help = "Names, types, link targets and bytes are compared; if any differ, \
    nothing is sealed. A sealed file has no write bits and no grace: no client can change, rename \
    or remove it within its period. A directory can still get new names. You must own the files, \
    or be root. After an interruption, run the same again.\n\n\
    Exit status: 0 all is equal and final, 1 the listed files are not, 2 no verdict.")]
pub struct SealCli {
    /// The file or directory of which PATH is a copy. Without it, nothing is compared.
    #[arg(long)]
    source: Option<PathBuf>,
    /// Print the counts as JSON.
    #[arg(long)]
    json: bool,
    /// A file or directory on a mount, with all below it. With --source, only one.
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<PathBuf>,
}

impl SealCli {
    /// Seals the files, says what came of it, and returns the exit status.
    pub fn run(self) -> ExitCode {
        if self.source.is_some() && self.paths.len() > 1 {
            work::say("--source is compared with one PATH: give only that");
            return ExitCode::from(2);
        }
        if is_older(&uname().release().to_string_lossy(), [5, 11]) {
            work::say("this needs Linux 5.11: run it on another machine");
            return ExitCode::from(2);
        }
        let (work, mut outcome) = (Work::default(), "nothing was sealed");
        let sealed = work.with_progress(|| {
            let levels = self.compare(&work)?;
            outcome = "not all is sealed";
            seal_all(&work, &levels).map(|()| levels)
        });
        match sealed {
            Ok(levels) => {
                let said = writeln!(io::stdout(), "{}", self.summary(&levels));
                ExitCode::from(if said.is_ok() { 0 } else { 2 })
            }
            Err(failure) => {
                work::say(format_args!("{outcome}: keep the source"));
                ExitCode::from(if failure == Failure::Wrong { 1 } else { 2 })
            }
        }
    }

    /// Returns all names by their depth, unless any is wrong.
    fn compare(&self, work: &Work) -> Result<Vec<Vec<Entry>>, Failure> {
        let tops = work.each(&self.paths, |path| place::resolve(path));
        work.verdict()?;
        let levels = compare::trees(work, tops, self.source.as_deref());
        work.verdict()?;
        check_sources(work, &levels).map(|()| levels)
    }

    fn summary(&self, levels: &[Vec<Entry>]) -> String {
        let of = |kind| levels.iter().flatten().filter(move |it| it.stamp.kind == kind);
        let [files, directories, links] =
            [FileType::RegularFile, FileType::Directory, FileType::Symlink]
                .map(|it| of(it).count());
        let bytes: u128 = of(FileType::RegularFile).map(|it| u128::from(it.stamp.size)).sum();
        let compared = self.source.is_some();
        if self.json {
            return format!(
                "{{\"files\":{files},\"directories\":{directories},\"links\":{links},\
                 \"bytes\":{bytes},\"compared\":{compared}}}"
            );
        }
        let how = if compared { "equal to the source and sealed" } else { "sealed, not compared" };
        format!("{how}: {files} files, {directories} directories, {links} links, {bytes} bytes")
    }
}

/// The ctime of a directory stands for its names.
fn check_sources(work: &Work, levels: &[Vec<Entry>]) -> Result<(), Failure> {
    let sources: Vec<_> = levels.iter().flatten().filter_map(|it| it.source.as_ref()).collect();
    work.each(&sources, |(name, then)| {
        let is_same = name.open()?.stamp == *then;
        if is_same { Ok(()) } else { Err(Problem::wrong(&name.path, CHANGED)) }
    });
    work.verdict()
}

fn seal_all(work: &Work, levels: &[Vec<Entry>]) -> Result<(), Failure> {
    // A seal changes the ctime, so a file with several names gets only one.
    let mut seen = BTreeSet::new();
    for level in levels.iter().rev() {
        let is_new = |it: &&Entry| seen.insert((it.stamp.id, it.stamp.ctime));
        work.each(&Vec::from_iter(level.iter().filter(is_new)), |entry| {
            seal(entry).inspect(|()| work.note_sealed())
        });
        work.verdict()?;
    }
    work.each(&levels[0], |top| place::check_path(&top.path, top.stamp));
    check_sources(work, levels)
}

fn seal(Entry { path, stamp, .. }: &Entry) -> Result<(), Problem> {
    let file = Opened::stored(path)?;
    if file.stamp.id != stamp.id {
        return Err(Problem::wrong(path, CHANGED));
    }
    let value = seal_value(stamp.ctime);
    let sealed = setxattr(file.handle(), RETENTION_XATTR, value.as_bytes(), XattrFlags::empty());
    sealed.map_err(|errno| match errno {
        Errno::NODATA => Problem::wrong(path, CHANGED),
        Errno::PERM => {
            Problem::wrong(path, "it is not final, and only its owner or root can seal it")
        }
        Errno::RANGE => Problem::wrong(
            path,
            "its period has ended, or ends within ten minutes: have `admin retain` lengthen it",
        ),
        Errno::OPNOTSUPP => Problem::unsure(
            path,
            "sealing needs level 6: upgrade the replicas, or have `admin close` end the graces",
        ),
        other => Problem::unsure(path, format_args!("cannot seal it: {other}")),
    })
}
