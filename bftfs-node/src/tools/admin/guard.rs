//! `bftfs-node admin guard` and `log`: approvals for clients and capacity, and who gave them.

use anyhow::{Context as _, bail};
use bftfs_fs::history::HistoryChange;
use bftfs_fs::{AdminLogEntry, Errno, Operation, Response, Rule};
use bftfs_node_server::period::date;
use bftfs_proto::types::ClientId;
use serde_json::{Value, json};

use super::review::describe_among;
use super::{NO_ADMINISTRATOR, Session};

/// What guarding means.
pub(super) const GUARDED: &str = "approvals also cover the access of clients and the capacity, and \
                                  changes are logged";
const TOO_EARLY: &str = "this needs a cluster of level 2: see `bftfs-node status`";
pub(super) const OPERATORS: &str = "the operators of the replicas";

fn is_restore(change: &Operation) -> bool {
    matches!(change, Operation::ChangeHistory(HistoryChange::Restored { .. }))
}

impl Session {
    /// Whether the cluster is guarded, and its log after a number. `None` below level 2.
    fn read_log(&self, after: u64) -> anyhow::Result<Option<(bool, Vec<AdminLogEntry>)>> {
        match self.request(Operation::AdminLog { after })? {
            Ok(Response::AdminLog { guarded, entries }) => Ok(Some((guarded, entries))),
            Err(Errno::EOPNOTSUPP) => Ok(None),
            Err(Errno::EPERM) => bail!(NO_ADMINISTRATOR),
            Err(errno) => bail!("cannot read the log: {errno}"),
            Ok(_) => bail!("the replicas sent an unexpected reply"),
        }
    }

    pub(super) fn is_guarded(&self) -> anyhow::Result<bool> {
        Ok(self.read_log(u64::MAX)?.is_some_and(|(guarded, _)| guarded))
    }

    /// The last rule that the log has of a client.
    pub(super) fn logged_rule(&self, id: ClientId) -> anyhow::Result<Option<Rule>> {
        let (_, entries) = self.read_log(0)?.unwrap_or_default();
        Ok(entries.into_iter().rev().find_map(|entry| {
            let Operation::SetClient { client, record } = entry.change else { return None };
            record.rule.filter(|_| client == id)
        }))
    }

    pub(super) fn guard(&self) -> anyhow::Result<()> {
        let (guarded, _) = self.read_log(u64::MAX)?.context(TOO_EARLY)?;
        if !guarded {
            // Their access stays as it is. With a record, one administrator can still revoke them.
            for known in self.clients()?.iter().filter(|known| known.listed_only) {
                self.write_client(known.id, &known.client)?;
            }
            if let Err(errno) = self.request(Operation::Guard)? {
                bail!("the cluster is not guarded: {errno}");
            }
        }
        println!("the cluster is guarded: {GUARDED}");
        if self.requests()?.needed == 1 {
            println!("one administrator still suffices: see `bftfs-node admin approvals`");
        }
        Ok(())
    }

    pub(super) fn show_log(&self, as_json: bool) -> anyhow::Result<()> {
        let (guarded, entries) = self.read_log(0)?.context(TOO_EARLY)?;
        // The present periods and bounds are not those that these changes have replaced.
        let changes = entries.iter().map(|entry| &entry.change);
        let review = self.review(changes.filter(|it| matches!(it, Operation::SetClient { .. })))?;
        let name = |id: &ClientId| review.name(*id);
        if as_json {
            let who = |id: &ClientId| json!({ "id": id.0, "name": name(id) });
            let entries = entries.iter().map(|entry| {
                let asked_by = if is_restore(&entry.change) {
                    json!({ "id": null, "name": OPERATORS })
                } else {
                    who(&entry.asked_by)
                };
                json!({
                    "number": entry.number,
                    "time": date(entry.time),
                    "what": describe_among(&review.clients, &entry.change, None),
                    "asked_by": asked_by,
                    "approved_by": Value::from_iter(entry.approved_by.iter().map(who)),
                })
            });
            println!("{}", json!({ "guarded": guarded, "entries": Value::from_iter(entries) }));
            return Ok(());
        }
        match entries.first().map(|first| first.number) {
            None if guarded || self.retention()?.is_some() => {
                println!("nothing has been changed yet");
            }
            None => println!("changes are logged from level 4, or after `bftfs-node admin guard`"),
            Some(1) => {}
            Some(first) => println!("the changes before number {first} are forgotten"),
        }
        for AdminLogEntry { number, time, change, asked_by, approved_by, .. } in &entries {
            println!("{number} {} {}", date(*time), review.summary(change));
            let others: Vec<_> = approved_by.iter().map(name).collect();
            match others.join(", ").as_str() {
                _ if is_restore(change) => println!("    by {OPERATORS}"),
                "" => println!("    by {} alone", name(asked_by)),
                others => println!("    asked for by {}, approved by {others}", name(asked_by)),
            }
        }
        Ok(())
    }
}
