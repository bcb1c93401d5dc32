//! The file service: executes and answers encoded calls.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bftfs_proto::config::weak;
use bftfs_proto::contents::Contents;
use bftfs_proto::level::LEVEL_MIN;
use bftfs_proto::members::Members;
use bftfs_proto::service::{Context, Keys, Nudge, Reading, Service};
use bftfs_proto::types::{ClientId, Seq, SessionId, Wall};
use bftfs_state::{Digest, Seen, Tree};
use bytes::Bytes;

use crate::admin::approvals;
use crate::admin::capacity::{bound_memory, forget_disks};
use crate::admin::guard;
use crate::admin::raise;
use crate::admin::registry;
use crate::admin::replicas;
use crate::admin::succession;
use crate::apply::{dry_run, execute, query};
use crate::attributes::{Attributes, FileType, ROOT, Time};
use crate::call::{Call, Credentials, decode_outcome, encode_outcome, encode_result};
use crate::errno::Errno;
use crate::files::inode::mode_bits;
use crate::garbage::{sessions, unswept_session};
use crate::history::{keys, reservations, snapshots, terms};
use crate::layout::{
    self, COOKIE_FIRST, Inode, REMOVED_BLOCKS_MAX, SUPERBLOCK_KEY, Superblock, mark, table,
};
use crate::level::{self, LevelOf};
use crate::operation::{HistoryChange, Operation, Response};
use crate::rules::{Admitted, FREE, admit};
use crate::sessions::locks::expired;
use crate::sessions::{delegation, home};
use crate::state::{Circumstances, Reach, Writer};

/// The file service. All of its state is in the tree; these are the parameters of a new file
/// system.
#[derive(Clone, Debug)]
pub struct FileSystem {
    /// Capacity for contents, targets and names, in bytes.
    pub capacity_bytes: u64,
    /// Capacity in inodes.
    pub capacity_inodes: u64,
    /// Bound on the keys of the state in each replica's memory, in bytes; `u64::MAX` for none.
    pub memory_bytes: u64,
    /// Owner of the root directory.
    pub root_uid: u32,
    /// Group of the root directory.
    pub root_gid: u32,
    /// Permission bits of the root directory.
    pub root_mode: u32,
    /// The clients that may administer others.
    pub administrators: Vec<ClientId>,
    /// The number of replicas with which the cluster was made. Contents are refused while w of the
    /// present ones report that their disks are nearly full, and q of them can take a delegation
    /// from a session.
    pub founders: usize,
    /// The level of each operation.
    pub level_of: LevelOf,
}

impl FileSystem {
    /// A file system whose root directory belongs to the superuser, has mode 0755, and whose keys
    /// may take any amount of memory.
    #[must_use]
    pub const fn new(capacity_bytes: u64, capacity_inodes: u64) -> Self {
        Self {
            capacity_bytes,
            capacity_inodes,
            memory_bytes: u64::MAX,
            root_uid: 0,
            root_gid: 0,
            root_mode: 0o755,
            administrators: Vec::new(),
            founders: 1,
            level_of: Operation::level,
        }
    }
}

impl Service for FileSystem {
    fn genesis(&self, state: &mut Tree) {
        let superblock = Superblock {
            capacity_bytes: self.capacity_bytes,
            capacity_inodes: self.capacity_inodes,
            used_bytes: 0,
            used_inodes: 1,
            next_number: ROOT.0 + 1,
        };
        layout::store(state, SUPERBLOCK_KEY, &superblock);
        let root = Inode {
            kind: FileType::Directory,
            mode: mode_bits(self.root_mode) | mark::BARE,
            uid: self.root_uid,
            gid: self.root_gid,
            nlink: 2,
            rdev: 0,
            size: 0,
            held: 0,
            fork: 0,
            parent: ROOT,
            next_cookie: COOKIE_FIRST,
            atime: Time::default(),
            mtime: Time::default(),
            ctime: Time::default(),
            btime: Time::default(),
        };
        layout::store(state, &layout::inode_key(ROOT), &root);
        registry::begin(state, &self.administrators, false);
        bound_memory(state, self.memory_bytes);
    }

    fn execute(
        &self,
        state: &mut Tree,
        context: &Context,
        operation: &Bytes,
        nudges: &mut Vec<Nudge>,
    ) -> Contents {
        self.execute_with_keys(state, context, operation, nudges, &mut Keys::default())
    }

