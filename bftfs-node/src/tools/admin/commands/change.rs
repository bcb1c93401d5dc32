//! The way of every change that may need approvals: it is made or recorded, with warnings.

use std::process::ExitCode;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use bftfs_fs::approvals::{ASKERS_MAX, WAITING_BYTES_MAX, WAITING_MAX, is_rival_among};
use bftfs_fs::history::HistoryChange::{Hold, Release};
use bftfs_fs::{
    AdminRequest, Call, Credentials, Errno, Operation, Outcome, RegisteredClient, Response, Time,
};
use bftfs_net::Clock;
use bftfs_node_server::period::date;
use bftfs_proto::Digest;
use serde_json::json;

use crate::tools::admin::connection::requests::{Requests, SEE};
use crate::tools::admin::connection::{Session, Unconfirmed, is_change};
use crate::tools::admin::wording::review::Review;
use crate::tools::admin::wording::slips::Slip;

/// After so long, the user is told what the command waits for.
const QUIET: Duration = Duration::from_secs(1);
/// The exit status if a change waits for other administrators.
const REQUESTED: u8 = 3;

/// A change waits for other administrators. Ends a command as errors do.
#[derive(Debug, thiserror::Error)]
#[error(
    "recorded: {asked} of {needed} administrators. Before {}, another one runs:\n\
     bftfs-node admin approve {change}", date(*until)
)]
pub(super) struct Requested {
    asked: u32,
    needed: u32,
    /// The digest of the operation, by which others approve exactly this change.
    change: Digest,
    until: Time,
}

impl Requested {
    /// For the request of this administrator that is among `all`, unless it has ended already.
    pub(super) fn new((asked, needed): (u32, u32), sent: &AdminRequest, all: &Requests) -> Self {
        let own = all.of(sent.administrator).find(|it| is_same(it, sent));
        let until = own.map_or_else(|| Clock::default().now().wall.into(), |it| it.until);
        Self { asked, needed, change: own.unwrap_or(sent).digest(), until }
    }

    /// Says what others have to do.
    pub(super) fn report(&self, as_json: bool) -> ExitCode {
        let Self { asked, needed, change, until } = self;
        if as_json {
            let (change, until) = (change.to_string(), date(*until));
            println!(
                "{}",
                json!({ "asked": asked, "needed": needed, "change": change, "until": until })
            );
        } else {
            println!("{self}");
        }
        ExitCode::from(REQUESTED)
    }
}

pub(super) fn digest(change: &Operation) -> Digest {
    Digest::of(&Call { credentials: Credentials::default(), operation: change.clone() }.encode())
}

/// Has an operation executed. An error says so if other administrators have to ask for it, too.
pub(super) fn request(session: &Session, operation: Operation) -> anyhow::Result<Outcome> {
    if is_change(&operation) { change(session, &operation) } else { session.send(operation) }
}

/// The same for an operation that the connection repeats while mounts return delegations. If
/// that takes long, says `waiting`.
pub(super) fn request_patiently(
    session: &Session,
    operation: Operation,
    waiting: &'static str,
) -> anyhow::Result<Outcome> {
    let (waits, answered) = mpsc::channel::<()>();
    thread::spawn(move || {
        if answered.recv_timeout(QUIET) == Err(RecvTimeoutError::Timeout) {
            eprintln!("{waiting}");
        }
    });
    let outcome = request(session, operation);
    drop(waits);
    outcome
}

/// Has a change made or recorded. Warns of likely slips, and of the requests that it ends.
fn change(session: &Session, change: &Operation) -> anyhow::Result<Outcome> {
    use Operation::{ChangeHistory, SetApprovals, SetCapacity};
    let (before, mut slips) = (session.requests()?, Vec::new());
    if matches!(change, ChangeHistory(_) | SetApprovals { .. } | SetCapacity { .. }) {
        slips = Slip::of_change(&review(session, [change])?, change, &before);
    }
    let sent =
        AdminRequest { administrator: session.id, change: change.clone(), until: Time::default() };
    let others: Vec<_> = before.waiting.iter().filter(|it| !is_same(it, &sent)).collect();
    let is_corrected =
        |it: &&AdminRequest| corrects(&sent, it) || is_same_hold(session, change, it);
    let corrected: Vec<_> = others.iter().copied().filter(is_corrected).collect();
    let response = match session.send(change.clone())? {
        Err(Errno::E2BIG) => bail!(
            "your request was not recorded: an administrator can have {WAITING_MAX} waiting, \
             of {} KiB together, and {ASKERS_MAX} administrators can have any. Have some \
             approved, or withdraw some; see {SEE}",
            WAITING_BYTES_MAX >> 10
        ),
        // What is to be undone may only have been asked for.
        Err(errno @ (Errno::ENOENT | Errno::ENODATA)) => {
            for number in corrected.into_iter().map(AdminRequest::digest) {
                eprintln!(
                    "warning: your request still waits: `bftfs-node admin withdraw {number}`"
                );
            }
            return Ok(Err(errno));
        }
        Err(errno) => return Ok(Err(errno)),
        Ok(response) => response,
    };
    let unknown = |error: &anyhow::Error| {
        eprintln!("warning: cannot tell whether this has ended other requests: {error:#}");
    };
    let look = || {
        let after = session.requests().inspect_err(unknown)?;
        name_ended(session, &others, &after).unwrap_or_else(|error| unknown(&error));
        anyhow::Ok(after)
    };
    let Response::Requested { asked, needed } = response else {
        if !corrected.is_empty() {
            withdraw_corrected(session, &corrected)
                .with_context(|| format!("your earlier request may undo this: see {SEE}"))?;
        }
        if !others.is_empty() {
            // The change is made, even if this fails.
            drop(look());
        }
        slips.iter().for_each(|slip| warn(slip, None));
        return Ok(Ok(response));
    };
    let after = look().context(Unconfirmed)?;
    let requested = Requested::new((asked, needed), &sent, &after);
    slips.iter().for_each(|slip| warn(slip, Some(&requested)));
    Err(requested.into())
}

