//! `bftfs-node admin approvals`, `approve` and `withdraw`: changes for which several administrators
//! have to ask.

use std::collections::BTreeSet;

use anyhow::{bail, ensure};
use bftfs_config::cluster_file::ReplicaMember;
use bftfs_fs::approvals::REQUESTS_MAX;
use bftfs_fs::history::HistoryChange;
use bftfs_fs::{AdminRequest, Errno, Operation};
use bftfs_node_server::ops::joint_approvals;
use bftfs_node_server::period::date;
use bftfs_proto::Digest;
use clap::Args;
use serde_json::{Value, json};

use super::change::{Requested, digest, request, review};
use super::{admission, capacity, clients, erase, guard, history, level, replicas, retention};
use crate::tools::admin::connection::requests::{Ended, Requests, SEE};
use crate::tools::admin::connection::{NO_ADMINISTRATOR, Session, Unconfirmed};
use crate::tools::admin::wording::review::{GUARDED, Review, describe, rule, shown};
use crate::tools::admin::wording::slips::Slip;

/// The length of a request's number, which is a digest in hexadecimal.
const NUMBER_DIGITS: usize = 2 * size_of::<Digest>();

#[derive(Args)]
#[group(multiple = false)]
pub(super) struct Withdraw {
    /// The numbers of the requests, from `approvals`
    #[arg(value_name = "CHANGE")]
    changes: Vec<String>,
    /// All of your requests
    #[arg(long)]
    all: bool,
    /// Those that have ended without effect. This stops the warning about them
    #[arg(long)]
    ended: bool,
}

/// What an approver should know of a change.
fn warnings(session: &Session, all: &Requests, review: &Review, change: &Operation) -> Vec<String> {
    if let Operation::ChangeHistory(HistoryChange::EraseAll { path, asked, .. }) = change {
        return erase::warnings(session, path, *asked);
    }
    Slip::of_change(review, change, all).into_iter().map(|it| it.what).collect()
}

fn to_json(session: &Session, all: &Requests, review: &Review, guarded: bool) -> Value {
    let changes = all.changes().map(|(change, by)| {
        let by = by.into_iter().map(|AdminRequest { administrator, until, .. }| {
            json!({ "administrator": administrator.0, "until": date(*until) })
        });
        json!({
            "change": digest(change).to_string(),
            "what": describe(change, review.history.as_ref()),
            "summary": review.summary(change),
            "warnings": warnings(session, all, review, change),
            "asked": Value::from_iter(by),
        })
    });
    let together = all.askers().into_iter().map(|id| {
        let number = all.joint_numbers(id).last().map(ToString::to_string);
        json!({ "administrator": id.0, "change": number })
    });
    let ended = all.ended.iter().map(|it| {
        json!({
            "change": it.request.digest().to_string(),
            "summary": review.summary(&it.request.change),
            "administrator": it.request.administrator.0,
            "time": date(it.time),
            "reason": it.reason().0,
        })
    });
    json!({
        "needed": all.needed,
        "guarded": guarded,
        "changes": Value::from_iter(changes),
        "together": Value::from_iter(together),
        "ended": Value::from_iter(ended),
    })
}

fn show_waiting(session: &Session, all: &Requests, review: &Review) {
    for (change, by) in all.changes() {
        println!("\n{}", review.summary(change));
        if let Operation::SetClient { client, record } = change
            && let Some(now) = review.clients.iter().find(|known| known.id == *client)
        {
            println!("    in place of {}", shown(now, &review.paths));
            if now.client.key != record.key {
                println!("    with ANOTHER KEY: ask its owner");
            }
        }
        for warning in warnings(session, all, review, change) {
            println!("    warning: {warning}");
        }
        for AdminRequest { administrator, until, .. } in by {
            println!("    asked for by {} until {}", review.name(*administrator), date(*until));
        }
        println!("    to agree: bftfs-node admin approve {}", digest(change));
    }
}

