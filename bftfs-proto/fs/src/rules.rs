//! Admission of calls: applies the rule of a client before anything else.
//!
//! A client names the users that it acts for and the inodes that it uses. Both are accepted only
//! within its rule: credentials are mapped or refused, and a client that is confined to a subtree
//! can only name inodes within it. The top of the subtree is the client's root: it has the inode
//! number of the root, and its `..` is itself.

use alloc::vec::Vec;

use bftfs_proto::types::{ClientId, SessionId};
use bftfs_state::Tree;
use bytes::Bytes;

use crate::admin::registry;
use crate::attributes::{Attributes, Ino, ROOT, Time};
use crate::call::{Call, Credentials, GROUPS_MAX};
use crate::errno::Errno;
use crate::execute::{Classifier, Effect};
use crate::history::snapshots;
use crate::layout::{self, COOKIE_PARENT};
use crate::level::{Feature, LevelOf, check_level, has};
use crate::operation::{
    IdRange, LockKind, Operation, Outcome, RELEASES_MAX, Response, Rule, Touch, access,
};
use crate::state::{Moment, Reach, Reader};

fn allows(ranges: &[IdRange], id: u32) -> bool {
    ranges.is_empty() || ranges.iter().any(|range| (range.first..=range.last).contains(&id))
}

/// The rule of a client that may act for all users and change everything.
pub(crate) static FREE: Rule = Rule {
    read_only: false,
    subtree: None,
    uids: Vec::new(),
    gids: Vec::new(),
    squash: None,
    admin: false,
};

