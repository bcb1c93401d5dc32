//! `bftfs-node admin readmit`: lets the users back into a restored cluster (decision 0071).

use anyhow::{Context as _, bail, ensure};
use bftfs_fs::history::HistoryChange;
use bftfs_fs::{Operation, Readmission, RegisteredClient};
use bftfs_proto::Digest;
use bftfs_proto::types::ClientId;
use clap::Args;
use serde_json::{Value, json};

use super::change::{Requested, review};
use super::clients::{revoke, write_client};
use super::history::change_history;
use crate::tools::admin::connection::Session;

const SEE: &str = "see `bftfs-node admin readmit`";
const UNSIGNED: &str = "an archive or a copy of the cluster file can hold any key and rule. Check \
                        those in `bftfs-node admin readmit` with their users, and name them";

#[derive(Args)]
pub(super) struct Readmit {
    /// The ids or names of the clients
    #[arg(value_name = "CLIENT", conflicts_with = "all")]
    clients: Vec<String>,
    /// All that wait, unless they come from an archive, or only the cluster file had them
    #[arg(long)]
    all: bool,
    /// Revoke these first. `set --as-before` can still give them their rules back
    #[arg(long, value_name = "CLIENT", num_args = 1.., requires = "all")]
    except: Vec<String>,
}

/// A client that waits, with the record that it would get.
struct Waiting {
    id: ClientId,
    record: RegisteredClient,
    needs_name: bool,
}

impl Waiting {
    fn change(&self) -> Operation {
        Operation::SetClient { client: self.id, record: self.record.clone() }
    }
}

fn waiting(session: &Session) -> anyhow::Result<Vec<Waiting>> {
    let mut closed = session.succession()?.closed;
    let waiting = session.clients()?.into_iter().filter_map(|known| {
        let it = closed.remove(&known.id).filter(|it| it.readmission != Readmission::Revoked)?;
        let record = RegisteredClient { rule: Some(it.rule), ..known.client };
        Some(Waiting { id: known.id, record, needs_name: it.readmission == Readmission::ByName })
    });
    Ok(waiting.collect())
}

fn names(clients: &[&Waiting]) -> String {
    Vec::from_iter(clients.iter().map(|it| it.record.name.as_str())).join(", ")
}

pub(super) fn readmit(session: &Session, readmit: &Readmit, as_json: bool) -> anyhow::Result<()> {
    let waiting = waiting(session)?;
    if readmit.all {
        all(session, &waiting, &readmit.except)
    } else if readmit.clients.is_empty() {
        list(session, &waiting, as_json)
    } else {
        named(session, &waiting, &readmit.clients, as_json)
    }
}

fn list(session: &Session, waiting: &[Waiting], as_json: bool) -> anyhow::Result<()> {
    let key = |it: &Waiting| it.record.key.or_else(|| Some(session.file.clients.get(&it.id)?.key));
    if as_json {
        let all = waiting.iter().map(|it| {
            let Waiting { id, record: RegisteredClient { name, rule, .. }, needs_name } = it;
            let key = key(it).map(|key| Digest(key.0).to_string());
            json!({ "id": id.0, "name": name, "key": key, "rule": rule, "needs_name": needs_name })
        });
        println!("{}", Value::from_iter(all));
        return Ok(());
    }
    let changes = Vec::from_iter(waiting.iter().map(|it| {
        let record = RegisteredClient { key: key(it), ..it.record.clone() };
        Operation::SetClient { client: it.id, record }
    }));
    let review = review(session, &changes)?;
    changes.iter().for_each(|change| println!("{}", review.summary(change)));
    if changes.is_empty() {
        println!("no client waits for its readmission");
    }
    Ok(())
}

fn all(session: &Session, waiting: &[Waiting], except: &[String]) -> anyhow::Result<()> {
    ensure!(
        waiting.is_empty() || waiting.iter().any(|it| !it.needs_name),
        "nothing was changed: {UNSIGNED}"
    );
    let excepted = except.iter().map(|name| {
        let known = session.find_revoked(name)?;
        ensure!(known.client.rule.is_none(), "{name:?} has access: use `bftfs-node admin revoke`");
        Ok(known.id)
    });
    let excepted = excepted.collect::<anyhow::Result<Vec<_>>>().context("nothing was changed")?;
    let (out, rest): (Vec<_>, Vec<_>) = waiting.iter().partition(|it| excepted.contains(&it.id));
    out.iter().try_for_each(|it| revoke(session, &it.id.to_string()))?;
    let (unsigned, rest): (Vec<&Waiting>, Vec<_>) = rest.iter().partition(|it| it.needs_name);
    if !unsigned.is_empty() {
        eprintln!("warning: this leaves out {}: {UNSIGNED}", names(&unsigned));
    }
    if rest.is_empty() {
        println!("no client is left to readmit");
        return Ok(());
    }
    eprintln!("to readmit: {}", names(&rest));
    change_history(session, &HistoryChange::Readmit { clients: Vec::new() })
}

/// Each client is a change of its own, so that requests and log show its key.
fn named(
    session: &Session,
    waiting: &[Waiting],
    names: &[String],
    as_json: bool,
) -> anyhow::Result<()> {
    let mut ids = Vec::new();
    for name in names {
        let known = session.find_revoked(name).context("nothing was changed")?;
        match known.client.rule {
            Some(_) => println!("client {} {:?} has access already", known.id, known.client.name),
            None if waiting.iter().any(|it| it.id == known.id) => ids.push(known.id),
            None => bail!("nothing was changed: {name:?} is revoked, and does not wait: {SEE}"),
        }
    }
    let mut chosen = Vec::from_iter(waiting.iter().filter(|it| ids.contains(&it.id)));
    // Only so many requests can wait. With those of others first, each repetition gets further.
    let requests = session.requests()?;
    chosen.sort_by_key(|it| std::cmp::Reverse(requests.others(session.id, &it.change())));
    let mut last = None;
    for it @ Waiting { id, record, .. } in chosen {
        match write_client(session, &it.change()).map_err(anyhow::Error::downcast::<Requested>) {
            Ok(()) => println!("client {id} {:?} is readmitted", record.name),
            Err(Ok(requested)) => drop(last.replace(requested).map(|it| it.report(as_json))),
            Err(Err(error)) => {
                let (name, advice) = (&record.name, "administrators repeat this command in turn");
                return Err(error.context(format!("stopped at {name:?}; {advice}")));
            }
        }
    }
    last.map_or(Ok(()), |requested| Err(requested.into()))
}
