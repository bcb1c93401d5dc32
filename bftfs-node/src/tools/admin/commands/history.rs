//! `bftfs-node admin snapshot`, and what all changes of snapshots and retention share.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use bftfs_fs::history::{History, HistoryChange, HistoryQuestion, PLACES_MAX, SCHEDULED_MAX};
use bftfs_fs::{Operation, Response};
use bftfs_net::Clock;
use bftfs_node_server::history::{HistoryReport, NO_DELEGATIONS};
use bftfs_node_server::period::date;
use comfy_table::{Table, presets};
use serde_json::{Value, json};

use super::arguments::Command;
use super::change::request_patiently;
use super::diff;
use crate::tools::admin::connection::Session;
use crate::tools::admin::connection::clients::name_of;
use crate::tools::admin::wording::history::{SEE_LIST, describe, refusal};

const WAITING: &str = "waiting for the replicas; if room is short, mounts first have to return \
                       their delegations";
const ALONE: &str = "warning: one administrator alone can remove snapshots and end retention. To \
                     prevent that, appoint another and run `bftfs-node admin approvals 2`";
/// How long a snapshot waits for mounts.
const GATHERING: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(20);

pub(super) fn snapshot(session: &Session, command: Command, as_json: bool) -> anyhow::Result<()> {
    let change = match command {
        Command::List => return list_snapshots(session, as_json),
        Command::Diff(diff) => return diff::diff(session, &diff, as_json),
        Command::Take { name, keep, no_wait } => {
            if !no_wait {
                gather(session)?;
            }
            HistoryChange::Take { name, keep_secs: keep.0 }
        }
        Command::Remove { names } => HistoryChange::Remove { numbers: numbers(session, &names)? },
        Command::Schedule { name, every, keep } => {
            HistoryChange::Schedule { name, every_secs: every.0, keep_secs: keep.0 }
        }
        Command::Unschedule { name } => HistoryChange::Unschedule { name },
    };
    change_history(session, &change)
}

/// Has the mounts send their changes, and waits briefly for that.
pub(super) fn gather(session: &Session) -> anyhow::Result<()> {
    // Below level 4 they cannot be asked. Any other refusal meets the snapshot too.
    if session.send(Operation::Gather)?.is_err() {
        return Ok(());
    }
    let began = Instant::now();
    while let Ok(Response::Found(mounts @ 1..)) =
        session.send(Operation::AskHistory(HistoryQuestion::Awaited))?
    {
        if began.elapsed() >= GATHERING {
            eprintln!(
                "warning: {mounts} of the mounts did not answer within {GATHERING:?}, so the \
                 snapshot may lack what was not fsynced there. They are slow or cut off"
            );
            break;
        }
        thread::sleep(POLL);
    }
    Ok(())
}

/// The numbers of these snapshots, ascending. Others approve numbers, since a name can come to
/// stand for another snapshot.
fn numbers(session: &Session, names: &[String]) -> anyhow::Result<Vec<u64>> {
    let snapshots = session.history()?.snapshots;
    let number = |name: &String| {
        snapshots.iter().find(|it| it.name == *name).map(|it| it.number).with_context(|| {
            format!("there is no snapshot {name:?}, so none was removed: {SEE_LIST}")
        })
    };
    let mut numbers = names.iter().map(number).collect::<anyhow::Result<Vec<_>>>()?;
    numbers.sort_unstable();
    numbers.dedup();
    Ok(numbers)
}

/// Has a change made, or records that this administrator asks for it.
pub(super) fn change_history(session: &Session, change: &HistoryChange) -> anyhow::Result<()> {
    let (before, needed) = (session.history()?, session.requests()?.needed);
    let operation = Operation::ChangeHistory(change.clone());
    if let Err(errno) = request_patiently(session, operation, WAITING)? {
        let places = if session.retention()?.is_some() { PLACES_MAX } else { SCHEDULED_MAX };
        bail!("nothing was changed: {}", refusal(change, errno, &before, places));
    }
    println!("done: {}", describe(change, Some(&before)));
    let takes = matches!(change, HistoryChange::Take { .. } | HistoryChange::Schedule { .. });
    if takes && before.is_disk_short {
        eprintln!("warning: {NO_DELEGATIONS}");
    }
    let retains = matches!(
        change,
        HistoryChange::Retain { period_secs: 1.., .. }
            | HistoryChange::RetainWith { period_secs: 1.., .. }
            | HistoryChange::Hold { .. }
    );
    if needed == 1 && (takes || retains) {
        eprintln!("{ALONE}");
    }
    Ok(())
}

fn list_snapshots(session: &Session, as_json: bool) -> anyhow::Result<()> {
    let (history, clients) = (session.history()?, session.clients()?);
    let HistoryReport { schedules, bytes, stops_delegations, .. } = report(&history);
    if as_json {
        let snapshots = history.snapshots.iter().map(|snapshot| {
            let by = snapshot.taken_by;
            json!({
                "name": snapshot.name,
                "number": snapshot.number,
                "time": date(snapshot.time),
                "expires": snapshot.expires.map(date),
                "bytes": snapshot.bytes,
                "taken_by": by.map(|id| json!({ "id": id.0, "name": name_of(&clients, id) })),
            })
        });
        let list = json!({
            "snapshots": Value::from_iter(snapshots),
            "schedules": schedules,
            "bytes": bytes,
            "stops_delegations": stops_delegations,
        });
        println!("{list}");
        return Ok(());
    }
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_header(["snapshot", "taken", "by", "expires", "bytes"]);
    for snapshot in &history.snapshots {
        let by = snapshot.taken_by.map_or_else(|| "a schedule".into(), |id| name_of(&clients, id));
        let expires = snapshot.expires.map_or_else(|| "never".into(), date);
        let (name, bytes) = (snapshot.name.clone(), snapshot.bytes.to_string());
        table.add_row([name, date(snapshot.time), by, expires, bytes]);
    }
    match (history.snapshots.len(), bytes) {
        (0, 0) => println!("there are no snapshots"),
        (0, _) => println!("there are no snapshots; {bytes} bytes are being freed"),
        _ => println!(
            "{table}\n\nSnapshots take {bytes} bytes of the capacity. Only removing the oldest \
             frees all of its bytes:\nthose of a later one may belong to earlier ones, too."
        ),
    }
    schedules.iter().for_each(|schedule| println!("schedule {schedule}"));
    if history.is_disk_short {
        println!("{NO_DELEGATIONS}");
    }
    Ok(())
}

pub(super) fn report(history: &History) -> HistoryReport {
    HistoryReport::new(history, Clock::default().now().wall)
}
