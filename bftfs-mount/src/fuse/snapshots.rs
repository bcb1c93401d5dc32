//! Lets the kernel keep pages, attributes and names of snapshots (decision 0077).
//!
//! All answers about one snapshot depend on the same objects, so one watch *covers* them. Pages and
//! attributes go on record under a cover that is older than their answer. When its watch breaks, a
//! thread has the kernel drop them, and the recall is acknowledged afterwards.
//!
//! That thread must not wait for a read, whose answer the replicas may withhold until then. So only
//! pages that were filled are on record, and a read takes its pages off.

mod ranges;
mod records;

use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

use bftfs_file_client::is_of_snapshots;
use bftfs_fs::{Attributes, Credentials, Ino, Operation, ROOT};
use bftfs_net::clock::nanos;
use bftfs_proto::client::ChangeWatch;
use bytes::Bytes;
use fuser::{FopenFlags, INodeNo};
use tracing::warn;

use super::replies::number;
use super::{Kernel, page_cache};
use crate::calls::{OpenHow, Place, ReadHow, Requester, Volume};
use crate::session::{Completion, Connection, Error};

pub(crate) use records::SnapshotRecords;
use records::{Cover, Stands, Table, Task};

/// The lifetime of attributes. The leases have to last as long, because the mount may be stopped.
const LIFETIME: Duration = Duration::from_secs(1);
/// The lifetime of names. They never change, and lead nowhere without their directory's attributes.
const NAME_LIFETIME: Duration = Duration::from_hours(1);
/// How often a read is repeated whose cover has ended meanwhile, or is about to.
const REPETITIONS_MAX: u32 = 8;
/// The pause before each. Together they outlast a cover that is too short for pages.
const REPETITION_PAUSE: Duration = Duration::from_millis(100);

/// See the module.
#[derive(Debug)]
pub(super) struct Snapshots {
    volume: Volume,
    kernel: Kernel,
    /// With `-o snapshot`, all files are of one.
    is_all: bool,
    /// Whether the thread runs, once it is needed.
    has_thread: OnceLock<bool>,
}

/// Attributes that have been asked for under a cover.
pub(super) struct Covered {
    snapshots: Arc<Snapshots>,
    node: INodeNo,
    cover: Cover,
}

impl Covered {
    /// Puts them on record if they may be kept. Returns their lifetime.
    pub(super) fn tell(self) -> Duration {
        let Self { snapshots, node, cover } = self;
        let is_kept =
            with_table(snapshots.volume.connection(), snapshots.records(), |it, stands| {
                it.keep_attributes(cover, node, stands, LIFETIME)
            });
        if is_kept { LIFETIME } else { Duration::ZERO }
    }
}

/// A read for the kernel's pages.
#[derive(Clone, Copy)]
pub(super) struct Fill {
    pub(super) node: INodeNo,
    pub(super) handle: u64,
    pub(super) range: (u64, u32),
    pub(super) how: ReadHow,
}

impl Drop for Snapshots {
    fn drop(&mut self) {
        self.records().end();
    }
}

impl Snapshots {
    pub(super) fn new(volume: Volume, kernel: Kernel) -> Arc<Self> {
        let is_all = volume.connection().files(|files| files.is_in_snapshot(ROOT));
        Arc::new(Self { volume, kernel, is_all, has_thread: OnceLock::new() })
    }

    /// Whether the mount has no live files, and a cache.
    pub(super) fn keep_all(&self) -> bool {
        self.is_all && self.volume.policy().caches
    }

    /// Whether what the kernel gets of this file goes on record. For a live one, that takes no
    /// lock. Without a cache there is no cover, but mappings and sendfile use pages all the same.
    pub(super) fn keep(&self, node: INodeNo) -> bool {
        (self.is_all || is_of_snapshots(Ino(number(node))))
            && *self.has_thread.get_or_init(|| self.start())
    }

    const fn records(&self) -> &SnapshotRecords {
        &self.kernel.snapshots
    }