/// Lists what administrators ask for, after what has ended without effect.
pub(super) fn list_requests(session: &Session, as_json: bool) -> anyhow::Result<()> {
    let (all, guarded) = (session.requests()?, session.is_guarded()?);
    let review = review(session, all.with_ended().map(|it| &it.change))?;
    if as_json {
        println!("{}", to_json(session, &all, &review, guarded));
        return Ok(());
    }
    println!("{}", rule(all.needed));
    if guarded {
        println!("{GUARDED}");
    }
    for ended @ Ended { request, time, .. } in &all.ended {
        let (name, why) = (review.name(request.administrator), ended.reason().1);
        println!("\nNOT MADE: {}", review.summary(&request.change));
        println!("    the request of {name} ended at {}: {why}", date(*time));
    }
    show_waiting(session, &all, &review);
    for id in all.askers().into_iter().filter(|id| *id != session.id) {
        if let numbers @ [_, .., last] = &all.joint_numbers(id)[..] {
            println!("\nto agree to all {} requests of {}:", numbers.len(), review.name(id));
            println!("bftfs-node admin approve {last}");
        }
    }
    Ok(())
}

/// Sets how many administrators have to ask for a change. Several bind nobody while one can admit
/// a key, so the cluster is guarded first.
pub(super) fn set_approvals(session: &Session, needed: u32) -> anyhow::Result<()> {
    let administrators = session.administrators()?;
    // The replicas check this too, but the guard cannot be undone.
    ensure!(
        (1..=administrators.min(REQUESTS_MAX)).contains(&(needed as usize)),
        "{needed} administrators cannot be needed: there must be as many, and it can be 1 to \
         {REQUESTS_MAX}"
    );
    if session.file.is_joint() && needed < session.requests()?.needed {
        let replicas = session.agreed()?.file.count();
        let least = joint_approvals(replicas);
        ensure!(
            needed >= least,
            "the number was not changed: a joint cluster of {replicas} replicas needs {least} \
             approvals, one more than the faulty organisations that it tolerates"
        );
    }
    if needed > 1 {
        guard::ensure_guarded(session).inspect_err(|error| {
            if error.is::<Requested>() {
                eprintln!("the guard comes first: when it is approved, repeat this command");
            }
        })?;
    }
    match request(session, Operation::SetApprovals { needed })? {
        Ok(_) => println!("{}", rule(needed)),
        Err(Errno::EPERM) => bail!(NO_ADMINISTRATOR),
        Err(errno) => bail!("the number was not changed: {errno}"),
    }
    if needed > 1 {
        println!("{GUARDED}");
    }
    Ok(())
}

/// Asks for the changes with these numbers, which other administrators ask for.
pub(super) fn approve(
    session: &Session,
    numbers: &[String],
    unchecked: bool,
    as_json: bool,
) -> anyhow::Result<()> {
    let (all, mut changes, mut seen) = (session.requests()?, Vec::new(), BTreeSet::new());
    for number in parse_numbers(numbers)? {
        changes.extend(all.named(number)?.into_iter().filter(|it| seen.insert(digest(it))));
    }
    let review = review(session, all.waiting.iter().map(|it| &it.change))?;
    if let [change] = changes[..] {
        println!("{}", review.summary(change));
        return agree(session, change, unchecked, as_json);
    }
    // Changes of administrators would end the other requests.
    changes.sort_by_key(|change| (review.is_of_administrators(change), turn(change)));
    let (mut made, mut waiting) = (0, Vec::new());
    for change in &changes {
        println!("{}", review.summary(change));
        // It may have ended meanwhile, and must not become a new request.
        let waits = session.requests()?.named(digest(change)).map(drop);
        let agreed = waits.and_then(|()| agree(session, change, unchecked, as_json));
        match agreed.map_err(anyhow::Error::downcast::<Requested>) {
            Ok(()) => made += 1,
            Err(Ok(requested)) => waiting.push(requested),
            Err(Err(error)) if error.is::<Unconfirmed>() => return Err(error),
            Err(Err(error)) => eprintln!("not approved: {}: {error:#}", review.summary(change)),
        }
    }
    let (count, failed) = (changes.len(), changes.len() - made - waiting.len());
    println!("{made} of {count} changes are made");
    let last = waiting.pop_if(|_| failed == 0);
    for requested in waiting {
        let _status_of_the_last_counts = requested.report(as_json);
    }
    ensure!(failed == 0, "{failed} of {count} changes were not approved: see above");
    last.map_or(Ok(()), |requested| Err(requested.into()))
}

/// A client may need a retained directory, and a reservation both.
fn turn(change: &Operation) -> u8 {
    let reserves =
        matches!(change, Operation::ChangeHistory(HistoryChange::Reserve { balance: Some(_), .. }));
    if reserves { 2 } else { change.client_record().is_some().into() }
}

