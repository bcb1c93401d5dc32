//! The requests of administrators from level 4 (decision 0053). Each has several, but only one
//! about each thing. One that ends without its change is kept, with the reason.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::mem;

use bftfs_proto::Digest;
use bftfs_proto::config::{REPLICAS_MAX, RESULT_BYTES_MAX};
use bftfs_proto::types::ClientId;
use bftfs_state::Tree;
use serde::{Deserialize, Serialize};

use crate::admin::level_approvals::approved_level;
use crate::attributes::Time;
use crate::errno::Errno;
use crate::layout::{self, APPROVALS_KEY, table};
use crate::level::{self, Feature, has};
use crate::operation::{
    AdminRequest, EndedRequest, Ending, HistoryChange, Operation, Outcome, Response,
};
use crate::state::{Reader, Writer};

/// Maximum number of waiting requests of one administrator. As many that have ended are kept.
pub const WAITING_MAX: usize = 64;
/// Maximum size of those requests together.
pub const WAITING_BYTES_MAX: usize = 24 << 10;
/// Maximum number of administrators who have waiting requests.
pub const ASKERS_MAX: usize = 20;
/// What the time and the reason add to a request that has ended.
const ENDING_BYTES_MAX: usize = 16;

const _: () = assert!(ASKERS_MAX >= REPLICAS_MAX);
const _: () = assert!(
    ASKERS_MAX * (2 * WAITING_BYTES_MAX + WAITING_MAX * ENDING_BYTES_MAX) < RESULT_BYTES_MAX
);

/// How many administrators have to ask for a change, and what they ask for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Approvals {
    pub(crate) needed: u32,
    /// Sorted by time.
    pub(crate) requests: Vec<AdminRequest>,
}

impl Default for Approvals {
    fn default() -> Self {
        Self { needed: 1, requests: Vec::new() }
    }
}

/// What has come of a request.
pub(crate) enum Tally {
    /// The change is to be made. These others have asked for it.
    Enough(Vec<ClientId>),
    Waits {
        asked: u32,
        needed: u32,
    },
}

/// The record, without the requests of level 4.
pub(crate) fn head(tree: &Tree) -> Approvals {
    layout::load(tree, APPROVALS_KEY).unwrap_or_default()
}

/// The requests of all administrators, or as a record those of one. Both lists are sorted by time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Requests {
    pub(crate) waiting: Vec<AdminRequest>,
    pub(crate) ended: Vec<EndedRequest>,
}

fn key(administrator: ClientId) -> [u8; 9] {
    layout::one(table::APPROVALS, administrator.0.into())
}

/// Closings are routine. They get only the room that other requests leave.
fn is_closing(request: &AdminRequest) -> bool {
    matches!(request.change, Operation::ChangeHistory(HistoryChange::Close { .. }))
}

/// Counts requests against the limits.
#[derive(Default)]
struct Room(BTreeMap<ClientId, (usize, usize)>);

impl Room {
    fn takes(&mut self, request: &AdminRequest) -> bool {
        if self.0.len() == ASKERS_MAX && !self.0.contains_key(&request.administrator) {
            return false;
        }
        let (count, bytes) = self.0.entry(request.administrator).or_default();
        *count += 1;
        *bytes += postcard::to_vec(request).expect("it serialises into memory").len();
        *count <= WAITING_MAX && *bytes <= WAITING_BYTES_MAX
    }
}

/// Whether these requests are within the limits.
pub(crate) fn fit<'a>(requests: impl IntoIterator<Item = &'a AdminRequest>) -> bool {
    let mut room = Room::default();
    requests.into_iter().all(|request| room.takes(request))
}

impl Requests {
    /// Those from before level 4 stay in [`Approvals`] until the first edit.
    pub(crate) fn load(tree: &Tree) -> Self {
        let mut all = Self { waiting: head(tree).requests, ended: Vec::new() };
        for (_, record) in tree.range(&key(ClientId(0)), &[table::APPROVALS + 1]) {
            let Self { waiting, ended } = layout::decode(record);
            all.waiting.extend(waiting);
            all.ended.extend(ended);
        }
        all.waiting.sort_by_key(|it| it.until);
        all.ended.sort_by_key(|it| it.time);
        all
    }

