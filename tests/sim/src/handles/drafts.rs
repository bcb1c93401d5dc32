//! Programs on mounts with `async_write`, which write a new file at random places and read it back.
//! Another mount writes between those places.

use std::cell::RefCell;

use bftfs_file_client::FileCall;
use bftfs_fs::{Ino, ROOT, Touch};

use crate::coverage::Case;

use super::process::{File, Process, Returns};
use super::troubles::Point;

/// The places of a file. Every fourth is the other mount's.
const PLACES: u32 = 16;

/// What each place of a file may hold. 0 is a hole.
struct Draft {
    mount: usize,
    ino: Ino,
    /// The last record that a sync has covered, and all later ones.
    places: Vec<Vec<u64>>,
    /// Whether all writes to it have returned without an error.
    is_certain: bool,
}

/// The files of the programs that have ended.
#[derive(Default)]
pub(super) struct Drafts(RefCell<Vec<Draft>>);

impl Draft {
    /// I58: each place has the last record that was written there. If a write has failed, or its
    /// mount has reported a loss, it may have an earlier one, back to the last that was synced.
    fn judge(&self, me: &Process<'_>, found: &[u64], when: &str) {
        let is_certain = self.is_certain && me.kernel().mounts[self.mount].losses == 0;
        for (at, records) in self.places.iter().enumerate() {
            let allowed = &records[if is_certain { records.len() - 1 } else { 0 }..];
            me.require(allowed.contains(found.get(at).unwrap_or(&0)), || {
                format!("I58: {when}, file {} has {found:?}, not {allowed:?} at {at}", self.ino)
            });
        }
    }

    async fn write(&mut self, me: &Process<'_>, file: File, at: u32) -> Returns {
        let (record, places) = (me.number(), &mut self.places[at as usize]);
        places.push(record);
        let is_other = me.mount != self.mount;
        let written = me.write(file, Some(at), record, is_other).await;
        self.is_certain &= written.is_ok();
        if is_other && written.is_ok() {
            *places = vec![record];
        }
        written
    }

    async fn fill(&mut self, me: &Process<'_>, file: File, other: &Process<'_>) -> Returns {
        for _ in 0..me.pick(&[3, 8, 24]) {
            let (at, began) = (me.pick(&Vec::from_iter(0..PLACES)), me.now());
            if at % 4 == 1 {
                self.write(other, other.open(file.ino, true).await?, at).await?;
            } else {
                self.write(me, file, at).await?;
                let is_at_once = me.now() == began;
                let is_queued = !me.kernel().mounts[me.mount].plan.delegates && is_at_once;
                me.note(Case::WrittenAtOnce, is_queued);
            }
            let outage = me.tempt(Point::Appended).filter(|_| me.one_in(2));
            match me.draw(0..16) {
                0..3 => self.judge(me, &me.read(file, 0..PLACES, Touch::Relative).await?, "read"),
                3 => {
                    let size = me.stat(file.ino).await?.size;
                    let end = self.places.iter().rposition(|it| it != &[0]).map_or(0, |at| at + 1);
                    let has_lost = me.kernel().mounts[me.mount].losses > 0;
                    me.require(size == 8 * end as u64 || has_lost, || {
                        format!("I58: file {} has {size} bytes, not {end} records", file.ino)
                    });
                }
                4 => {
                    me.sync(file).await?;
                    self.places.iter_mut().for_each(|it| drop(it.drain(..it.len() - 1)));
                }
                5..8 => me.sleep(outage.unwrap_or(0) + me.moment()).await,
                _ => {}
            }
        }
        me.call(FileCall::Flush { open: file.open, owner: me.owner }).await.map(drop)
    }
}

impl Drafts {
    /// Writes a file in the root, or in a directory whose delegation comes and goes.
    pub(super) async fn work(&self, me: &Process<'_>, other: &Process<'_>, home: Ino) -> Returns {
        let parent = me.pick(&[ROOT, home]);
        let file = me.create(parent, me.new_name()).await?;
        me.sync(file).await?;
        let places = vec![vec![0]; PLACES as usize];
        let mut draft = Draft { mount: me.mount, ino: file.ino, places, is_certain: true };
        let closed = draft.fill(me, file, other).await;
        // In trouble, a delegation may be lost before its mount knows.
        if closed.is_ok()
            && let Ok(found) = other.contents(file.ino).await
            && (parent == ROOT || me.is_calm_since(file.opened_at))
        {
            draft.judge(me, &found, "after a close");
        }
        other.exit().await;
        self.0.borrow_mut().push(draft);
        closed
    }

    pub(super) async fn audit(&self, me: &Process<'_>) -> Returns {
        for draft in self.0.take() {
            draft.judge(me, &me.contents(draft.ino).await?, "in the end");
        }
        Ok(())
    }
}