impl Rule {
    /// Whether both allow the same with files.
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        let Self { read_only, subtree, uids, gids, squash, admin: _ } = other;
        (self.read_only, self.subtree, self.squash) == (*read_only, *subtree, *squash)
            && (&self.uids, &self.gids) == (uids, gids)
    }

    pub(crate) fn is_free(&self) -> bool {
        self.is_like(&FREE)
    }

    /// Whether the client can have operations executed as this user.
    pub(crate) fn may_be(&self, uid: u32) -> bool {
        match self.squash {
            Some((squashed, _)) => uid == squashed || uid != 0 && allows(&self.uids, uid),
            None => allows(&self.uids, uid),
        }
    }

    /// Gives a call the credentials with which it is executed.
    fn apply(&self, mut call: Call) -> Result<Call, Errno> {
        if call.credentials.groups.len() > GROUPS_MAX {
            return Err(Errno::EINVAL);
        }
        let is_of_user = call.operation.inos().next().is_some()
            || matches!(call.operation, Operation::Snapshots { .. });
        call.credentials =
            if is_of_user { self.map(call.credentials)? } else { Credentials::default() };
        Ok(call)
    }

    /// Maps the credentials of a call. EPERM if the client may not act as this user or group. Drops
    /// supplementary groups that it may not have.
    fn map(&self, who: Credentials) -> Result<Credentials, Errno> {
        let may_be = |gid: u32| match self.squash {
            Some((_, squashed)) if gid == squashed => true,
            Some(_) if gid == 0 => false,
            _ => allows(&self.gids, gid),
        };
        if let (Some((uid, gid)), 0) = (self.squash, who.uid) {
            return Ok(Credentials { uid, gid, groups: Vec::new() });
        }
        let gid = match self.squash {
            Some((_, squashed)) if who.gid == 0 => squashed,
            _ => who.gid,
        };
        let is_squashed = self.squash.is_some_and(|(uid, _)| uid == who.uid);
        if !(is_squashed || allows(&self.uids, who.uid)) || !may_be(gid) {
            return Err(Errno::EPERM);
        }
        let groups = who.groups.into_iter().filter(|&gid| may_be(gid)).collect();
        Ok(Credentials { uid: who.uid, gid, groups })
    }

    /// Checks whether the client may request an operation: EPERM if it is for administrators or
    /// replicas, EROFS if the client may not change anything.
    #[expect(clippy::too_many_lines, reason = "a table: one line for each operation")]
    fn check_operation(&self, operation: &Operation) -> Result<(), Errno> {
        let writes = |mask: u8| mask & access::WRITE != 0;
        let changes_nothing = match *operation {
            Operation::SetClient { .. }
            | Operation::RevokeClient { .. }
            | Operation::ListClients { .. }
            | Operation::SetReplica { .. }
            | Operation::ListReplicas
            | Operation::SetApprovals { .. }
            | Operation::ListRequests
            | Operation::Guard
            | Operation::AdminLog { .. }
            | Operation::Withdraw
            | Operation::RaiseLevel { .. }
            | Operation::ListHistory
            | Operation::AskHistory(_)
            | Operation::Gather
            | Operation::WithdrawRequest { .. }
            | Operation::ChangeHistory(_)
            | Operation::SetCapacity { .. } => {
                return if self.admin { Ok(()) } else { Err(Errno::EPERM) };
            }
            Operation::ReportDisk { .. }
            | Operation::ReportLevel { .. }
            | Operation::ReportVoting
            | Operation::ReportHistory { .. }
            | Operation::ReclaimGrant { .. }
            | Operation::Reclaim { .. } => {
                return Err(Errno::EPERM);
            }
            Operation::Access { mask, .. } => !writes(mask),
            Operation::Open { mask, truncate, .. } => !truncate && !writes(mask),
            Operation::Lookup { .. }
            | Operation::Getattr { .. }
            | Operation::Readlink { .. }
            | Operation::Read { .. }
            | Operation::Readdir { .. }
            | Operation::Statfs
            | Operation::Getxattr { .. }
            | Operation::Listxattr { .. }
            | Operation::Seek { .. }
            | Operation::Holds { .. }
            | Operation::Records { .. }
            | Operation::Blocks { .. }
            | Operation::FullBlocks { .. }
            | Operation::Budget
            | Operation::Gathered { .. }
            | Operation::GetLockOf { .. }
            | Operation::Accessed { .. }
            | Operation::At { .. }
            | Operation::Snapshots { .. }
            | Operation::RetainedTop { .. }
            | Operation::GetLock { .. } => true,
            // A client releases what it held before it became read-only. It subscribes, which
            // renews its session, but keeps no file that it did not keep before.
            Operation::Null
            | Operation::Subscribe { .. }
            | Operation::Hold { .. }
            | Operation::Release { .. }
            | Operation::CancelLock { .. }
            | Operation::CancelLockOf { .. }
            | Operation::DoubtLocks { .. }
            | Operation::ConfirmLocks { .. }
            | Operation::TakeCustody { .. }
            | Operation::ReclaimLocks { .. }
            | Operation::ReturnCustody { .. }
            | Operation::ReleaseLocks { .. } => true,
            // Readers may lock out writers, but not other readers.
            Operation::SetLock { ref lock, .. } | Operation::SetLockOf { ref lock, .. } => {
                lock.kind != LockKind::Write
            }
            Operation::Setattr { .. }
            | Operation::Create { .. }
            | Operation::CreateDelegated { .. }
            | Operation::Mknod { .. }
            | Operation::Tmpfile { .. }
            | Operation::Mkdir { .. }
            | Operation::MkdirDelegated { .. }
            | Operation::Log { .. }
            | Operation::LaneLog { .. }
            | Operation::IfUnchanged { .. }
            | Operation::Delegate { .. }
            | Operation::Redelegate { .. }
            | Operation::RedelegateRanges { .. }
            | Operation::Symlink { .. }
            | Operation::Link { .. }
            | Operation::Unlink { .. }
            | Operation::Rmdir { .. }
            | Operation::Rename { .. }
            | Operation::Write { .. }
            | Operation::WriteBack { .. }
            | Operation::Setxattr { .. }
            | Operation::Removexattr { .. }
            | Operation::Allocate { .. }
            | Operation::Copy { .. } => false,
        };
        if changes_nothing || !self.read_only { Ok(()) } else { Err(Errno::EROFS) }
    }
}

/// No session has this number. For access that does not depend on the session.
const NO_SESSION: SessionId = SessionId(0);

/// A call that the rule of its client admits.
#[derive(Debug)]
pub struct Admitted {
    pub(crate) call: Call,
    /// The files that it can use.
    pub(crate) reach: Reach,
    /// The rule of its client.
    pub(crate) rule: Rule,
    /// It ends with removing garbage, unless it is part of an operation that does.
    pub sweeps: bool,
    /// The top of the client's subtree, if the call has to be kept within that.
    top: Option<Ino>,
    /// Its client, unless it is a report or comes from a log.
    client: Option<ClientId>,
    /// The snapshot that it reads.
    at: Option<Moment>,
    /// It is executed only if its file has no later ctime.
    pub(crate) unchanged_since: Option<Time>,
    /// Only the digest of a long answer is needed.
    pub(crate) is_for_digest: bool,
}