    fn start(&self) -> bool {
        let (connection, kernel) = (self.volume.connection().clone(), self.kernel.clone());
        let thread = thread::Builder::new().name("snapshots".to_owned());
        if let Err(error) = thread.spawn(move || drop_when_due(&connection, &kernel)) {
            warn!("cannot start a thread, so erasures do not reach mappings: {error}");
            return false;
        }
        let records = self.records().clone();
        self.volume
            .connection()
            .guard_promises(move |is_unbroken| records.with(|table| table.is_current(is_unbroken)));
        true
    }

    /// The snapshot of a file, and its cover. A new one needs the file's attributes in the cache.
    fn cover(&self, node: INodeNo, who: &Credentials) -> Option<(u64, Option<Cover>)> {
        let ino = Ino(number(node));
        self.volume.connection().host(|host, now| {
            let (snapshot, _) = host.files().snapshot_of(ino)?;
            let is_unbroken = |watch: &ChangeWatch| host.client.is_unbroken(now, watch);
            let watch = || host.watch_snapshot(who, ino);
            Some((snapshot, self.records().with(|it| it.cover(snapshot, &is_unbroken, watch))))
        })
    }

    /// Whether attributes and names of this file may get a lifetime. On a shared mount, the
    /// replicas have to see each user. With `-o actimeo`, an answer may be an old one.
    fn gives_lifetimes(&self, node: INodeNo) -> bool {
        let policy = self.volume.policy();
        policy.caches
            && !policy.is_shared
            && !self.volume.attribute_cache().is_on()
            && self.keep(node)
    }

    /// To be called before attributes are asked for.
    pub(super) fn covering(self: &Arc<Self>, process: Requester, node: INodeNo) -> Option<Covered> {
        if !self.gives_lifetimes(node) {
            return None;
        }
        let cover = self.cover(node, &self.volume.last_credentials(process))?.1?;
        Some(Covered { snapshots: Arc::clone(self), node, cover })
    }

    /// A call for attributes after which the kernel reads its pages. These never become outdated,
    /// but the file may have been erased while they had no cover. An open tells that.
    pub(super) fn before_read(
        &self,
        (node, handle): (INodeNo, u64),
        call: Completion<Attributes>,
    ) -> Completion<Attributes> {
        if !self.keep_all() {
            return call;
        }
        let volume = self.volume.clone();
        call.then(move |call, result| match (result, volume.opener(handle)) {
            (Ok(found), Ok(who)) => {
                let open = Operation::Open { ino: Ino(number(node)), mask: 0, truncate: false };
                volume.session().ask(
                    who,
                    open,
                    call,
                    move |call, opened: Result<Attributes, _>| {
                        call.finish(opened.map(|_| found));
                    },
                );
            }
            _ => call.finish(result),
        })
    }

    /// The lifetime of a name that was found. The kernel then checks the right to search in place
    /// of the replicas, and knows no access policy: so everybody must have that right. A policy can
    /// also put another directory in the place of the root.
    pub(super) fn name_lifetime(&self, (parent, name): &Place) -> Duration {
        let directory = parent.ino();
        let origin = || self.volume.connection().files(|files| files.snapshot_of(directory));
        let is_kept = self.gives_lifetimes(INodeNo(parent.0))
            && self.volume.policy().kernel_checks
            && !matches!(&name[..], b"." | b"..")
            && self.volume.may_all_search(directory)
            && origin().is_some_and(|(_, ino)| ino != ROOT);
        if is_kept { NAME_LIFETIME } else { Duration::ZERO }
    }

    /// What the kernel is told about a file that has been opened.
    pub(super) fn opened(
        &self,
        (node, handle): (INodeNo, u64),
        mut how: OpenHow,
        may_use_pages: bool,
    ) -> FopenFlags {
        let Ok(who) = self.volume.opener(handle) else { return page_cache::flags(how) };
        // Only there does a read need attributes, which end although the mount is stopped. A user
        // whom a new policy excludes would get what another one has read.
        let may_use_pages = may_use_pages && self.is_all && !self.volume.policy().is_shared;
        if let Some((_, Some(cover))) = self.cover(node, &who) {
            with_table(self.volume.connection(), self.records(), |table, stands| {
                how.keeps_pages = table.has_only_current_pages(cover, stands, LIFETIME);
                how.uses_pages |= how.keeps_pages && may_use_pages;
            });
        }
        // A close has nothing to write, and no lock to release.
        page_cache::flags(how) | FopenFlags::FOPEN_NOFLUSH
    }

