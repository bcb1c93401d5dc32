//! `--each`: a receipt for each name in a directory, in each snapshot in which it has gained
//! something. A snapshot is compared once, and the list of those names is kept: receipts that are
//! missing can then be made after the snapshot before it has expired.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::DirBuilder;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::{fs, io};

use anyhow::{Context as _, ensure};
use bftfs_fs::history::{History, SnapshotInfo};
use bftfs_fs::{Attributes, FileType};
use bytes::Bytes;

use super::reading::Refused;
use super::{MODE, Receipt, STATEMENT, cannot_write, publish, shown_path};
use crate::tools::admin::commands::diff::{compare, has_same_contents, is_restored_between};
use crate::tools::admin::connection::TOO_EARLY;
use crate::tools::admin::connection::past::{Names, Past, directory};
use crate::tools::admin::connection::walk::{PATH_BYTES_MAX, Tree, Visit, Walk};
use crate::tools::admin::wording::runs::exact_date;
use crate::tools::erased::Erased;

/// The lists of scheduled snapshots, and of named ones. No writer chooses a name beside them.
const CHANGED: &str = ".changed";
const ALL: &str = ".all";
/// Has a directory with the name of the signer. No signer is called [`NOBODY`].
const SIGNER: &str = ".signer";
const NOBODY: &str = "-";
/// In a list: all is done but the names with erased files.
const ERASED: &str = "erased";

/// The receipts of a snapshot, which is one of a schedule if it has an `age`: so many are later.
pub(super) struct Each<'a> {
    pub(super) receipt: &'a Receipt,
    pub(super) history: &'a History,
    pub(super) past: Past<'a>,
    pub(super) age: Option<usize>,
}

