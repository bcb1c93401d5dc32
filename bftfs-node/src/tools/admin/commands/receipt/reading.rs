//! Reads all that a receipt covers. Reads run ahead of the hashing, also across files.

use std::collections::VecDeque;
use std::rc::Rc;

use anyhow::{Context as _, bail, ensure};
use bftfs_fs::history::{AUTHOR_RUNS_PAGE, AuthorRun};
use bftfs_fs::{
    Attributes, FileType, Operation, READ_BYTES_MAX, READDIR_BYTES_MAX, ROOT, Response, Touch,
};
use indicatif::ProgressBar;

use super::format::{Lists, Sum};
use crate::tools::admin::connection::past::{Names, Past, Pending, UNEXPECTED, piece_bytes};
use crate::tools::admin::connection::walk::{PATH_BYTES_MAX, Tree, Visit, Walk};
use crate::tools::progress::progress_count;
use crate::tools::text::shown;

/// Bounds on what has been asked for and is not written yet.
const AHEAD_STEPS_MAX: usize = 256;
const AHEAD_BYTES_MAX: u32 = 8 << 20;

/// What has to be written or hashed for a name.
enum Step {
    /// So many bytes of contents.
    Piece(Pending, u32),
    /// The name itself, after its contents, with the target of a link.
    Entry(Option<Pending>),
    /// The first page of its authors.
    Runs(Pending),
}

struct Pipeline<'a> {
    past: Past<'a>,
    lists: &'a mut Lists,
    steps: VecDeque<(Rc<Visit>, Step)>,
    ahead_bytes: u32,
    may_have_runs: bool,
    /// Of the file that the first step belongs to.
    sum: Sum,
    bar: ProgressBar,
}

/// No receipt can have this tree, so trying again is of no use.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Refused(String);

/// Lists a file, or all below a directory. Returns the number of names and of bytes.
pub(super) fn fill(
    lists: &mut Lists,
    past: Past<'_>,
    (path, top): (&Names, Attributes),
    bytes_max: u64,
) -> anyhow::Result<(u64, u64)> {
    let is_tree = top.kind == FileType::Directory;
    let name = if is_tree { b".".into() } else { path.last() };
    let walk = || {
        let mut walk = Walk::new(Tree::Whole(past), &name, Some(top));
        is_tree.then(|| walk.step()).transpose().map(|_| walk)
    };
    // Whatever is refused is refused before any contents are read.
    let (mut names, mut bytes, mut first) = (0, 0, walk()?);
    while let Some(visit) = first.step()? {
        let size = visit.content_bytes();
        ensure!(
            size <= bytes_max - bytes,
            Refused(format!(
                "with the {size} bytes of {}, the files have more than {bytes_max}: raise \
                 --max-bytes, or give a path without it",
                shown(&visit.path)
            ))
        );
        ensure!(
            visit.path.len() <= PATH_BYTES_MAX,
            Refused(format!(
                "nobody could check a path of more than {PATH_BYTES_MAX} bytes, so erase it, or \
                 give a directory nearer to it or without it: {}",
                shown(&visit.path)
            ))
        );
        (names, bytes) = (names + 1, bytes + size);
    }
    let (steps, ahead_bytes, sum) = Default::default();
    let bar = progress_count("reading");
    bar.set_message(format!("reading {names} names,"));
    let may_have_runs = may_have_runs(past, path)?;
    let mut pipeline = Pipeline { past, lists, steps, ahead_bytes, may_have_runs, sum, bar };
    let mut second = walk()?;
    while let Some(visit) = second.step()?.map(Rc::new) {
        pipeline.begin(&visit, visit.content_bytes())?;
    }
    pipeline.finish_until(0)?;
    Ok((names, bytes))
}

