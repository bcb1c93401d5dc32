//! `bftfs-node admin retain`, `retained`, `hold` and `close`.

use anyhow::{Context as _, bail, ensure};
use bftfs_fs::history::{HistoryChange, HistoryQuestion};
use bftfs_fs::{Attributes, Errno, FileType, Operation, Response};
use bftfs_node_server::history::quoted_path;
use bftfs_node_server::period::{HistoryPeriod, date};
use bytes::Bytes;
use serde_json::json;

use super::arguments::Retain;
use super::history::{change_history, report};
use crate::tools::admin::connection::past::refuse_link;
use crate::tools::admin::connection::{NO_ADMINISTRATOR, Session};
use crate::tools::admin::wording::history::refused_path;
use crate::tools::text;

pub(super) fn retain(session: &Session, retain: Retain) -> anyhow::Result<()> {
    let Retain { name, period: HistoryPeriod(period_secs), owner, append_only, grace } = retain;
    let is_new = is_new(session, &name)?;
    let change = match (append_only.or_else(|| is_new.then_some(true)), grace.map(|grace| grace.0))
    {
        (None, None) => HistoryChange::Retain { name, period_secs, owner },
        (is_append_only, grace_secs) => {
            HistoryChange::RetainWith { name, period_secs, owner, is_append_only, grace_secs }
        }
    };
    change_history(session, &change)
}

fn is_new(session: &Session, name: &Bytes) -> anyhow::Result<bool> {
    Ok(session.history()?.retained.iter().all(|it| it.name != name))
}

/// Refuses to approve a new directory that would not be append-only although nobody has said so.
/// An earlier release asks for that, and so does a request whose directory was removed since.
pub(super) fn check_stated(session: &Session, change: &HistoryChange) -> anyhow::Result<()> {
    if let HistoryChange::Retain { name, .. }
    | HistoryChange::RetainWith { name, is_append_only: None, .. } = change
    {
        ensure!(
            !is_new(session, name)? || session.retention()?.is_none(),
            "the new directory {} would not be append-only: ask for it yourself with `bftfs-node \
             admin retain`, and have the others approve that",
            quoted_path(name)
        );
    }
    Ok(())
}

/// Warns first, so that an administrator whose request has to wait learns it too.
pub(super) fn hold(session: &Session, path: Bytes) -> anyhow::Result<()> {
    let top = path.slice(..path.iter().position(|&byte| byte == b'/').unwrap_or(path.len()));
    let file = found_unless_link(session, &path)?;
    if file.kind == FileType::Directory
        && let top = found(session, &top)?
        && let Some(retention) = session.retention()?
        && retention.terms.iter().any(|(ino, terms)| *ino == top.ino && terms.grace_secs > 0)
    {
        eprintln!(
            "warning: new files below a hold get no grace, so uploads that rename or rewrite \
             them fail, and can leave temporary files. Use `rsync --inplace` there"
        );
    }
    change_history(session, &HistoryChange::Hold { path })
}

pub(super) fn close(session: &Session, path: Bytes) -> anyhow::Result<()> {
    found_unless_link(session, &path)?;
    change_history(session, &HistoryChange::Close { path })
}

fn found_unless_link(session: &Session, path: &Bytes) -> anyhow::Result<Attributes> {
    let file = found(session, path)?;
    refuse_link(&file, &[b"/", &path[..]].concat()).context("nothing was changed")?;
    Ok(file)
}

pub(super) fn found(session: &Session, path: &Bytes) -> anyhow::Result<Attributes> {
    match session.send(Operation::AskHistory(HistoryQuestion::Find { path: path.clone() }))? {
        Ok(Response::Attributes(file)) => Ok(file),
        Err(Errno::EPERM) => bail!(NO_ADMINISTRATOR),
        Err(errno) => bail!("nothing was changed: {}", refused_path(path, errno)),
        Ok(_) => bail!("the replicas sent an unexpected reply"),
    }
}

pub(super) fn list_retained(session: &Session, as_json: bool) -> anyhow::Result<()> {
    let (history, retention) = (session.history()?, session.retention()?.unwrap_or_default());
    let (mut objects, mut lines) = (Vec::new(), Vec::new());
    for (directory, shown) in history.retained.iter().zip(report(&history).retained) {
        let terms = retention.terms.iter().find(|(top, _)| *top == directory.ino);
        let terms = terms.map(|(_, terms)| *terms).unwrap_or_default();
        let (mut object, mut words) = (json!(shown), vec![shown.to_string()]);
        if terms.is_append_only {
            object["append_only"] = true.into();
            words.push("append-only".into());
        }
        if terms.grace_secs > 0 {
            object["grace_secs"] = terms.grace_secs.into();
            words.push(format!("grace {}", HistoryPeriod(terms.grace_secs)));
        }
        lines.push(words.join(", "));
        let mut holds = Vec::new();
        for hold in retention.holds.iter().filter(|hold| hold.top == directory.ino) {
            let (path, since) = (text::plain(&hold.path), date(hold.since));
            lines.push(format!("    {} on hold since {since}", quoted_path(&hold.path)));
            holds.push(json!({ "path": format!("/{path}"), "since": since }));
        }
        if !holds.is_empty() {
            object["holds"] = holds.into();
        }
        objects.push(object);
    }
    if as_json {
        println!("{}", json!({ "retained": objects }));
    } else if lines.is_empty() {
        println!("there are no retained directories");
    } else {
        println!("{}", lines.join("\n"));
    }
    Ok(())
}