    /// Ends those that have expired, makes an edit, and writes the records that differ.
    pub(crate) fn edit<T>(
        tree: &mut Tree,
        now: Time,
        edit: impl FnOnce(&mut Self, &Tree) -> T,
    ) -> T {
        let mut all = Self::load(tree);
        let before: BTreeSet<_> = all.administrators().collect();
        all.end(Ending::Expired, now, |it| it.until <= now);
        let result = edit(&mut all, tree);
        all.trim(level::peek(tree));
        let Approvals { needed, requests } = head(tree);
        if !requests.is_empty() {
            layout::store(tree, APPROVALS_KEY, &Approvals { needed, requests: Vec::new() });
        }
        for id in all.administrators().chain(before).collect::<BTreeSet<_>>() {
            let own = all.of(id);
            if own == Self::default() {
                tree.remove(&key(id));
            } else if layout::load::<Self>(tree, &key(id)).as_ref() != Some(&own) {
                layout::store(tree, &key(id), &own);
            }
        }
        result
    }

    pub(crate) fn administrators(&self) -> impl Iterator<Item = ClientId> {
        let ended = self.ended.iter().map(|it| &it.request);
        self.waiting.iter().chain(ended).map(|it| it.administrator)
    }

    fn of(&self, id: ClientId) -> Self {
        Self {
            waiting: self.waiting.iter().filter(|it| it.administrator == id).cloned().collect(),
            ended: self.ended.iter().filter(|it| it.request.administrator == id).cloned().collect(),
        }
    }

    /// Keeps the latest that have ended. The approval of a level that is reached has had its way.
    fn trim(&mut self, level: u32) {
        let mut room = Room::default();
        self.ended.retain(|it| approved_level(&it.request).is_none_or(|asked| asked > level));
        self.ended.reverse();
        self.ended.retain(|it| is_closing(&it.request) || room.takes(&it.request));
        self.ended.retain(|it| !is_closing(&it.request) || room.takes(&it.request));
        self.ended.reverse();
    }

    pub(crate) fn end(&mut self, ending: Ending, now: Time, ends: impl Fn(&AdminRequest) -> bool) {
        for request in mem::take(&mut self.waiting) {
            if ends(&request) {
                self.ended.push(EndedRequest { time: now.min(request.until), request, ending });
            } else {
                self.waiting.push(request);
            }
        }
    }

    /// Removes requests without a trace. Returns whether there were any.
    fn remove(&mut self, is_meant: impl Fn(&AdminRequest) -> bool) -> bool {
        let before = self.waiting.len() + self.ended.len();
        self.waiting.retain(|it| !is_meant(it));
        self.ended.retain(|it| !is_meant(&it.request));
        self.waiting.len() + self.ended.len() < before
    }

    /// A change is being made. Other requests about the same thing would undo it.
    fn settle(&mut self, tree: &Tree, change: &Operation, now: Time) {
        self.remove(|it| it.change == *change);
        self.end(Ending::Outdated, now, |it| is_rival(tree, &it.change, change));
    }

    /// Counts a request. One that has to wait gives E2BIG beyond the limits, and EAGAIN if its
    /// administrator is admitting somebody else under the same id.
    pub(crate) fn count(
        &mut self,
        tree: &Tree,
        new: AdminRequest,
        now: Time,
    ) -> Result<Tally, Errno> {
        let is_own = |it: &AdminRequest| it.administrator == new.administrator;
        // Whoever approves a level has not asked for the name that says so.
        let is_level = |it: &AdminRequest| approved_level(it).is_some();
        let same = self.waiting.iter().filter(|it| it.change == new.change && !is_own(it));
        let others: Vec<_> =
            same.filter(|it| !is_level(it) && !is_level(&new)).map(|it| it.administrator).collect();
        let asked = u32::try_from(others.len() + 1).expect("requests are few");
        let needed = head(tree).needed;
        if asked >= needed {
            self.settle(tree, &new.change, now);
            return Ok(Tally::Enough(others));
        }
        let gives_way = |it: &AdminRequest| {
            is_own(it) && is_level(it) == is_level(&new) && is_rival(tree, &it.change, &new.change)
        };
        if self.waiting.iter().any(|it| is_own(it) && only_share_id(tree, &it.change, &new.change))
        {
            return Err(Errno::EAGAIN);
        }
        let yields = |it: &AdminRequest| is_own(it) && is_closing(it) && !is_closing(&new);
        if !fit(self.waiting.iter().filter(|it| !gives_way(it) && !yields(it)).chain([&new])) {
            return Err(Errno::E2BIG);
        }
        self.remove(|it| is_own(it) && it.change == new.change);
        self.ended.retain(|it| !gives_way(&it.request));
        self.end(Ending::Replaced, now, gives_way);
        while !fit(self.waiting.iter().chain([&new]))
            && let Some(oldest) = self.waiting.iter().find(|it| yields(it)).cloned()
        {
            self.end(Ending::Displaced, now, |it| *it == oldest);
        }
        self.waiting.push(new);
        Ok(Tally::Waits { asked, needed })
    }
}

