//! Programs that append to files of their own through two handles, and sync them.

use std::cell::RefCell;
use std::collections::BTreeMap;

use bftfs_fs::{Errno, Ino, ROOT, Touch};

use crate::clock::{EPOCH, MILLI};
use crate::coverage::Case;

use super::process::{Failed, File, Process, Returns};
use super::troubles::Point;

/// The records of each file that a sync has covered, with the invariant that demands them.
#[derive(Default)]
pub(super) struct Syncs(RefCell<BTreeMap<Ino, Vec<(u64, &'static str)>>>);

struct Handle {
    file: File,
    /// The records since the last sync through it. I35 if it has written them. I36 if the other
    /// handle has: each must be told of a loss.
    unsynced: Vec<(u64, &'static str)>,
    /// With `async_append`, those from before a write that gave EIO. Appends resume after that, so
    /// only an fsync covers them.
    doubted: Vec<(u64, &'static str)>,
    /// The losses of the mount that it has reported, or that came before the file.
    reported: u64,
    /// A synchronous write has failed, which the next sync may report too.
    has_failed: bool,
}

fn losses(me: &Process<'_>) -> u64 {
    me.kernel().mounts[me.mount].losses
}

impl Syncs {
    pub(super) async fn work(&self, me: &Process<'_>, home: Ino) -> Returns {
        let reported = losses(me);
        let parent = if me.one_in(3) { me.mkdir(ROOT, me.new_name()).await? } else { home };
        let first = me.create(parent, me.new_name()).await?;
        let files = [first, me.open(first.ino, true).await?];
        let mut handles = files.map(|file| Handle {
            file,
            unsynced: Vec::new(),
            doubted: Vec::new(),
            reported,
            has_failed: false,
        });
        for _ in 0..me.draw(2..8) {
            if me.one_in(2) {
                handles.swap(0, 1);
            }
            let [handle, other] = &mut handles;
            let (record, synced) = (me.number(), me.one_in(8));
            let result = me.write(handle.file, None, record, synced).await;
            let (is_written, resumes) =
                (result.is_ok(), me.kernel().mounts[me.mount].plan.async_append);
            if resumes && result == Err(Failed::With(Errno::EIO)) {
                handle.doubted.append(&mut handle.unsynced);
            }
            handle.unsynced.extend(is_written.then_some((record, "I35")));
            other.unsynced.extend(is_written.then_some((record, "I36")));
            if synced && is_written {
                self.promise(handle);
            }
            handle.has_failed |= synced && !is_written;
            if me.one_in(3) {
                self.sync(me, handle).await;
            }
            let outage = me.tempt(Point::Wrote).filter(|_| !me.one_in(3));
            me.sleep(outage.unwrap_or(0) + me.moment()).await;
        }
        for at in [0, 1, 0, 1] {
            self.sync(me, &mut handles[at]).await;
        }
        Ok(())
    }

    fn promise(&self, handle: &mut Handle) {
        self.0.borrow_mut().entry(handle.file.ino).or_default().append(&mut handle.unsynced);
    }

    /// I36: no handle reports a loss twice.
    async fn sync(&self, me: &Process<'_>, handle: &mut Handle) {
        match me.sync(handle.file).await {
            Ok(()) => {
                handle.unsynced.append(&mut handle.doubted);
                self.promise(handle);
            }
            Err(Failed::With(errno)) => {
                let is_news = handle.reported < losses(me);
                me.require(errno == Errno::EIO && (is_news || handle.has_failed), || {
                    format!("I36: a sync of {:?} gives {errno:?} without a new loss", handle.file)
                });
                me.note(Case::LossReported, is_news);
                (handle.reported, handle.has_failed) = (losses(me), false);
                handle.unsynced.clear();
                handle.doubted.clear();
            }
            Err(Failed::Unknown) => {}
        }
    }

    /// I35 and I36: all that a successful sync has covered is there in the end.
    pub(super) async fn audit(&self, me: &Process<'_>) -> Returns {
        for (ino, promised) in self.0.take() {
            let found = match me.contents(ino).await {
                Err(Failed::With(_)) => Vec::new(),
                found => found?,
            };
            for (record, name) in promised {
                me.require(found.contains(&record), || {
                    format!("{name}: record {record} of file {ino} is lost after a successful sync")
                });
            }
        }
        Ok(())
    }
}

/// I41: a stat after the first read since a change sees a new atime, unless the change is dated
/// after the read.
pub(super) async fn read_and_stat(me: &Process<'_>, parent: Ino) -> Returns {
    let file = me.create(parent, me.new_name()).await?;
    for record in 0..me.draw(1..3) {
        me.write(file, None, record, false).await?;
        let before = me.stat(file.ino).await?;
        me.sleep(MILLI + me.moment()).await;
        // A faulty primary can date a change ahead, so that it seems to follow the read.
        let changed = i128::from(before.ctime.sec) * 1_000_000_000 + i128::from(before.ctime.nsec);
        let is_past = changed < i128::from(EPOCH + me.now());
        me.read(file, 0..1, Touch::Relative).await?;
        me.sleep(me.moment()).await;
        let after = me.stat(file.ino).await?;
        // An update that times out is dropped.
        if is_past && me.is_calm_since(file.opened_at) {
            me.require(before.atime < after.atime && after.mtime <= after.atime, || {
                format!("I41: {before:?} before a read, and {after:?} after it")
            });
            me.note(Case::AtimeSeen, true);
        }
        me.sleep(MILLI).await;
    }
    Ok(())
}