fn agree(
    session: &Session,
    change: &Operation,
    unchecked: bool,
    as_json: bool,
) -> anyhow::Result<()> {
    if let Operation::SetReplica { replica, key, address, former } = *change {
        let new = key.map(|key| ReplicaMember { key, address });
        let file = session.agreed()?.file;
        // Whoever asked may have left out these checks.
        new.map_or(Ok(()), |new| replicas::check(&file, replica, new))?;
        if key.is_none() {
            replicas::check_departure(session, &file)?;
        } else if former.is_none() {
            replicas::check_growth(session, &file)?;
        }
        if !unchecked {
            replicas::check_answers(session, &file, replica, new)?;
        }
        replicas::change_replica(session, replica, key, address, former)
    } else if change.client_record().is_some() {
        clients::write_client(session, change).inspect(|()| println!("the change is made"))
    } else if *change == Operation::Guard {
        guard::guard(session)
    } else if let Operation::RevokeClient { client } = change {
        clients::revoke(session, &client.to_string())
    } else if let Operation::SetApprovals { needed } = *change {
        set_approvals(session, needed)
    } else if let Operation::SetCapacity { bytes, inodes, memory_bytes } = *change {
        capacity::capacity(session, bytes, inodes, memory_bytes)
    } else if let Operation::RaiseLevel { level } = *change {
        level::raise_level(session, level, as_json)
    } else if let Operation::ChangeHistory(HistoryChange::Hold { path }) = change {
        retention::hold(session, path.clone())
    } else if let Operation::ChangeHistory(HistoryChange::Close { path }) = change {
        retention::close(session, path.clone())
    } else if let Operation::ChangeHistory(HistoryChange::EraseAll { path, asked, is_forced }) =
        change
    {
        erase::approve(session, path.clone(), (*asked, *is_forced), as_json)
    } else if let Operation::ChangeHistory(HistoryChange::Erase { .. }) = change {
        bail!(
            "this request of an earlier release would leave the contents in snapshots: ask anew \
             with `bftfs-node admin erase`"
        )
    } else if let Operation::ChangeHistory(change) = change {
        if let HistoryChange::Take { .. } = change {
            history::gather(session)?;
        }
        retention::check_stated(session, change)?;
        admission::check_reservation(session, change)?;
        history::change_history(session, change)
    } else {
        bail!("the replicas run another version")
    }
}

/// Reads the numbers of requests. The manual's examples are shortened, and are refused.
fn parse_numbers(texts: &[String]) -> anyhow::Result<Vec<Digest>> {
    let parse = |text: &String| match blake3::Hash::from_hex(text) {
        Ok(hash) => Ok(Digest(hash.into())),
        Err(_) => bail!(
            "{text:?} is not the number of a request: copy all {NUMBER_DIGITS} digits from {SEE}"
        ),
    };
    texts.iter().map(parse).collect()
}

pub(super) fn withdraw(session: &Session, which: &Withdraw) -> anyhow::Result<()> {
    let all = session.requests()?;
    let own = || all.with_ended().filter(|it| it.administrator == session.id);
    let chosen: Vec<_> = if which.all || which.ended {
        own().filter(|it| which.all || !all.waiting.contains(it)).collect()
    } else if which.changes.is_empty() {
        let expired = own().next().filter(|_| !all.allows_several);
        all.of(session.id).next_back().or(expired).into_iter().collect()
    } else {
        let numbers = parse_numbers(&which.changes)?;
        if let Some(number) = numbers.iter().find(|n| !own().any(|it| it.digest() == **n)) {
            bail!("you have no request {number}, so none was withdrawn: see {SEE}");
        }
        own().filter(|it| numbers.contains(&it.digest())).collect()
    };
    let nothing = if which.ended { "no request of yours has ended" } else { "you ask for nothing" };
    ensure!(!chosen.is_empty(), nothing);
    let (review, mut late) = (review(session, chosen.iter().map(|it| &it.change))?, Vec::new());
    for request in chosen {
        let (change, what) = (request.digest(), review.summary(&request.change));
        let one = Operation::WithdrawRequest { change };
        match session.send(if all.allows_several { one } else { Operation::Withdraw })? {
            Ok(_) => println!("your request was withdrawn\n    {what}"),
            Err(Errno::ENOENT) => late.push(what),
            Err(errno) => bail!("your request was not withdrawn: {errno}"),
        }
    }
    ensure!(late.is_empty(), "made or withdrawn meanwhile: {}", late.join("; "));
    Ok(())
}