/// Decodes a call and applies the rule of its client, except that the location of inodes is not
/// checked yet.
pub(crate) fn admit(
    tree: &Tree,
    client: ClientId,
    bytes: &Bytes,
    level_of: LevelOf,
) -> Result<Admitted, Errno> {
    if client.as_replica().is_some() {
        return admit_replica(decode(tree, bytes, level_of)?);
    }
    let rule = match registry::client(tree, client) {
        None => Rule::default(),
        Some(client) => client.rule.ok_or(Errno::EACCES)?,
    };
    let (mut call, mut at) = (decode(tree, bytes, level_of)?, None);
    // A read above the agreed level stays wrapped, as in a program that cannot decode it.
    if let Some((number, read)) = call.operation.split_at()
        && check_level(tree, &read, level_of(&read)).is_ok()
    {
        (call.operation, at) = (read, Some(snapshots::open(tree, number, &rule)?));
    }
    let (call, unchanged_since) =
        call.operation.split_condition().map_or((call, None), |(it, since)| (it, Some(since)));
    let mut call = rule.apply(call)?;
    // A holder whose rule was changed may still send what it has.
    let is_log = matches!(call.operation, Operation::Log { .. } | Operation::LaneLog { .. });
    if !(is_log && has(tree, Feature::GrantedRules)) {
        rule.check_operation(&call.operation)?;
    }
    if let Some(top) = rule.subtree {
        call.operation.inos().filter(|ino| **ino == ROOT).for_each(|ino| *ino = top);
    }
    Ok(Admitted {
        call,
        reach: Reach::Shared,
        top: rule.subtree,
        client: Some(client),
        rule,
        sweeps: true,
        at,
        unchanged_since,
        is_for_digest: false,
    })
}

/// Decodes a call. An operation that some replicas cannot decode is refused by all of them alike.
fn decode(tree: &Tree, bytes: &Bytes, level_of: LevelOf) -> Result<Call, Errno> {
    let call = Call::decode(bytes).map_err(|_| Errno::EOPNOTSUPP)?;
    check_level(tree, &call.operation, level_of(&call.operation))?;
    Ok(call)
}

impl Admitted {
    /// A call of a session on files that were granted to it under this rule. They are all within
    /// its subtree.
    pub fn by_holder(call: Call, reach: Reach, rule: &Rule) -> Result<Self, Errno> {
        Ok(Self {
            call: rule.apply(call)?,
            reach,
            rule: rule.clone(),
            sweeps: true,
            top: None,
            client: None,
            at: None,
            unchanged_since: None,
            is_for_digest: false,
        })
    }
}

/// Admits only what a replica reports, because it may be faulty.
fn admit_replica(Call { operation, .. }: Call) -> Result<Admitted, Errno> {
    let is_report = matches!(
        operation,
        Operation::ReportDisk { .. }
            | Operation::ReportLevel { .. }
            | Operation::ReportVoting
            | Operation::ReportHistory { .. }
            | Operation::ReclaimGrant { .. }
            | Operation::Reclaim { .. }
    );
    if !is_report {
        return Err(Errno::EPERM);
    }
    let call = Call { credentials: Credentials::default(), operation };
    Ok(Admitted {
        call,
        reach: Reach::Shared,
        rule: Rule::default(),
        sweeps: true,
        top: None,
        client: None,
        at: None,
        unchanged_since: None,
        is_for_digest: false,
    })
}

impl Admitted {
    pub(crate) fn reader<'a>(&'a self, tree: &'a Tree, session: SessionId) -> Reader<'a> {
        Reader {
            tree,
            who: &self.call.credentials,
            rule: &self.rule,
            session,
            reach: self.reach,
            at: self.at,
            order: None,
            balance: None,
            is_for_digest: self.is_for_digest,
        }
    }

    /// Reads by a client that may not change anything never update atime.
    pub(crate) fn touch(&self, touch: Touch) -> Touch {
        if self.rule.read_only { Touch::Never } else { touch }
    }

    pub(crate) fn effect(&self) -> Effect {
        self.call.operation.execute(Classifier { read_only: self.rule.read_only })
    }

    /// ESTALE if the call names an inode outside of the client's subtree. EBUSY if it is within,
    /// unless the holder of a delegation has moved it.
    pub(crate) fn check_place(&mut self, tree: &Tree) -> Result<(), Errno> {
        self.check_place_but(tree, |_| false)
    }

    /// ESTALE if the call names an inode outside of the client's subtree that the session does not
    /// keep. What it keeps had its last name within, and so has what it holds and locks.
    pub(crate) fn check_place_in(&mut self, tree: &Tree, session: SessionId) -> Result<(), Errno> {
        let is_live = self.at.is_none();
        let is_kept = |ino| is_live && tree.contains(&layout::orphan_key(session, ino));
        if let Operation::Hold { inos } = &mut self.call.operation
            && self.rule.read_only
        {
            inos.retain(|&ino| is_kept(ino));
        }
        if let Operation::SetLockOf { ino, .. } | Operation::GetLockOf { ino, .. } =
            self.call.operation
            && self.top.is_some()
            && self.reader(tree, session).holds_file(ino)
        {
            return Ok(());
        }
        self.check_place_but(tree, is_kept)
    }