/// Whether two admissions of different users have the same id, as concurrent commands choose it.
fn only_share_id(tree: &Tree, one: &Operation, other: &Operation) -> bool {
    one.client_record().zip(other.client_record()).is_some_and(|((client, a), (id, b))| {
        client == id
            && a.name != b.name
            && a.key != b.key
            && !tree.contains(&layout::client_key(id))
    })
}

/// Whether a change that waits is about the same thing as a new one.
fn is_rival(tree: &Tree, waiting: &Operation, new: &Operation) -> bool {
    is_rival_among(|client| tree.contains(&layout::client_key(client)), waiting, new)
}

/// The same for a program that tells which clients have a record.
pub fn is_rival_among(
    has_record: impl Fn(ClientId) -> bool,
    waiting: &Operation,
    new: &Operation,
) -> bool {
    use Operation::{ChangeHistory, SetCapacity, SetReplica};
    let both = (waiting, new);
    if let Some(((client, a), (other, b))) = waiting.client_record().zip(new.client_record()) {
        let is_alike = a.key.is_some() && a.key == b.key || !a.name.is_empty() && a.name == b.name;
        // Only for an admission, or a namesake would end the revocation of an administrator.
        client == other || is_alike && !has_record(client)
    } else if let (SetReplica { replica: a, .. }, SetReplica { replica: b, .. }) = both {
        a == b
    } else if let SetCapacity { bytes, inodes, memory_bytes } = *waiting
        && let SetCapacity { bytes: b, inodes: i, memory_bytes: m } = *new
    {
        bytes.and(b).is_some() || inodes.and(i).is_some() || memory_bytes.and(m).is_some()
    } else if let (ChangeHistory(a), ChangeHistory(b)) = both {
        match (Subject::of(a), Subject::of(b)) {
            (Subject::Snapshots(a), Subject::Snapshots(b)) => a.iter().any(|it| b.contains(it)),
            (a, b) => a == b,
        }
    } else {
        mem::discriminant(waiting) == mem::discriminant(new)
    }
}

/// What a change of snapshots or retention is about.
#[derive(PartialEq, Eq)]
enum Subject<'a> {
    NewSnapshot(&'a str),
    Snapshots(&'a [u64]),
    Schedule(&'a str),
    Directory(&'a [u8]),
    Path(&'a [u8]),
    Reservation(&'a [u8], Option<ClientId>),
    Restore,
    /// Not [`Self::Path`], or it would end the request for a hold.
    Closing(&'a [u8]),
    Client(ClientId),
}

impl<'a> Subject<'a> {
    fn of(change: &'a HistoryChange) -> Self {
        use HistoryChange as C;
        match change {
            C::Take { name, .. } => Self::NewSnapshot(name),
            C::Remove { numbers } => Self::Snapshots(numbers),
            C::Schedule { name, .. } | C::Unschedule { name } => Self::Schedule(name),
            C::Retain { name, .. } | C::RetainWith { name, .. } => Self::Directory(name),
            C::Hold { path }
            | C::Release { path }
            | C::Erase { path, .. }
            | C::EraseAll { path, .. } => Self::Path(path),
            C::Reserve { name, client, .. } => Self::Reservation(name, *client),
            C::Restored { .. } | C::Readmit { .. } => Self::Restore,
            C::Close { path } => Self::Closing(path),
            C::Admit(admission) => Self::Client(admission.client),
        }
    }
}

impl Reader<'_> {
    /// Those that a program of this level can decode.
    pub(crate) fn all_requests(&self, level: u32) -> Response {
        let Requests { mut waiting, mut ended } = Requests::load(self.tree);
        waiting.retain(|it| it.change.level() <= level);
        ended.retain(|it| it.request.change.level() <= level);
        Response::AllRequests { needed: head(self.tree).needed, requests: waiting, ended }
    }
}

impl Writer<'_> {
    /// Notes a change that needs no approvals.
    pub(crate) fn make_alone(&mut self, change: &Operation) {
        self.settle_alone(change);
        self.log_change(change, Vec::new());
    }

    /// The same without the log.
    pub(super) fn settle_alone(&mut self, change: &Operation) {
        if has(self.tree, Feature::SeveralRequests) {
            let now = self.now;
            Requests::edit(self.tree, now, |all, tree| all.settle(tree, change, now));
        }
    }

    pub(crate) fn withdraw_request(&mut self, change: Digest) -> Outcome {
        let own = self.client;
        let is_meant = |it: &AdminRequest| it.administrator == own && it.digest() == change;
        let had = Requests::edit(self.tree, self.now, |all, _| all.remove(is_meant));
        if had { Ok(Response::Done) } else { Err(Errno::ENOENT) }
    }
}