/// False only where asking would find none, so that it cannot change a receipt.
fn may_have_runs(past: Past<'_>, path: &Names) -> anyhow::Result<bool> {
    if past.session.retention()?.is_none() {
        return Ok(false);
    }
    let Some(name) = path.0.first() else { return Ok(true) };
    let ino = past.find(&Names(vec![name.clone()]))?.context(UNEXPECTED)?.ino;
    // A directory is retained from its making to its removal. So one that is not retained now, and
    // has its name afterwards, never was. Unlike a lookup, a listing ends no delegation.
    if past.session.history()?.retained.iter().any(|it| it.ino == ino) {
        return Ok(true);
    }
    let (bytes_max, touch) = (READDIR_BYTES_MAX, Touch::Never);
    let list = Operation::Readdir { ino: ROOT, cookie: 0, bytes_max, plus: false, touch };
    let Ok(Response::Entries { entries, .. }) = past.session.send(list)? else {
        return Ok(true);
    };
    Ok(entries.iter().all(|entry| entry.ino != ino))
}

impl Pipeline<'_> {
    fn begin(&mut self, visit: &Rc<Visit>, size: u64) -> anyhow::Result<()> {
        let (past, file) = (self.past, &visit.file);
        for offset in (0..size).step_by(READ_BYTES_MAX as usize) {
            let length = piece_bytes(file, offset);
            self.ahead_bytes += length;
            self.push(visit, Step::Piece(past.read(file, offset), length))?;
        }
        if self.may_have_runs {
            self.push(visit, Step::Runs(past.runs(file.ino)))?;
        }
        let target = || past.start(Operation::Readlink { ino: file.ino, touch: Touch::Never });
        self.push(visit, Step::Entry((file.kind == FileType::Symlink).then(target)))
    }

    fn push(&mut self, visit: &Rc<Visit>, step: Step) -> anyhow::Result<()> {
        self.steps.push_back((Rc::clone(visit), step));
        // Small reads that start together share their packets.
        let is_full = self.steps.len() >= AHEAD_STEPS_MAX;
        self.finish_until(if is_full { AHEAD_STEPS_MAX / 2 } else { AHEAD_STEPS_MAX })
    }

    fn finish_until(&mut self, steps: usize) -> anyhow::Result<()> {
        while (self.steps.len() > steps || self.ahead_bytes > AHEAD_BYTES_MAX)
            && let Some((visit, step)) = self.steps.pop_front()
        {
            self.finish(&visit, step).map_err(|error| match self.past.erased(visit.file.ino) {
                Some(erased) => anyhow::Error::new(erased)
                    .context(shown(&visit.path))
                    .context("only a later snapshot can give this receipt"),
                None => error,
            })?;
        }
        Ok(())
    }

    fn finish(&mut self, visit: &Visit, step: Step) -> anyhow::Result<()> {
        let unread = || self.past.cannot_read(&visit.path);
        match step {
            Step::Piece(read, length) => {
                let piece = read.bytes().with_context(unread)?;
                ensure!(piece.len() == length as usize, "{}: {UNEXPECTED}", unread());
                self.sum.add(&piece);
                self.ahead_bytes -= length;
                self.bar.inc(length.into());
            }
            Step::Runs(page) => {
                let Response::Authors(runs) = page.wait().with_context(unread)? else {
                    bail!("{}: {UNEXPECTED}", unread())
                };
                let add = |run: &AuthorRun| self.lists.add_run(&visit.path, run);
                if runs.len() < AUTHOR_RUNS_PAGE {
                    return runs.iter().try_for_each(add);
                }
                let Past { session, snapshot } = self.past;
                let all = session.for_each_run(visit.file.ino, Some(snapshot.number), add);
                all.with_context(unread)?;
            }
            Step::Entry(target) => {
                let target = target.map(Pending::bytes).transpose().with_context(unread)?;
                self.lists.add_entry(visit, &target.unwrap_or_default())?;
                if visit.file.kind == FileType::Regular {
                    self.lists.add_sum(&visit.path, std::mem::take(&mut self.sum))?;
                }
            }
        }
        Ok(())
    }
}
