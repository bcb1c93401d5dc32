//! `bftfs-node admin guard` and `log`: approvals for clients and capacity, and who gave them.

use anyhow::{Context as _, bail};
use bftfs_fs::history::HistoryChange;
use bftfs_fs::{AdminLogEntry, Operation};
use bftfs_node_server::period::date;
use bftfs_proto::types::ClientId;
use serde_json::{Value, json};

use super::change::{request, review};
use super::clients::write_client;
use crate::tools::admin::connection::Session;
use crate::tools::admin::connection::TOO_EARLY;
use crate::tools::admin::connection::clients::OPERATORS;
use crate::tools::admin::wording::history::logged_removal;
use crate::tools::admin::wording::review::{GUARDED, describe_among};

pub(super) fn is_restore(change: &Operation) -> bool {
    matches!(change, Operation::ChangeHistory(HistoryChange::Restored { .. }))
}

pub(super) fn guard(session: &Session) -> anyhow::Result<()> {
    ensure_guarded(session)?;
    println!("the cluster is guarded: {GUARDED}");
    if session.requests()?.needed == 1 {
        println!("one administrator still suffices: see `bftfs-node admin approvals`");
    }
    Ok(())
}

pub(super) fn ensure_guarded(session: &Session) -> anyhow::Result<()> {
    let (guarded, _) = session.read_log(u64::MAX)?.context(TOO_EARLY)?;
    if !guarded {
        // Their access stays as it is. With a record, one administrator can still revoke them.
        for known in session.clients()?.iter().filter(|known| known.listed_only) {
            write_client(
                session,
                &Operation::SetClient { client: known.id, record: known.client.clone() },
            )?;
        }
        if let Err(errno) = request(session, Operation::Guard)? {
            bail!("the cluster is not guarded: {errno}");
        }
    }
    Ok(())
}

pub(super) fn show_log(session: &Session, as_json: bool) -> anyhow::Result<()> {
    let (guarded, entries) = session.read_log(0)?.context(TOO_EARLY)?;
    // The present periods and bounds are not those that these changes have replaced.
    let changes = entries.iter().map(|entry| &entry.change);
    let review = review(session, changes.filter(|it| matches!(it, Operation::SetClient { .. })))?;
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
                "what": logged_removal(&entry.change, &entries)
                    .unwrap_or_else(|| describe_among(&review.clients, &entry.change, None)),
                "asked_by": asked_by,
                "approved_by": Value::from_iter(entry.approved_by.iter().map(who)),
            })
        });
        println!("{}", json!({ "guarded": guarded, "entries": Value::from_iter(entries) }));
        return Ok(());
    }
    match entries.first().map(|first| first.number) {
        None if guarded || session.retention()?.is_some() => {
            println!("nothing has been changed yet");
        }
        None => println!("changes are logged from level 4, or after `bftfs-node admin guard`"),
        Some(1) => {}
        Some(first) => println!("the changes before number {first} are forgotten"),
    }
    for AdminLogEntry { number, time, change, asked_by, approved_by, .. } in &entries {
        let what = logged_removal(change, &entries).unwrap_or_else(|| review.summary(change));
        println!("{number} {} {what}", date(*time));
        let others: Vec<_> = approved_by.iter().map(name).collect();
        match others.join(", ").as_str() {
            _ if is_restore(change) => println!("    by {OPERATORS}"),
            "" => println!("    by {} alone", name(asked_by)),
            others => println!("    asked for by {}, approved by {others}", name(asked_by)),
        }
    }
    Ok(())
}