    fn execute_with_keys(
        &self,
        state: &mut Tree,
        context: &Context,
        operation: &Bytes,
        nudges: &mut Vec<Nudge>,
        keys: &mut Keys<'_>,
    ) -> Contents {
        let circumstances = self.circumstances(context);
        let admitted = match admit(state, context.client, operation, self.level_of) {
            Err(errno @ Errno::EOPNOTSUPP) => {
                admit_raise(state, &circumstances, operation).ok_or(errno)
            }
            other => other,
        };
        let outcome = admitted.and_then(|admitted| {
            let operation = &admitted.call.operation;
            replicas::check_founders(state, operation, keys.founders)?;
            let before = registry::key_before(state, operation);
            let may_rise = registry::may_end_revoked_keys(state, operation);
            let readmits =
                matches!(operation, Operation::ChangeHistory(HistoryChange::Readmit { .. }));
            let waiting = if readmits { succession::waiting(state) } else { Vec::new() };
            let stat = operation.stat_after_close();
            let mut outcome = execute(state, &circumstances, admitted, nudges);
            if let Ok(Response::LaneReplayed { refused: 0, closed, .. }) = &mut outcome {
                *closed = stat.and_then(|stat| self.attributes(state, context, &stat));
            }
            if outcome == Ok(Response::Done) {
                keys.changed.extend(waiting.into_iter().map(|(id, client)| (id, client.key)));
            }
            keys.changed.extend(before.and_then(|before| registry::new_key(state, before)));
            if may_rise {
                keys.changed.extend(registry::revoked(state));
            }
            outcome
        });
        if outcome == Err(Errno::EBUSY) {
            delegation::want(state, context.session, circumstances.now, nudges);
        }
        encode_result(&outcome)
    }

    fn query(&self, state: &Tree, context: &Context, operation: &Bytes) -> Option<Reading> {
        self.reading(state, context, operation, false)
    }

    fn query_digest(&self, state: &Tree, context: &Context, operation: &Bytes) -> Option<Reading> {
        self.reading(state, context, operation, true)
    }

    fn dry_run(&self, copy: &mut Tree, context: &Context, operation: &Bytes) {
        if let Ok(admitted) = admit(copy, context.client, operation, self.level_of) {
            dry_run(copy, &self.circumstances(context), admitted);
        }
    }

    fn unreadable(&self) -> Bytes {
        encode_outcome(&Err(Errno::EIO))
    }

    fn session_closed(
        &self,
        state: &mut Tree,
        session: SessionId,
        time: Wall,
        nudges: &mut Vec<Nudge>,
    ) {
        self.act_for(state, (ClientId(0), session), time, nudges, |mut writer| {
            writer.close_session();
            writer.forget_report();
            writer.sweep();
        });
    }

    fn session_expires(
        &self,
        state: &mut Tree,
        owner: (ClientId, SessionId),
        time: Wall,
        nudges: &mut Vec<Nudge>,
    ) {
        self.act_for(state, owner, time, nudges, |mut writer| writer.expire_session());
    }

    fn session_forgotten(&self, state: &mut Tree, session: SessionId) {
        let owner = (ClientId(0), session);
        self.act_for(state, owner, Wall(0), &mut Vec::new(), |mut writer| writer.forget_session());
    }

    fn is_lasting(&self, result: &Bytes) -> bool {
        !matches!(decode_outcome(result), Ok(Ok(response)) if !response.is_lasting())
    }

    fn resident(&self) -> fn(&[u8]) -> bool {
        layout::is_resident
    }

    fn members(&self, state: &Tree, known: u64) -> Option<Members> {
        replicas::members(state, known)
    }

    fn revoked(&self, state: &Tree) -> Vec<ClientId> {
        registry::revoked(state).into_iter().map(|(id, _)| id).collect()
    }

    fn level(&self, state: &Tree) -> u32 {
        level::peek(state)
    }

    fn begin_at_level(&self, state: &mut Tree, level: u32) {
        level::begin(state, level, self.founders);
        // A later sweep would take the locks and files of a new session with the same number.
        while let Some(session) = unswept_session(state) {
            self.session_closed(state, session, Wall(0), &mut Vec::new());
            state.unload();
        }
        let is_restored = Superblock::of(state).next_number > ROOT.0 + 1;
        if is_restored {
            home::skip_lost_numbers(state);
        }
    }