    fn check_place_but(&mut self, tree: &Tree, is_kept: impl Fn(Ino) -> bool) -> Result<(), Errno> {
        let Some(top) = self.top else { return Ok(()) };
        let Call { credentials: who, operation } = &mut self.call;
        let reader = Reader {
            tree,
            who,
            rule: &FREE,
            session: NO_SESSION,
            reach: self.reach,
            at: self.at,
            order: None,
            balance: None,
            is_for_digest: false,
        };
        let is_in = |ino| reader.is_within(ino, top) || is_kept(ino);
        // `Hold` only concerns files without names, which no path leads to. A list that is too long
        // is refused later, before any file is looked up.
        if let Operation::Hold { inos } = operation
            && inos.len() <= RELEASES_MAX
        {
            inos.retain(|&ino| reader.was_within(ino, top) || is_kept(ino));
        }
        let all = operation.inos().all(|&mut ino| is_in(ino));
        if all {
            return Ok(());
        }
        // Only a delegation may be in the way. That of a file outside is none of its business.
        let anywhere = reader.anywhere();
        let mut inos = operation.inos();
        let is_held = self.at.is_none()
            && has(tree, Feature::ReadsOfDelegated)
            && inos.all(|&mut ino| anywhere.is_within(ino, top) || is_kept(ino));
        Err(if is_held { Errno::EBUSY } else { Errno::ESTALE })
    }

    /// Translates an outcome to the client's view of its subtree and its room.
    pub(crate) fn show(&self, tree: &Tree, mut outcome: Outcome) -> Outcome {
        if let (Some(client), Ok(Response::Statistics(shown))) = (self.client, &mut outcome)
            && has(tree, Feature::ShownBalances)
        {
            tree.uncounted(|| self.reader(tree, NO_SESSION).show_room(client, shown));
        }
        self.show_subtree(tree, outcome)
    }

    #[expect(clippy::too_many_lines, reason = "a table: one line for each response")]
    fn show_subtree(&self, tree: &Tree, mut outcome: Outcome) -> Outcome {
        let (Some(top), Ok(reply)) = (self.top, &mut outcome) else { return outcome };
        let hide = |ino: &mut Ino| {
            if *ino == top {
                *ino = ROOT;
            }
        };
        match reply {
            Response::Attributes(attributes) | Response::Written { attributes, .. } => {
                hide(&mut attributes.ino);
            }
            Response::Entries { entries, .. } => {
                let of_top =
                    matches!(self.call.operation, Operation::Readdir { ino, .. } if ino == top);
                for entry in entries {
                    if of_top && entry.cookie == COOKIE_PARENT {
                        entry.ino = top;
                        let own = || {
                            attributes_of(
                                Reader { reach: Reach::Shared, ..self.reader(tree, NO_SESSION) },
                                top,
                            )
                        };
                        entry.attributes = entry.attributes.and_then(|_| own());
                    }
                    hide(&mut entry.ino);
                    entry.attributes.iter_mut().for_each(|attributes| hide(&mut attributes.ino));
                }
            }
            Response::Unlinked { inos, .. } => {
                let reader = self.reader(tree, NO_SESSION).anywhere();
                inos.retain(|&ino| reader.is_within(ino, top));
            }
            Response::Regranted { parent, .. } | Response::RegrantedRanges { parent, .. } => {
                hide(parent);
            }
            // These name no inodes, or only files without a name.
            Response::Done
            | Response::Data(_)
            | Response::Target(_)
            | Response::Statistics(_)
            | Response::Removed { .. }
            | Response::Found(_)
            | Response::Reached(_)
            | Response::Locked { .. }
            | Response::Waiting
            | Response::Asked { .. }
            | Response::Conflict(_)
            | Response::Clients { .. }
            | Response::Replicas { .. }
            | Response::Requested { .. }
            | Response::Requests { .. }
            | Response::Level { .. }
            | Response::AdminLog { .. }
            | Response::Budget { .. }
            | Response::Held { .. }
            | Response::Unnamed(_)
            | Response::Capacity(_)
            | Response::Delegated { .. }
            | Response::DelegatedFile(_)
            | Response::Granted { .. }
            | Response::Snapshots(_)
            | Response::RetainedTop(_)
            | Response::History(_)
            | Response::Retention(_)
            | Response::Authors(_)
            | Response::Reservations(_)
            | Response::AllRequests { .. }
            | Response::Paths(_)
            | Response::Succession { .. }
            | Response::Expired(_)
            | Response::Names { .. }
            | Response::Erasure { .. }
            | Response::Replayed { .. }
            | Response::LaneReplayed { .. } => {}
        }
        outcome
    }
}

fn attributes_of(reader: Reader<'_>, ino: Ino) -> Option<Attributes> {
    Some(reader.attributes(ino, &reader.inode(ino).ok()?))
}
