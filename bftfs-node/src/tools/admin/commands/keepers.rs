//! Says what keeps the contents of a file when `erase` removes one of its names.

use anyhow::bail;
use bftfs_fs::history::HistoryQuestion;
use bftfs_fs::{Attributes, FileType, Ino, Operation, ROOT, Response};
use bftfs_node_server::history::quoted_path;
use bytes::Bytes;

use crate::tools::admin::connection::Session;
use crate::tools::admin::connection::past::{UNEXPECTED, directory, find_in_all};
use crate::tools::admin::connection::walk::{Tree, Visit, Walk};

/// How many other names of a file are shown.
const LINKS_MAX: u32 = 16;

fn ask(session: &Session, operation: Operation) -> anyhow::Result<Attributes> {
    let Response::Attributes(file) = session.send(operation)?? else { bail!(UNEXPECTED) };
    Ok(file)
}

/// A line about its other names, or its target. It is for a path that is not erased yet. The
/// search lists at most `budget` names.
pub(super) fn links(session: &Session, path: &Bytes, ino: Ino, mut budget: u64) -> Option<String> {
    let file = ask(session, Operation::Getattr { ino }).ok()?;
    if file.kind == FileType::Symlink {
        return Some("this is a symbolic link, and its target is not erased".into());
    }
    if file.kind == FileType::Directory || file.nlink < 2 {
        return None;
    }
    let (count, mut others) = (file.nlink, Vec::new());
    // No link leads out of a retained directory.
    let top = path.slice_ref(path.split(|&byte| byte == b'/').next()?);
    let mut search = || {
        let first = ask(session, Operation::Lookup { parent: ROOT, name: top.clone() })?;
        let mut walk = Walk::new(Tree::OnDemand(session, None), &top, Some(first));
        while others.len() < LINKS_MAX.min(count - 1) as usize
            && let Some(Visit { path: other, file }) = walk.step()?
        {
            if directory(&file).is_some() && file.size <= budget {
                budget -= file.size;
                walk.enter(&file, None)?;
            } else if file.ino == ino && other != *path {
                others.push(quoted_path(&other));
            }
        }
        anyhow::Ok(())
    };
    if search().is_err() || others.len() + 1 < count as usize {
        others.push(format!("`find -inum {ino}` on a mount lists all"));
    }
    let others = others.join(", ");
    Some(format!("the file has {count} names, and stays until all are erased: {others}"))
}

/// Lines about the snapshots that have the file, or another under its path. rsync and editors
/// replace a file by one with much the same contents.
pub(super) fn snapshots(session: &Session, path: &Bytes, ino: Ino) -> Vec<String> {
    let mut lines = Vec::new();
    let mut name = |what: &str, names: Vec<&str>| {
        lines.extend((!names.is_empty()).then(|| format!("{what}: {}", names.join(" "))));
    };
    let mut search = || {
        let answer = session.send(Operation::AskHistory(HistoryQuestion::Keepers { ino }))??;
        let Response::Snapshots(same) = answer else { bail!(UNEXPECTED) };
        name("these snapshots still have it", same.iter().map(|it| it.1.as_str()).collect());
        let history = session.history()?;
        let mut earlier = find_in_all(session, &history, ROOT, path)?;
        // Its directory may have had another path.
        if let Some(slash) = path.iter().rposition(|&byte| byte == b'/')
            && let Some(parent) = session.inode(&path.slice(..slash))
        {
            earlier.extend(find_in_all(session, &history, parent, &path.slice(slash + 1..))?);
        }
        earlier.retain(|it| it.1 != ino);
        earlier.sort_by_key(|(past, _)| past.snapshot.number);
        earlier.dedup_by_key(|(past, _)| past.snapshot.number);
        let earlier = earlier.iter().map(|(past, _)| past.snapshot.name.as_str()).collect();
        name("these snapshots have an earlier file with this path", earlier);
        Ok(())
    };
    if let Err(error) = search() {
        lines.push(format!("cannot tell all snapshots that have it: {error:#}"));
    }
    lines
}