    /// A restored state is guarded, and keeps its administration. Releases up
    /// to 0.5.0 stored an archive as it was, with any key: the founders are the only clients then.
    fn begin_jointly(&self, state: &mut Tree) {
        if !guard::is_guarded(state) {
            guard::forget(state);
            registry::clear(state);
            reservations::cancel(state, |it| it.client.is_some());
            registry::begin(state, &self.administrators, true);
            let needed = weak(self.founders).min(self.administrators.len());
            approvals::begin(state, u32::try_from(needed).expect("replicas are few"));
            guard::begin(state);
        }
    }
}

impl FileSystem {
    /// Changes what a session holds, outside of any operation.
    fn act_for(
        &self,
        state: &mut Tree,
        (client, session): (ClientId, SessionId),
        time: Wall,
        nudges: &mut Vec<Nudge>,
        act: impl FnOnce(Writer<'_>),
    ) {
        act(Writer {
            removals: REMOVED_BLOCKS_MAX,
            began: state.steps(),
            balance: None,
            newest: snapshots::newest(state),
            tree: state,
            who: &Credentials::default(),
            now: time.into(),
            seq: Seq(0),
            session,
            client,
            reach: Reach::Shared,
            rule: &FREE,
            founders: self.founders,
            nudges,
        });
    }

    /// The answer to a getattr, if it succeeds as a read-only request.
    fn attributes(&self, state: &Tree, context: &Context, stat: &Call) -> Option<Box<Attributes>> {
        let admitted = admit(state, context.client, &stat.encode(), self.level_of).ok()?;
        let Ok(Response::Attributes(found)) = query(state, context, admitted)? else { return None };
        Some(found.into())
    }

    fn circumstances(&self, context: &Context) -> Circumstances {
        Circumstances {
            client: context.client,
            session: context.session,
            now: context.time.into(),
            seq: context.seq,
            founders: self.founders,
        }
    }

    fn reading(
        &self,
        state: &Tree,
        context: &Context,
        operation: &Bytes,
        is_for_digest: bool,
    ) -> Option<Reading> {
        state.seen();
        let admitted = admit(state, context.client, operation, self.level_of);
        let outcome = match admitted {
            Ok(mut admitted) => {
                admitted.is_for_digest = is_for_digest;
                query(state, context, admitted)?
            }
            Err(errno) => Err(errno),
        };
        let seen = state.seen();
        if seen.tables & !table::VERSIONED != 0 {
            // Nothing tells when the answer changes, so it must not be cached.
            state.objects();
        }
        let version = version(seen, context.time);
        Some(Reading { result: encode_result(&outcome), version })
    }

    /// Prepares the state of another cluster for a new one: releases everything that sessions held
    /// there, because their numbers are used again. Its replicas are those of the new cluster file,
    /// and one administrator suffices: the keys of the others may be lost.
    pub fn begin_anew(&self, state: &mut Tree, time: Wall) {
        approvals::begin(state, 1);
        guard::forget(state);
        self.begin_restored(state, time);
    }

    /// [`Self::begin_restored`] for the backup with this time and digest. If that has level 4 or
    /// more, the administrators' log tells of it.
    pub fn begin_from_backup(&self, state: &mut Tree, time: Wall, backup: Digest) {
        self.begin_restored(state, time);
        guard::log_restore(state, time.into(), backup);
    }

    /// Like [`Self::begin_anew`], but the same changes need as many administrators as before. What
    /// they had asked for no longer counts.
    pub fn begin_restored(&self, state: &mut Tree, time: Wall) {
        state.remove(layout::REPLICAS_KEY);
        state.remove(keys::SHORT_DISKS);
        terms::forget_makers(state);
        approvals::begin_restored(state, time.into());
        expired::forget_all(state);
        for session in sessions(state) {
            self.session_closed(state, session, time, &mut Vec::new());
            state.unload();
        }
        forget_disks(state);
    }
}

/// The version of an answer: the time of the last change of everything that was read. If a part has
/// no version, or claims a time in the future (utimensat(2) can set any atime), the version is the
/// time of the state.
fn version(seen: Seen, now: Wall) -> Wall {
    if seen.tables & !table::VERSIONED == 0 { now.min(Wall(seen.newest)) } else { now }
}

/// Admits a call that is above the agreed level, if it raises that level.
fn admit_raise(tree: &Tree, circumstances: &Circumstances, call: &Bytes) -> Option<Admitted> {
    let admitted = admit(tree, circumstances.client, call, |_| LEVEL_MIN).ok()?;
    let Operation::RaiseLevel { level } = admitted.call.operation else { return None };
    raise::due(tree, circumstances, level).map(|_| admitted)
}
