//! Changes for which several administrators have to ask: of the replicas, of administrators, and of
//! how many have to ask (decision 0028). In a guarded cluster there are more (`guard.rs`).
//!
//! Each administrator has at most one request. A change is made when enough of them have the same.

use alloc::format;
use alloc::vec::Vec;

use bftfs_proto::types::{ClientId, Wall};
use bftfs_state::Tree;
use serde::{Deserialize, Serialize};

use crate::attributes::Time;
use crate::errno::Errno;
use crate::layout::{self, APPROVALS_KEY};
use crate::level::{Feature, has};
use crate::operation::{AdminRequest, Operation, Outcome, RegisteredClient, Response};
use crate::state::{Reader, Writer};

/// How long a request counts, in agreed time: a day.
pub const REQUEST_NANOS: u64 = 24 * 3600 * 1_000_000_000;
/// Maximum number of administrators who have to ask, and of requests. The oldest one ends for a new
/// one.
pub const REQUESTS_MAX: usize = 16;

const APPROVAL: &str = "asks-for-level-";

/// The request with which the administrator `own`, whose record is given, approves that the level
/// is raised: a request to be called `asks-for-level-N`. It waits and expires like any request that
/// lacks approvals. At level 1, others who ask for the same make it a change of the name. It must
/// not be sent where one administrator suffices.
#[must_use]
pub fn level_approval(own: ClientId, record: RegisteredClient, level: u32) -> Operation {
    // An older program lets others approve the name itself. Asking for the present one is void.
    let (name, other) = (format!("{APPROVAL}{level}"), format!("{APPROVAL}0{level}"));
    let name = if record.name == name { other } else { name };
    Operation::SetClient { client: own, record: RegisteredClient { name, ..record } }
}

/// The level that a request approves, if it is a [`level_approval`].
#[must_use]
pub fn approved_level(request: &AdminRequest) -> Option<u32> {
    let Operation::SetClient { client, record } = &request.change else { return None };
    let level = record.name.strip_prefix(APPROVAL)?.parse().ok();
    level.filter(|_| *client == request.administrator)
}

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

fn load(tree: &Tree) -> Approvals {
    layout::load(tree, APPROVALS_KEY).unwrap_or_default()
}

/// The number of administrators who have to ask for a change.
#[must_use]
pub fn needed(tree: &Tree) -> u32 {
    load(tree).needed
}

/// The number of requests that wait for other administrators at this time.
#[must_use]
pub fn waiting(tree: &Tree, now: Wall) -> usize {
    load(tree).requests.iter().filter(|request| request.until > now.into()).count()
}

/// Sets that number in an initial state, in which nobody asks for anything.
pub(crate) fn begin(tree: &mut Tree, needed: u32) {
    if needed > 1 {
        layout::store(tree, APPROVALS_KEY, &Approvals { needed, ..Approvals::default() });
    } else {
        tree.remove(APPROVALS_KEY);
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
    /// Whether it still counts when this administrator makes a request.
    fn counts_beside(&self, administrator: ClientId, now: Time) -> bool {
        self.administrator != administrator && self.until > now
    }
}

impl Reader<'_> {
    /// Lists what administrators ask for, including requests that no longer count. For them.
    pub(crate) fn list_requests(&self) -> Outcome {
        let Approvals { needed, requests } = load(self.tree);
        Ok(Response::Requests { needed, requests })
    }
}

impl Writer<'_> {
    /// Notes that this administrator asks for a change that is possible now. Returns the answer if
    /// more of them have to, and nothing if the change is to be made.
    pub(crate) fn ask(&mut self, change: &Operation) -> Option<Response> {
        match self.count_request(change) {
            Ok(others) => {
                self.log_change(change, others);
                None
            }
            Err((asked, needed)) => Some(Response::Requested { asked, needed }),
        }
    }

    /// Whether a change lacks only the request of this administrator.
    pub(crate) fn is_last_request(&self, change: &Operation) -> bool {
        approvers(self.tree, self.client, self.now, |it| it.change == *change).is_some()
    }

    /// Notes the request. Returns the others who ask for the same if they are enough, or else how
    /// many have asked and how many have to.
    pub(crate) fn count_request(
        &mut self,
        change: &Operation,
    ) -> Result<Vec<ClientId>, (u32, u32)> {
        let Approvals { needed, mut requests } = load(self.tree);
        if needed == 1 {
            return Ok(Vec::new());
        }
        let (administrator, now) = (self.client, self.now);
        requests.retain(|request| request.counts_beside(administrator, now));
        let until = Wall(now.to_wall().0.saturating_add(REQUEST_NANOS)).into();
        let own = AdminRequest { administrator, change: change.clone(), until };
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
        if asked < needed { Err((asked, needed)) } else { Ok(others) }
    }

    /// Ends the requests of a client and those that concern it, because its record changes:
    /// somebody else may have its key, or its number.
    pub(crate) fn end_requests_of(&mut self, client: ClientId) {
        let is_about = |change: &Operation| {
            matches!(change, Operation::SetClient { client: of, .. }
                | Operation::RevokeClient { client: of } if *of == client)
        };
        self.end_requests(|request| request.administrator == client || is_about(&request.change));
    }

    /// Ends some requests. Returns whether there were any.
    pub(crate) fn end_requests(&mut self, ends: impl Fn(&AdminRequest) -> bool) -> bool {
        let mut approvals = load(self.tree);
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
        if let Some(answer) = self.ask(&Operation::SetApprovals { needed }) {
            return Ok(answer);
        }
        layout::store(self.tree, APPROVALS_KEY, &Approvals { needed, ..Approvals::default() });
        Ok(Response::Done)
    }
}

/// Ends the request of the administrator who asks. ENOENT if there is none.
pub(crate) fn withdraw(fs: &mut Writer<'_>) -> Outcome {
    let administrator = fs.client;
    let ended = fs.end_requests(|request| request.administrator == administrator);
    if ended { Ok(Response::Done) } else { Err(Errno::ENOENT) }
}