impl Each<'_> {
    fn list(&self, kind: &str, snapshot: &SnapshotInfo) -> PathBuf {
        self.receipt.out.join(kind).join(&snapshot.name)
    }

    /// Whether a scheduled snapshot has its list, or a receipt of all names.
    fn has_list(&self, snapshot: &SnapshotInfo) -> bool {
        self.list(CHANGED, snapshot).join("names").exists()
            || self.receipt.out.join(&snapshot.name).join(STATEMENT).is_file()
    }

    /// The mark of who signs here. A name that has its receipt is not looked at again, so all runs
    /// must sign alike.
    fn signer_mark(&self) -> anyhow::Result<PathBuf> {
        let own = self.receipt.signer.as_deref().unwrap_or(NOBODY);
        let marks = self.receipt.out.join(SIGNER);
        let mut names = fs::read_dir(&marks).into_iter().flatten().flatten();
        ensure!(
            names.all(|mark| mark.file_name() == own),
            "{} has receipts that are signed by another name, or by none: sign as before, or give \
             another --out",
            shown_path(&self.receipt.out)
        );
        Ok(marks.join(own))
    }

    /// How a list begins. Another snapshot may get the same name later.
    fn head(&self, snapshot: &SnapshotInfo) -> Vec<u8> {
        [exact_date(snapshot.time).into_bytes(), self.receipt.path.absolute()].join(&b' ')
    }

    /// One that fails does not keep the others from being made.
    pub(super) fn make(&self, as_json: bool) -> anyhow::Result<()> {
        let Self { receipt, past, age, .. } = *self;
        let list = self.list(age.map_or(ALL, |_| CHANGED), past.snapshot);
        let (out, done) = (receipt.out.join(&past.snapshot.name), list.join("done"));
        let signer = self.signer_mark()?;
        if out.join(STATEMENT).is_file() {
            // It was made without `--each`, and has all names.
            return receipt.check_earlier(&receipt.path, &out);
        } else if !list.join("names").exists() {
            let (lapsed, owed) = self.lapsed()?;
            let text = [vec![self.head(past.snapshot)], self.names(&owed)?].concat().join(&0);
            publish(&list, Some(&receipt.out), |draft| {
                fs::write(draft.join("names"), text)?;
                Ok(fs::File::open(draft.join("names"))?.sync_all()?)
            })?;
            for list in lapsed {
                fs::create_dir_all(list.join("done")).with_context(|| cannot_write(&list))?;
            }
        }
        let text = fs::read(list.join("names"))?;
        let mut names = text.split(|&byte| byte == 0);
        ensure!(
            names.next() == Some(&self.head(past.snapshot)),
            "it has the receipts of another path or snapshot: give each path its own --out, and \
             each snapshot a new name"
        );
        DirBuilder::new()
            .recursive(true)
            .mode(MODE)
            .create(&signer)
            .with_context(|| cannot_write(&signer))?;
        if age.is_some() && done.exists() {
            return Ok(());
        }
        // Each later list has a refused name again, so only the latest snapshot fails for it.
        let mut later = receipt.scheduled(self.history).take(age.unwrap_or(0));
        let is_handed_on = age.is_none() || later.any(|it| self.has_list(it));
        let (mut is_done, mut has_erased) = (true, false);
        let mut failed = 0;
        for name in names {
            let path = Names([&receipt.path.0[..], &[Bytes::copy_from_slice(name)]].concat());
            // Others may be able to write the list.
            ensure!(!name.contains(&b'/'), "{} is damaged: remove it", shown_path(&list));
            let out = out.join(OsStr::from_bytes(name));
            if let Err(error) = receipt.make_missing(past, &path, &out, as_json) {
                eprintln!("{}: {error:#}", shown_path(&out));
                if error.is::<Erased>() {
                    has_erased = true;
                    failed += u64::from(age.is_none());
                    continue;
                }
                is_done &= is_handed_on && error.is::<Refused>();
                failed += u64::from(!(age > Some(0) && error.is::<Refused>()));
            }
        }
        if is_done {
            let done = if has_erased { list.join(ERASED) } else { done };
            fs::create_dir_all(done).with_context(|| cannot_write(&list))?;
        }
        ensure!(failed == 0, "{failed} of its names got no receipt");
        Ok(())
    }

    /// The lists whose snapshots have gone before they were done, and their names without receipts.
    /// The next list of the schedule takes those over, and the names that have erased files.
    fn lapsed(&self) -> io::Result<(Vec<PathBuf>, BTreeSet<Vec<u8>>)> {
        let (out, mut lists, mut owed) = (&self.receipt.out, Vec::new(), BTreeSet::new());
        let of = |kind| self.age.and_then(|_| fs::read_dir(out.join(kind)).ok());
        for entry in [CHANGED, ALL].into_iter().filter_map(of).flatten() {
            let (list, snapshot) = entry.map(|it| (it.path(), it.file_name()))?;
            let is_kept = self.history.snapshots.iter().any(|it| snapshot == *it.name);
            let is_over =
                !is_kept && list.starts_with(out.join(CHANGED)) || list.join(ERASED).exists();
            if is_over && !list.join("done").exists() && list.join("names").exists() {
                let (text, out) = (fs::read(list.join("names"))?, out.join(snapshot));
                let lacks = |it: &&[u8]| {
                    let path = [&self.receipt.path.0[..], &[Bytes::copy_from_slice(it)]].concat();
                    let out = out.join(OsStr::from_bytes(it));
                    self.receipt.check_earlier(&Names(path), &out).is_err()
                };
                owed.extend(text.split(|&byte| byte == 0).skip(1).filter(lacks).map(Vec::from));
                lists.push(list);
            }
        }
        Ok((lists, owed))
    }

    /// The snapshot to compare with. Without one, all names get receipts.
    fn base(&self) -> anyhow::Result<Option<Past<'_>>> {
        let Some(age) = self.age else { return Ok(None) };
        let session = self.past.session;
        ensure!(session.retention()?.is_some(), TOO_EARLY);
        let has_all = |it: &&SnapshotInfo| {
            let (list, head) = (self.list(ALL, it), [self.head(it), vec![0]].concat());
            ["done", ERASED].iter().any(|mark| list.join(mark).exists())
                && fs::read(list.join("names")).is_ok_and(|text| text.starts_with(&head))
        };
        // What is new in a snapshot that got no list would have no receipts once that expires.
        let old = self.receipt.scheduled(self.history).skip(age + 1).find(|it| self.has_list(it));
        let Some(old) = old.or_else(|| self.history.snapshots.iter().find(has_all)) else {
            // Such a schedule has a second snapshot only for a part of the day.
            let mut own =
                self.history.schedules.iter().filter(|it| it.name == self.receipt.snapshot);
            let is_brief = own.any(|it| it.keep_secs / 2 < it.every_secs);
            ensure!(
                age > 0 && !is_brief || !self.receipt.out.join(CHANGED).exists(),
                "the snapshot before it is gone, so all would be read again: have the schedule \
                 keep its snapshots for longer"
            );
            return Ok(None);
        };
        let old = Past { session, snapshot: old };
        Ok((!is_restored_between([old, self.past])?).then_some(old))
    }

    /// Those that need a receipt, the smallest first, so that huge files keep no others waiting.
    fn names(&self, owed: &BTreeSet<Vec<u8>>) -> anyhow::Result<Vec<Vec<u8>>> {
        let (past, path, base) = (self.past, &self.receipt.path, self.base()?);
        // The path may be younger than the schedule.
        let top =
            if self.age > Some(0) { past.find(path)? } else { Some(self.receipt.top(past, path)?) };
        let top = top.filter(|it| directory(it).is_some());
        ensure!(top.is_some() || self.age > Some(0), "--each needs a directory");
        let both = [base.unwrap_or(past), past];
        let tops = [base.map_or(Ok(None), |base| base.find(path))?, top];
        let mut found = BTreeMap::<Vec<u8>, ([u64; 2], bool)>::new();
        compare([0, 1].map(|it| Walk::new(Tree::Whole(both[it]), b".", tops[it])), |old, new| {
            let name = new.or(old).and_then(|it| it.path.split(|&byte| byte == b'/').nth(1));
            let name = name.filter(|name| new.is_some() || found.contains_key(*name));
            let Some(name) = name else { return Ok(()) };
            let (bytes, differs) = found.entry(name.into()).or_default();
            for (sum, visit) in bytes.iter_mut().zip([old, new]) {
                *sum = sum.saturating_add(visit.map_or(0, |it| weight(it, name)));
            }
            let Some(new) = new else { return Ok(()) };
            *differs |= owed.contains(name);
            *differs = *differs || old.is_none_or(|old| !is_same(both, &old.file, &new.file));
            Ok(())
        })?;
        // A name that was refused is owed a receipt, whether or not the cause has been removed.
        found.retain(|_, ([old, _], differs)| *differs || *old > self.receipt.max_bytes);
        let mut names = Vec::from_iter(found);
        names.sort_by_key(|(_, ([_, bytes], _))| *bytes);
        Ok(names.into_iter().map(|(name, _)| name).collect())
    }
}

/// What a file counts against `--max-bytes` in the receipt of `name`: all, if it lies too deep.
fn weight(visit: &Visit, name: &[u8]) -> u64 {
    let is_too_deep = visit.path.len() > PATH_BYTES_MAX + name.len() + 1;
    if is_too_deep { u64::MAX } else { visit.content_bytes() }
}

/// Whether nothing has happened to a file but the removal of names, in it or of it.
fn is_same(both: [Past<'_>; 2], old: &Attributes, new: &Attributes) -> bool {
    if new.kind == FileType::Directory {
        return (old.ino, old.kind, old.btime) == (new.ino, new.kind, new.btime);
    }
    // The ctime of a lost hard link could hide a rewrite.
    let is_unlinked =
        new.nlink < old.nlink && Attributes { nlink: old.nlink, ctime: old.ctime, ..*new } == *old;
    old == new || is_unlinked && has_same_contents(both, new).unwrap_or(false)
}
