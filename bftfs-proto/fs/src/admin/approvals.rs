//! Changes for which several administrators have to ask: of the replicas, of administrators, and of
//! how many have to ask (decision 0028). In a guarded cluster there are more (`guard.rs`).
//!
//! A change is made when enough of them have the same request. Below level 4 each has at most one;
//! `requests.rs` has the rules from then on.

use alloc::vec::Vec;

use bftfs_proto::Digest;
use bftfs_proto::types::{ClientId, Wall};
use bftfs_state::Tree;

use crate::admin::requests::{Approvals, Requests, Tally, head};
use crate::attributes::Time;
use crate::call::{Call, Credentials};
use crate::errno::Errno;
use crate::layout::{self, APPROVALS_KEY};
use crate::level::{self, Feature, has};
use crate::operation::{AdminRequest, Operation, Outcome, Response};
use crate::state::{Reader, Writer};

pub use crate::admin::level_approvals::{approved_level, level_approval};
pub use crate::admin::requests::{ASKERS_MAX, WAITING_BYTES_MAX, WAITING_MAX, is_rival_among};
pub use crate::operation::{EndedRequest, Ending};

/// How long a request counts that is made at this level, in agreed time: a week, or a day.
#[must_use]
pub const fn request_nanos(level: u32) -> u64 {
    let days = if Feature::LongRequests.holds_at(level) { 7 } else { 1 };
    days * 24 * 3600 * 1_000_000_000
}

/// Maximum number of administrators who have to ask, and below level 4 of requests. There the
/// oldest one ends for a new one.
pub const REQUESTS_MAX: usize = 16;
const _: () = assert!(REQUESTS_MAX <= ASKERS_MAX);

fn load(tree: &Tree) -> Approvals {
    let mut all = head(tree);
    if has(tree, Feature::SeveralRequests) {
        all.requests = Requests::load(tree).waiting;
    }
    all
}

/// The number of administrators who have to ask for a change.
#[must_use]
pub fn needed(tree: &Tree) -> u32 {
    head(tree).needed
}

/// The number of requests that wait for other administrators at this time.
#[must_use]
pub fn waiting(tree: &Tree, now: Wall) -> usize {
    load(tree).requests.iter().filter(|request| request.until > now.into()).count()
}

/// Sets that number in an initial state, in which nobody asks for anything.
pub(crate) fn begin(tree: &mut Tree, needed: u32) {
    let keys: Vec<_> = tree.prefix(APPROVALS_KEY).map(|(key, _)| key.to_vec()).collect();
    for key in keys.iter().filter(|key| *key != APPROVALS_KEY) {
        tree.remove(key);
    }
    begin_with(tree, needed);
}

/// The same, but the requests that have ended are kept. None may wait.
pub(super) fn begin_with(tree: &mut Tree, needed: u32) {
    if needed > 1 {
        layout::store(tree, APPROVALS_KEY, &Approvals { needed, ..Approvals::default() });
    } else {
        tree.remove(APPROVALS_KEY);
    }
}

/// Ends the requests in a backup of this time. They may have been withdrawn since.
pub(crate) fn begin_restored(tree: &mut Tree, time: Time) {
    if has(tree, Feature::SeveralRequests) {
        Requests::edit(tree, time, |all, _| all.end(Ending::Restored, time, |_| true));
    } else {
        begin(tree, needed(tree));
    }
}

/// The others whose requests are for a change, if they are enough with this administrator.
pub(crate) fn approvers(
    tree: &Tree,
    administrator: ClientId,
    now: Time,
    is_for: impl Fn(&AdminRequest) -> bool,
) -> Option<Vec<ClientId>> {
    let Approvals { needed, requests } = load(tree);
    let others = requests.iter().filter(|it| it.counts_beside(administrator, now) && is_for(it));
    let others: Vec<_> = others.map(|request| request.administrator).collect();
    (others.len() + 1 >= needed as usize).then_some(others)
}

impl AdminRequest {
    /// The digest by which administrators name its change.
    #[must_use]
    pub fn digest(&self) -> Digest {
        let raise = approved_level(self).map(|level| Operation::RaiseLevel { level });
        let operation = raise.unwrap_or_else(|| self.change.clone());
        Digest::of(&Call { credentials: Credentials::default(), operation }.encode())
    }

    /// Whether it still counts when this administrator makes a request.
    fn counts_beside(&self, administrator: ClientId, now: Time) -> bool {
        self.administrator != administrator && self.until > now
    }
}

impl Reader<'_> {
    /// Lists what administrators ask for, including requests that no longer count. For them.
    pub(crate) fn list_requests(&self) -> Outcome {
        let Approvals { needed, mut requests } = load(self.tree);
        if has(self.tree, Feature::SeveralRequests) {
            // Release 0.3.0 takes the first of its administrator for the one that it has just made.
            requests.retain(|it| is_known_to_level_3(&it.change));
            requests.reverse();
        }
        Ok(Response::Requests { needed, requests })
    }
}