    /// Reads for the kernel's pages, and puts them on record.
    pub(super) fn fill(self: &Arc<Self>, fill: Fill, call: Completion<Bytes>) {
        self.records().with(|table| table.forget_pages(fill.node, fill.range));
        Arc::clone(self).find_cover(fill, REPETITIONS_MAX, call);
    }

    fn find_cover(self: Arc<Self>, fill: Fill, repetitions: u32, call: Completion<Bytes>) {
        let who = match self.volume.opener(fill.handle) {
            Ok(who) => who,
            Err(error) => return call.finish(Err(error)),
        };
        if let Some(covered @ (_, Some(_))) = self.cover(fill.node, &who) {
            return self.read(fill, covered, repetitions, call);
        }
        let (volume, reader) = (self.volume.clone(), who.clone());
        let next = move |call: Completion<Bytes>, answer: Result<Attributes, Error>| match answer
            .and_then(|_| self.cover(fill.node, &reader).ok_or(Error::STALE))
        {
            Ok(covered) => self.read(fill, covered, repetitions, call),
            Err(error) => call.finish(Err(error)),
        };
        volume.session().ask(who, Operation::Getattr { ino: Ino(fill.node.0) }, call, next);
    }

    fn read(
        self: Arc<Self>,
        fill: Fill,
        (snapshot, cover): (u64, Option<Cover>),
        repetitions: u32,
        call: Completion<Bytes>,
    ) {
        let (volume, Fill { node, handle, range, how }) = (self.volume.clone(), fill);
        let call = call.then(move |call, result| {
            if result.is_err() || call.is_answered() {
                return call.finish(result);
            }
            let is_covered = cover.is_some_and(|cover| {
                with_table(self.volume.connection(), self.records(), |table, stands| {
                    table.keep_pages(cover, node, range, stands)
                })
            });
            if !is_covered {
                // Under a newer cover, the kernel may have attributes, and would not ask.
                let may_repeat = |table: &Table| {
                    repetitions > 0 && (cover.is_some() || table.has_cover(snapshot))
                };
                let is_lent = self.records().with(|table| {
                    (!may_repeat(table)).then(|| table.lend_pages(snapshot, node, range)).is_some()
                });
                if !is_lent {
                    self.volume.session().timer.later(&self, REPETITION_PAUSE, move |this| {
                        Arc::clone(this).find_cover(fill, repetitions - 1, call);
                    });
                    return;
                }
            }
            // The last drop may be over.
            let is_ending = self.kernel.last_pages.is_ending();
            call.finish(if is_ending { Err(Error::NOTCONN) } else { result });
        });
        volume.read_as(handle, range, how, call);
    }
}

/// Uses the records while no recall can come in.
fn with_table<T>(
    connection: &Connection,
    records: &SnapshotRecords,
    with: impl FnOnce(&mut Table, Stands<'_>) -> T,
) -> T {
    connection.host(|host, now| {
        let stands = |watch: &ChangeWatch, time| {
            let then = now.after(nanos(time));
            host.client.is_unbroken(then, watch)
        };
        records.with(|table| with(table, &stands))
    })
}

/// The work of the thread, until the kernel has released the mount.
fn drop_when_due(connection: &Connection, kernel: &Kernel) {
    while let Some(task) = kernel.snapshots.next_task() {
        match task {
            Task::Judge => with_table(connection, &kernel.snapshots, Table::judge),
            Task::Expire(node) => _ = kernel.expire(node),
            Task::Drop(node, bytes) => {
                let length = (bytes.end - bytes.start).cast_signed();
                kernel.drop_now(node, (bytes.start.cast_signed(), length));
            }
            Task::Resume(_guards) => connection.release_promises(),
        }
    }
    connection.release_promises();
}