/// Whether two requests are for one change. A revocation is recorded as the record it leads to.
fn is_same(recorded: &AdminRequest, sent: &AdminRequest) -> bool {
    let Operation::RevokeClient { client: id } = sent.change else {
        return recorded.digest() == sent.digest();
    };
    matches!(&recorded.change, Operation::SetClient { client, record }
        if *client == id && record.rule.is_none())
}

/// Whether an administrator now asks for another change of the same thing.
fn corrects(sent: &AdminRequest, earlier: &AdminRequest) -> bool {
    let change = if let Operation::RevokeClient { client } = sent.change {
        &Operation::SetClient { client, record: RegisteredClient::default() }
    } else {
        &sent.change
    };
    earlier.administrator == sent.administrator
        && !matches!(earlier.change, Operation::RaiseLevel { .. })
        && is_rival_among(|_| true, &earlier.change, change)
}

/// Whether a change and an own request are about the hold of one file, under any of its names.
fn is_same_hold(session: &Session, change: &Operation, earlier: &AdminRequest) -> bool {
    let file = |change: &Operation| {
        let Operation::ChangeHistory(Hold { path } | Release { path }) = change else {
            return None;
        };
        session.inode(path)
    };
    earlier.administrator == session.id
        && file(change).is_some_and(|ino| file(&earlier.change) == Some(ino))
}

/// For a present state that cannot be asked for. Returns whether it corrects a request.
pub(super) fn correct(session: &Session, change: Operation) -> anyhow::Result<bool> {
    let present = AdminRequest { administrator: session.id, change, until: Time::default() };
    let all = session.requests()?;
    let corrected: Vec<_> = all.waiting.iter().filter(|it| corrects(&present, it)).collect();
    withdraw_corrected(session, &corrected).map(|()| !corrected.is_empty())
}

/// The replicas end no request for one that asks for the present state.
fn withdraw_corrected(session: &Session, corrected: &[&AdminRequest]) -> anyhow::Result<()> {
    let now = session.requests()?;
    for &request in corrected {
        let withdrawal = match now.allows_several {
            true if now.ended.iter().any(|it| it.request == *request) => continue,
            true => Operation::WithdrawRequest { change: request.digest() },
            false if now.waiting.contains(request) => Operation::Withdraw,
            false => continue,
        };
        let what = review(session, [&request.change])?.summary(&request.change);
        ensure!(session.send(withdrawal)?.is_ok(), "made or withdrawn meanwhile: {what}");
        eprintln!("warning: this replaces your earlier request, which is withdrawn:\n    {what}");
    }
    Ok(())
}

/// Names those of some requests that have just ended.
fn name_ended(session: &Session, some: &[&AdminRequest], now: &Requests) -> anyhow::Result<()> {
    let gone: Vec<_> = some.iter().copied().filter(|it| !now.waiting.contains(it)).collect();
    if gone.is_empty() {
        return Ok(());
    }
    let review = review(session, gone.iter().map(|it| &it.change))?;
    for request in gone {
        let why = match now.ended.iter().find(|it| it.request == *request) {
            Some(ended) => ended.reason().1,
            // Another command has made or withdrawn it.
            None if now.allows_several => continue,
            None => "it ended with this change, or at the same moment",
        };
        let (name, what) = (review.name(request.administrator), review.summary(&request.change));
        eprintln!(
            "warning: this request of {name} no longer waits ({why}). If it is still wanted, \
             ask for it again:\n    {what}"
        );
    }
    Ok(())
}

pub(super) fn review<'a>(
    session: &Session,
    changes: impl IntoIterator<Item = &'a Operation>,
) -> anyhow::Result<Review> {
    let (clients, mut review, mut records) = (session.clients()?, Review::default(), Vec::new());
    for change in changes {
        review.asked.extend(change.client_record().map(|(id, it)| (id, it.name.clone())));
        if let Operation::SetClient { client, record } = change {
            records.push(record);
            records.extend(clients.iter().find(|it| it.id == *client).map(|it| &it.client));
        } else if matches!(change, Operation::ChangeHistory(_)) && review.history.is_none() {
            review.history = Some(session.history()?);
        } else if matches!(change, Operation::SetCapacity { .. }) && review.capacity.is_none() {
            review.capacity = Some(session.read_capacity()?);
            review.reserved = session.reserved();
        }
    }
    Ok(Review { paths: session.paths(records)?, clients, ..review })
}

/// Tells of a slip after the change was requested, or else made.
fn warn(slip: &Slip, requested: Option<&Requested>) {
    let withdraw = |it: &Requested| format!("`bftfs-node admin withdraw {}`", it.change);
    let undo = requested.map_or_else(|| slip.undo.clone(), withdraw);
    eprintln!("warning: {}. To undo this, run {undo}", slip.what);
}

#[cfg(test)]
mod tests {
    use bftfs_proto::types::ClientId;

    use super::*;

    #[test]
    fn the_approval_of_a_level_is_never_corrected() {
        let own =
            |change| AdminRequest { administrator: ClientId(1), change, until: Time::default() };
        let [a, b] = [1, 2].map(|needed| own(Operation::SetApprovals { needed }));
        assert!(corrects(&a, &b));
        let [present, next] = [4, 5].map(|level| own(Operation::RaiseLevel { level }));
        assert!(!corrects(&present, &next));
    }
}