impl Writer<'_> {
    /// Notes that this administrator asks for a change that is possible now. Returns the answer if
    /// more of them have to, and nothing if the change is to be made.
    pub(crate) fn ask(&mut self, change: &Operation) -> Result<Option<Response>, Errno> {
        self.ask_and_log(change, Some(change))
    }

    /// The same for a change that the log has in another form, or not at all.
    pub(crate) fn ask_and_log(
        &mut self,
        change: &Operation,
        logged: Option<&Operation>,
    ) -> Result<Option<Response>, Errno> {
        match self.count_request(change)? {
            Tally::Enough(others) => {
                if let Some(logged) = logged {
                    self.log_change(logged, others);
                }
                Ok(None)
            }
            Tally::Waits { asked, needed } => Ok(Some(Response::Requested { asked, needed })),
        }
    }

    /// Whether a change lacks only the request of this administrator.
    pub(crate) fn is_last_request(&self, change: &Operation) -> bool {
        approvers(self.tree, self.client, self.now, |it| it.change == *change).is_some()
    }

    /// Notes the request, and counts those who ask for the same.
    pub(crate) fn count_request(&mut self, change: &Operation) -> Result<Tally, Errno> {
        let (administrator, now) = (self.client, self.now);
        let nanos = request_nanos(self.tree.uncounted(|| level::peek(self.tree)));
        let until = Wall(now.to_wall().0.saturating_add(nanos)).into();
        let own = AdminRequest { administrator, change: change.clone(), until };
        if has(self.tree, Feature::SeveralRequests) {
            return Requests::edit(self.tree, now, |all, tree| all.count(tree, own, now));
        }
        let Approvals { needed, mut requests } = head(self.tree);
        if needed == 1 {
            return Ok(Tally::Enough(Vec::new()));
        }
        requests.retain(|request| request.counts_beside(administrator, now));
        // Whoever approves a level has not asked for the name that says so.
        let is_meant = |it: &AdminRequest| {
            approved_level(it).is_none() || !has(self.tree, Feature::LevelApprovals)
        };
        let others =
            requests.iter().filter(|it| it.change == *change && is_meant(it) && is_meant(&own));
        let others: Vec<_> = others.map(|request| request.administrator).collect();
        let asked = u32::try_from(others.len() + 1).expect("requests are few");
        if asked >= needed {
            requests.retain(|request| request.change != *change);
        } else {
            if requests.len() == REQUESTS_MAX {
                requests.remove(0);
            }
            requests.push(own);
        }
        layout::store(self.tree, APPROVALS_KEY, &Approvals { needed, requests });
        Ok(if asked < needed { Tally::Waits { asked, needed } } else { Tally::Enough(others) })
    }

    /// Ends the requests of a client and those that concern it, because its record changes:
    /// somebody else may have its key, or its number.
    pub(crate) fn end_requests_of(&mut self, client: ClientId) {
        let is_about = |change: &Operation| {
            change.client_record().is_some_and(|(of, _)| of == client)
                || *change == Operation::RevokeClient { client }
        };
        self.end_requests(|request| request.administrator == client || is_about(&request.change));
    }

    /// Ends some requests because of a change of the administrators.
    pub(crate) fn end_requests(&mut self, ends: impl Fn(&AdminRequest) -> bool) {
        if has(self.tree, Feature::SeveralRequests) {
            let now = self.now;
            Requests::edit(self.tree, now, |all, _| all.end(Ending::Administrators, now, ends));
        } else {
            self.drop_requests(ends);
        }
    }

    /// Removes some requests below level 4. Returns whether there were any.
    fn drop_requests(&mut self, ends: impl Fn(&AdminRequest) -> bool) -> bool {
        let mut approvals = head(self.tree);
        let before = approvals.requests.len();
        approvals.requests.retain(|request| !ends(request));
        let ended = approvals.requests.len() < before;
        if ended {
            layout::store(self.tree, APPROVALS_KEY, &approvals);
        }
        ended
    }

    /// Sets how many administrators have to ask for a change, and ends all requests. ERANGE if
    /// there are not so many, or if it is too many.
    pub(crate) fn set_approvals(&mut self, needed: u32) -> Outcome {
        let possible = REQUESTS_MAX.min(self.reader().admins() as usize);
        if !(1..=possible).contains(&(needed as usize)) {
            return Err(Errno::ERANGE);
        }
        if needed == self::needed(self.tree) {
            return Ok(Response::Done);
        }
        if let Some(answer) = self.ask(&Operation::SetApprovals { needed })? {
            return Ok(answer);
        }
        if has(self.tree, Feature::SeveralRequests) {
            self.end_requests(|_| true);
        }
        layout::store(self.tree, APPROVALS_KEY, &Approvals { needed, ..Approvals::default() });
        Ok(Response::Done)
    }
}

/// Whether programs that know only one request for each administrator can decode this change.
fn is_known_to_level_3(change: &Operation) -> bool {
    !Feature::SeveralRequests.holds_at(change.level())
}

/// Ends the last request that [`Reader::list_requests`] shows of the administrator who asks. ENOENT
/// if there is none.
pub(crate) fn withdraw(fs: &mut Writer<'_>) -> Outcome {
    let administrator = fs.client;
    if has(fs.tree, Feature::SeveralRequests) {
        let mut all = load(fs.tree).requests.into_iter();
        let last =
            all.rfind(|it| it.administrator == administrator && is_known_to_level_3(&it.change));
        return fs.withdraw_request(last.ok_or(Errno::ENOENT)?.digest());
    }
    let ended = fs.drop_requests(|request| request.administrator == administrator);
    if ended { Ok(Response::Done) } else { Err(Errno::ENOENT) }
}
