//! `bftfs-node admin raise-level`: uses what this release adds although a replica does not report
//! that it can (decision 0019).

use anyhow::{Context as _, bail};
use bftfs_client::{LAST_RELEASED_LEVEL, LEVEL_PROBE};
use bftfs_fs::{AdminRequest, Errno, LEVEL, Operation, Response, Time, level_approval};
use bftfs_proto::types::ReplicaId;
use serde_json::json;

use super::change::{Requested, request};
use super::clients::write_client;
use crate::tools::admin::connection::{NO_ADMINISTRATOR, Session};
use crate::tools::admin::wording::review::WARNING;

/// The level to ask for. No client learns what the replicas have reported, and they may all be of
/// the last release. So an older cluster first rises to the level of that.
pub(super) fn next(session: &Session) -> anyhow::Result<u32> {
    let is_below = session.send(LEVEL_PROBE)? == Err(Errno::EOPNOTSUPP);
    Ok(if is_below { LAST_RELEASED_LEVEL } else { LEVEL })
}

/// Raises the level, or records that this administrator asks for that.
pub(super) fn raise_level(session: &Session, level: u32, as_json: bool) -> anyhow::Result<()> {
    let (agreed, below) = match try_raise(session, level)? {
        Some(raised) => raised,
        None => ask_for_level(session, level)?,
    };
    if as_json {
        if !below.is_empty() {
            eprintln!("the level is raised: {WARNING}");
        }
        let below: Vec<u32> = below.iter().map(|id| id.0).collect();
        println!("{}", json!({ "level": agreed, "below": below }));
        return Ok(());
    }
    println!("the cluster is at level {agreed}");
    for id in below {
        println!(
            "replica {id} has not reported that level. With an older program it counts as \
             faulty, and the cluster tolerates one fault fewer: upgrade or replace it"
        );
    }
    Ok(())
}

/// The agreed level and the replicas below it, or `None` if approvals or reports are missing.
fn try_raise(session: &Session, level: u32) -> anyhow::Result<Option<(u32, Vec<ReplicaId>)>> {
    match request(session, Operation::RaiseLevel { level })? {
        Ok(Response::Level { agreed, below }) => Ok(Some((agreed, below))),
        Err(Errno::EOPNOTSUPP | Errno::EAGAIN) => Ok(None),
        Err(Errno::EPERM) => bail!(NO_ADMINISTRATOR),
        Err(errno) => bail!("the level was not raised: {errno}"),
        Ok(_) => bail!("the replicas sent an unexpected reply"),
    }
}

/// Records this administrator's approval if too few others ask for the level.
fn ask_for_level(session: &Session, level: u32) -> anyhow::Result<(u32, Vec<ReplicaId>)> {
    let change = Operation::RaiseLevel { level };
    let requests = session.requests()?;
    let (asked, needed) = (requests.others(session.id, &change) + 1, requests.needed);
    if asked >= needed {
        bail!(
            "the level was not raised: all but f replicas must have reported level {level}. \
             Upgrade more of them; `bftfs-node status` on an upgraded one names the rest"
        );
    }
    approve_level(session, level)?;
    // Another administrator may have asked meanwhile.
    if let Some(raised) = try_raise(session, level)? {
        return Ok(raised);
    }
    eprintln!("when the level is raised, {WARNING}");
    let sent = AdminRequest { administrator: session.id, change, until: Time::default() };
    Err(Requested::new((asked, needed), &sent, &session.requests()?).into())
}

fn approve_level(session: &Session, level: u32) -> anyhow::Result<()> {
    let known = session.clients()?.into_iter().find(|known| known.id == session.id);
    let record = known.context(NO_ADMINISTRATOR)?.client;
    match request(session, level_approval(session.id, record.clone(), level)) {
        Err(error) => error.downcast::<Requested>().map(drop),
        // One administrator suffices by now, so the name was changed.
        Ok(Ok(_)) => write_client(session, &Operation::SetClient { client: session.id, record }),
        Ok(Err(errno)) => bail!("the approval was not recorded: {errno}"),
    }
}
