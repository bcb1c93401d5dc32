//! Loggers on mounts with `async_append`, which share a file or write at the end of their own.

use std::cell::RefCell;

use bftfs_file_client::FileCall;
use bftfs_fs::{Errno, Ino, ROOT, Touch};

use crate::coverage::Case;

use super::process::{Failed, File, Process, Returns};
use super::troubles::Point;

/// What one logger has written. With `O_APPEND` it goes on after EIO.
struct Lines {
    mount: usize,
    ino: Ino,
    records: Vec<u64>,
    /// Those that were acknowledged. So many of them were covered by a sync.
    written: Vec<u64>,
    synced: usize,
}

/// The shared files, and the loggers that have ended.
pub(super) struct Appends {
    files: Vec<Ino>,
    loggers: RefCell<Vec<Lines>>,
}

impl Lines {
    /// I58: a file has the records of a logger once and in order, and each gap ends with a failed
    /// write. It has all that were synced, and all that were acknowledged unless their mount has
    /// reported a loss.
    fn judge(&self, me: &Process<'_>, mut found: Vec<u64>, when: &str) {
        found.retain(|record| self.records.contains(record));
        let has_lost = me.kernel().mounts[self.mount].losses > 0;
        let due = if has_lost { self.synced } else { self.written.len() };
        let is_found = |record: &&u64| found.contains(record);
        let runs = self.records.split_inclusive(|record| !self.written.contains(record));
        let is_in_order = runs.flat_map(|run| run.iter().take_while(is_found)).eq(&found);
        let kept = self.written.iter().take_while(is_found).count();
        me.require(is_in_order && kept >= due, || {
            format!("I58: {when}, file {} has {found:?} of {:?}", self.ino, self.records)
        });
        me.note(Case::AppendLost, kept < self.written.len());
    }

    async fn write(&mut self, me: &Process<'_>, file: File, is_shared: bool) -> Returns {
        for index in 0..me.pick(&[2, 6, 16]) {
            let (record, began) = (me.number(), me.now());
            self.records.push(record);
            match me.write(file, (!is_shared).then_some(index), record, false).await {
                Err(Failed::With(Errno::EIO)) if is_shared => continue,
                result => result?,
            }
            self.written.push(record);
            me.note(Case::AppendedAtOnce, !is_shared && me.now() == began);
            let outage = me.tempt(Point::Appended).filter(|_| me.one_in(2));
            match me.draw(0..10) {
                0 => self.judge(me, me.read(file, 0..4096, Touch::Relative).await?, "for a read"),
                1 => {
                    me.sync(file).await?;
                    self.synced = self.written.len();
                }
                2..5 => me.sleep(outage.unwrap_or(0) + me.moment()).await,
                _ => {}
            }
        }
        me.call(FileCall::Flush { open: file.open, owner: me.owner }).await.map(drop)
    }
}

impl Appends {
    /// Makes a file that is never delegated, and one that comes and goes.
    pub(super) async fn new(me: &Process<'_>, home: Ino) -> Returns<Self> {
        let mut files = Vec::new();
        for parent in [ROOT, home] {
            let file = me.create(parent, me.new_name()).await?;
            me.sync(file).await?;
            files.push(file.ino);
        }
        Ok(Self { files, loggers: RefCell::default() })
    }

    /// Logs, and then has a `reader` on another mount look.
    pub(super) async fn work(&self, me: &Process<'_>, reader: &Process<'_>) -> Returns {
        let is_shared = !me.one_in(4);
        let file = if is_shared {
            me.open(me.pick(&self.files), true).await?
        } else {
            me.create(ROOT, me.new_name()).await?
        };
        let mut lines = Lines {
            mount: me.mount,
            ino: file.ino,
            records: Vec::new(),
            written: Vec::new(),
            synced: 0,
        };
        let closed = lines.write(me, file, is_shared).await;
        // In trouble, a delegation may be lost before its mount knows.
        if closed.is_ok()
            && me.one_in(2)
            && let Ok(found) = reader.contents(file.ino).await
            && (file.ino != self.files[1] || me.is_calm_since(file.opened_at))
        {
            lines.judge(me, found, "after a close");
        }
        self.loggers.borrow_mut().push(lines);
        closed
    }

    pub(super) async fn audit(&self, me: &Process<'_>) -> Returns {
        for lines in self.loggers.take() {
            lines.judge(me, me.contents(lines.ino).await?, "in the end");
        }
        Ok(())
    }
}
