//! Programs that publish files under a few names, take them, and read them when they have none.

use std::cell::RefCell;
use std::collections::BTreeSet;

use bftfs_fs::{FileType, Ino, Operation, ROOT, RenameMode, Response, Touch};
use bytes::Bytes;

use crate::coverage::Case;

use super::process::{Failed, File, Process, Returns};
use super::troubles::{Point, SECOND};

const NAMES: [&str; 2] = ["a", "b"];
/// How long unlinked files may stay after the last close and the last trouble.
const FREEING_NANOS: u64 = 30 * SECOND;

/// Each file has one record: its inode number.
#[derive(Default)]
pub(super) struct Spool {
    /// The files that were written and synced.
    synced: RefCell<BTreeSet<Ino>>,
    removed: RefCell<BTreeSet<Ino>>,
}

impl Spool {
    /// Works in a directory. Within `linger`, all mounts hear of an unlinked file.
    pub(super) async fn work(&self, me: &Process<'_>, parent: Ino, linger: u64) -> Returns {
        let name = Bytes::from(me.pick(&NAMES));
        if me.one_in(4) {
            // A timeout does not keep it from looking whether the file is still there.
            let _removed = self.unlink(me, parent, name.clone()).await;
        } else if !me.one_in(4) {
            let file = self.publish(me, parent, name.clone()).await?;
            if me.one_in(4) {
                me.sleep(me.draw(0..linger)).await;
                return self.read(me, file).await;
            }
            me.close(file.open).await;
        }
        let file = me.open(me.lookup(parent, name.clone()).await?, false).await?;
        if !me.one_in(4) {
            let _removed = self.unlink(me, parent, name).await;
        }
        if let Some(outage) = me.tempt(Point::Removed) {
            me.sleep(outage + linger).await;
        }
        self.read(me, file).await?;
        let is_held_up = !me.is_calm_since(me.now());
        me.sleep(if me.one_in(if is_held_up { 2 } else { 6 }) { linger } else { me.moment() })
            .await;
        self.read(me, file).await
    }

    async fn publish(&self, me: &Process<'_>, parent: Ino, name: Bytes) -> Returns<File> {
        let (is_unnamed, draft) = (!me.one_in(3), (!me.one_in(3)).then(|| me.new_name()));
        let first = draft.clone().unwrap_or_else(|| name.clone());
        let file = if is_unnamed {
            me.tmpfile(parent).await?
        } else {
            me.create(parent, first.clone()).await?
        };
        let written = me.write(file, Some(0), file.ino.0, false).await;
        self.judge(me, file, written)?;
        if is_unnamed {
            me.plain(Operation::Link { ino: file.ino, parent, name: first }).await?;
        }
        if let Some(draft) = draft {
            let (new_parent, new_name, mode) = (parent, name, RenameMode::Replace);
            let (name, keep) = (draft, false);
            me.remove(Operation::Rename { parent, name, new_parent, new_name, mode, keep }).await?;
        }
        if !me.one_in(4) {
            me.sync(file).await?;
            self.synced.borrow_mut().insert(file.ino);
        }
        Ok(file)
    }

    async fn unlink(&self, me: &Process<'_>, parent: Ino, name: Bytes) -> Returns {
        let ino = me.lookup(parent, name.clone()).await?;
        me.remove(Operation::Unlink { parent, name, keep: false }).await?;
        self.removed.borrow_mut().insert(ino);
        Ok(())
    }

    /// Removes what is published in a directory.
    pub(super) async fn clear(&self, me: &Process<'_>, parent: Ino) {
        for name in NAMES {
            let _removed = self.unlink(me, parent, name.into()).await;
        }
    }

    async fn read(&self, me: &Process<'_>, file: File) -> Returns {
        let is_synced = self.synced.borrow().contains(&file.ino);
        let read = me.read(file, 0..2, me.pick(&[Touch::Never, Touch::Relative])).await;
        let records = self.judge(me, file, read)?;
        me.require(records == [file.ino.0] || records.is_empty() && !is_synced, || {
            format!("I32: {file:?} contains {records:?}")
        });
        me.note(Case::OrphanRead, self.removed.borrow().contains(&file.ino));
        Ok(())
    }

    /// I32: an open file stays usable while its session lives, unless its creation was lost.
    fn judge<T>(&self, me: &Process<'_>, file: File, result: Returns<T>) -> Returns<T> {
        let Err(Failed::With(errno)) = result else { return result };
        let (now, is_synced) = (me.now(), self.synced.borrow().contains(&file.ino));
        let is_cut_off = me.kernel().troubles.may_have_lost_session(file.opened_at..now, me.mount);
        let may_be_lost = !is_synced && me.kernel().mounts[me.mount].losses > 0;
        me.require(is_cut_off || may_be_lost, || format!("I32: {file:?} gives {errno:?}"));
        result
    }
}

/// The files and directories in a tree, with its top.
pub(super) async fn walk(me: &Process<'_>, top: Ino) -> Returns<BTreeSet<Ino>> {
    let (mut found, mut directories) = (BTreeSet::from([top]), vec![top]);
    while let Some(directory) = directories.pop() {
        for entry in me.list(directory).await? {
            found.insert(entry.ino);
            directories.extend((entry.kind == FileType::Directory).then_some(entry.ino));
        }
    }
    Ok(found)
}

/// I33: when nothing is open, statfs(2) soon counts only the files that have names.
pub(super) async fn audit(me: &Process<'_>) -> Returns {
    let named = walk(me, ROOT).await?.len() as u64;
    let limit = me.now() + FREEING_NANOS;
    loop {
        let answer = me.plain(Operation::Statfs).await?;
        let Response::Statistics(found) = answer else { panic!("{answer:?} for statfs") };
        let used = found.used_inodes;
        if used == named || me.now() > limit {
            me.require(used == named, || format!("I33: {used} files exist, {named} have names"));
            return Ok(());
        }
        me.sleep(SECOND).await;
    }
}
