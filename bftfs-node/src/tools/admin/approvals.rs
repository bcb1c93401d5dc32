//! `bftfs-node admin approvals` and `approve`: changes for which several administrators have to
//! ask.

use std::collections::BTreeSet;
use std::fmt;
use std::process::ExitCode;

use anyhow::{bail, ensure};
use bftfs_fs::approvals::REQUESTS_MAX;
use bftfs_fs::history::HistoryChange;
use bftfs_fs::{AdminRequest, Errno, Operation};
use bftfs_net::cluster_file::ReplicaMember;
use bftfs_node_server::period::date;
use bftfs_proto::Digest;
use serde_json::{Value, json};

use super::guard::GUARDED;
use super::requests::{Ended, Requests, parse_numbers};
use super::review::{Review, describe};
use super::{NO_ADMINISTRATOR, Session, Unconfirmed, encode, replicas};

/// The exit status if a change waits for other administrators.
const REQUESTED: u8 = 3;

/// A change waits for other administrators. Ends a command as errors do.
#[derive(Debug)]
pub(super) struct Requested {
    pub(super) asked: u32,
    pub(super) needed: u32,
    /// The digest of the operation, by which others approve exactly this change.
    pub(super) change: Digest,
}

impl Requested {
    /// Says what others have to do.
    pub(super) fn report(&self, as_json: bool) -> ExitCode {
        let Self { asked, needed, change } = self;
        if as_json {
            let change = change.to_string();
            println!("{}", json!({ "asked": asked, "needed": needed, "change": change }));
        } else {
            println!("{self}");
        }
        ExitCode::from(REQUESTED)
    }
}

impl fmt::Display for Requested {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { asked, needed, change } = self;
        write!(
            f,
            "recorded: {asked} of {needed} administrators. Within a day, another one runs:\n\
             bftfs-node admin approve {change}"
        )
    }
}

impl std::error::Error for Requested {}

pub(super) fn digest(change: &Operation) -> Digest {
    Digest::of(&encode(change.clone()))
}

fn to_json(all: &Requests, review: &Review, guarded: bool) -> Value {
    let changes = all.changes().map(|(change, by)| {
        let by = by.into_iter().map(|AdminRequest { administrator, until, .. }| {
            json!({ "administrator": administrator.0, "until": date(*until) })
        });
        json!({
            "change": digest(change).to_string(),
            "what": describe(change, review.history.as_ref()),
            "summary": review.summary(change),
            "warnings": Value::from_iter(review.slips(change, all).into_iter().map(|it| it.what)),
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

fn show_waiting(all: &Requests, review: &Review) {
    for (change, by) in all.changes() {
        println!("\n{}", review.summary(change));
        if let Operation::SetClient { client, record } = change
            && let Some(now) = review.clients.iter().find(|known| known.id == *client)
        {
            println!("    in place of {}", now.shown(&review.paths));
            if now.client.key != record.key {
                println!("    with ANOTHER KEY: ask its owner");
            }
        }
        for slip in review.slips(change, all) {
            println!("    warning: {}", slip.what);
        }
        for AdminRequest { administrator, until, .. } in by {
            println!("    asked for by {} until {}", review.name(*administrator), date(*until));
        }
        println!("    to agree: bftfs-node admin approve {}", digest(change));
    }
}

impl Session {
    /// Lists what administrators ask for, after what has ended without effect.
    pub(super) fn list_requests(&self, as_json: bool) -> anyhow::Result<()> {
        let (all, guarded) = (self.requests()?, self.is_guarded()?);
        let review = self.review(all.with_ended().map(|it| &it.change))?;
        if as_json {
            println!("{}", to_json(&all, &review, guarded));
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
        show_waiting(&all, &review);
        for id in all.askers().into_iter().filter(|id| *id != self.id) {
            if let numbers @ [_, .., last] = &all.joint_numbers(id)[..] {
                println!("\nto agree to all {} requests of {}:", numbers.len(), review.name(id));
                println!("bftfs-node admin approve {last}");
            }
        }
        Ok(())
    }

    /// Sets how many administrators have to ask for a change.
    pub(super) fn set_approvals(&self, needed: u32) -> anyhow::Result<()> {
        match self.request(Operation::SetApprovals { needed })? {
            Ok(_) => println!("{}", rule(needed)),
            Err(Errno::EPERM) => bail!(NO_ADMINISTRATOR),
            Err(Errno::ERANGE) => bail!(
                "{needed} administrators cannot be needed: there must be as many, and it can be 1 \
                 to {REQUESTS_MAX}"
            ),
            Err(errno) => bail!("the number was not changed: {errno}"),
        }
        Ok(())
    }

    /// Asks for the changes with these numbers, which other administrators ask for.
    pub(super) fn approve(
        &self,
        numbers: &[String],
        unchecked: bool,
        as_json: bool,
    ) -> anyhow::Result<()> {
        let (all, mut changes, mut seen) = (self.requests()?, Vec::new(), BTreeSet::new());
        for number in parse_numbers(numbers)? {
            changes.extend(all.named(number)?.into_iter().filter(|it| seen.insert(digest(it))));
        }
        let review = self.review(changes.iter().copied())?;
        if let [change] = changes[..] {
            println!("{}", review.summary(change));
            return self.agree(change, unchecked, as_json);
        }
        // These would end the other requests.
        changes.sort_by_key(|change| review.is_of_administrators(change));
        let (mut made, mut waiting) = (0, Vec::new());
        for change in &changes {
            println!("{}", review.summary(change));
            // It may have ended meanwhile, and must not become a new request.
            let waits = self.requests()?.named(digest(change)).map(drop);
            let agreed = waits.and_then(|()| self.agree(change, unchecked, as_json));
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
            requested.report(as_json);
        }
        ensure!(failed == 0, "{failed} of {count} changes were not approved: see above");
        last.map_or(Ok(()), |requested| Err(requested.into()))
    }

    fn agree(&self, change: &Operation, unchecked: bool, as_json: bool) -> anyhow::Result<()> {
        if let Operation::SetReplica { replica, key, address, former } = *change {
            let new = key.map(|key| ReplicaMember { key, address });
            let file = self.agreed()?.file;
            // Whoever asked may have left out this check.
            new.map_or(Ok(()), |new| replicas::check(&file, replica, new))?;
            if !unchecked {
                self.check_answers(&file, replica, new)?;
            }
            self.change_replica(replica, key, address, former)
        } else if let Operation::SetClient { client, record } = change {
            self.write_client(*client, record).inspect(|()| println!("the change is made"))
        } else if *change == Operation::Guard {
            self.guard()
        } else if let Operation::RevokeClient { client } = change {
            self.revoke(&client.to_string())
        } else if let Operation::SetApprovals { needed } = *change {
            self.set_approvals(needed)
        } else if let Operation::SetCapacity { bytes, inodes, memory_bytes } = *change {
            self.capacity(bytes, inodes, memory_bytes)
        } else if let Operation::RaiseLevel { level } = *change {
            self.raise_level(level, as_json)
        } else if let Operation::ChangeHistory(change) = change {
            if let HistoryChange::Take { .. } = change {
                self.gather()?;
            }
            self.change_history(change)
        } else {
            bail!("the replicas run another version")
        }
    }
}

pub(super) fn rule(needed: u32) -> String {
    match needed {
        1 => "one administrator changes replicas and administrators".to_owned(),
        _ => format!(
            "{needed} administrators have to ask for a change of replicas, administrators, \
             schedules or periods, to remove a snapshot, and to raise the level"
        ),
    }
}
