//! `bftfs-node admin expired`: the names that may be removed, in an order in which `rm -d` can.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsFd as _;

use anyhow::{Context as _, bail, ensure};
use bftfs_fs::history::HistoryQuestion;
use bftfs_fs::{Errno, Operation, Response};
use bftfs_node_server::history::quoted_path;
use bftfs_node_server::period::HistoryPeriod;
use clap::Args;
use serde_json::json;

use super::{arguments, retention};
use crate::tools::admin::connection::past::{UNEXPECTED, directory};
use crate::tools::admin::connection::walk::PATH_BYTES_MAX;
use crate::tools::admin::connection::{Session, TOO_EARLY};
use crate::tools::{progress::progress_names, text::shown};

#[derive(Args)]
#[command(after_help = "It needs an administrator that may act as root. Ages are measured by \
    the clock of periods, never by mtime, and a name can appear five minutes late. It leaves \
    out all below a directory that is too young, what is held or in a grace, empty files that \
    were made with mode 0, a directory to which a client is confined, and each directory above \
    a name that is left out.\n\n\
    --json prints a line with `path` and `inode` for each name. --null leaves out paths of \
    more than 4095 bytes, which rm cannot take, and warns. A pipe gets only whole paths, even if \
    the command is killed.")]
pub(super) struct Expired {
    #[command(flatten)]
    top: arguments::RetainedPath,
    /// Leave out what has grown or got a name within this time, such as 7y, whatever the period is
    #[arg(long, value_name = "TIME")]
    older_than: HistoryPeriod,
    /// For `xargs -0`: print the paths as they are, without the first /, and end each with NUL
    #[arg(long)]
    null: bool,
}

pub(super) fn expired(session: &Session, options: &Expired, as_json: bool) -> anyhow::Result<()> {
    let Expired { ref top, older_than: HistoryPeriod(older_than_secs), null } = *options;
    ensure!(!(null && as_json), "give only one of --json and --null");
    let (mut path, quoted) = (top.path.to_vec(), quoted_path(&top.path));
    let top = directory(&retention::found(session, &top.path)?)
        .with_context(|| format!("{quoted} is a file or a symbolic link: give a directory"))?;
    // A client cannot work without the directory to which it is confined.
    let roots = session.clients()?.into_iter().filter_map(|it| it.client.rule?.subtree);
    let (roots, bar) = (roots.collect::<BTreeSet<_>>(), progress_names("searching"));
    // A pipe takes a write of up to 4096 bytes whole or not at all. The buffer of `Stdout` would
    // split a path at a newline, and a list that broke off there would name another file.
    let mut out = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    // For each name on the way down: its inode, the last cookie below it, the length of its path,
    // and whether it is to be listed.
    let (mut open, mut has_long) = (vec![(top, 0, path.len(), false)], false);
    while let Some(&(directory, after, ..)) = open.last() {
        let question = HistoryQuestion::Expired { directory, after, older_than_secs };
        let part = match session.send(Operation::AskHistory(question))? {
            Ok(Response::Expired(part)) => part,
            // It was removed since the last answer.
            Err(Errno::ESTALE) if open.len() > 1 => {
                open.pop();
                continue;
            }
            Err(Errno::EOPNOTSUPP) => bail!(TOO_EARLY),
            Err(Errno::EACCES) => bail!("this needs an administrator whose rule lets it be root"),
            Err(errno) => bail!("cannot search {quoted}: {errno}"),
            Ok(_) => bail!(UNEXPECTED),
        };
        for next in part {
            let (ino, _, length, is_listed) = open.pop().context(UNEXPECTED)?;
            path.truncate(length);
            if let Some(it) = next {
                bar.inc(1);
                open.push((ino, it.cookie, length, is_listed));
                path.extend([b"/", &it.name[..]].concat());
                let is_due = it.is_expired && !roots.contains(&it.ino);
                // rm(1) refuses it. At a much longer one, xargs(1) drops the rest of the list.
                let is_long = null && path.len() > PATH_BYTES_MAX;
                has_long |= is_due && is_long;
                open.push((it.ino, 0, path.len(), is_due && !is_long));
            } else if is_listed {
                let text = format!("/{}", shown(&path));
                let object = as_json.then(|| json!({ "path": text, "inode": ino }).to_string());
                let text = object.unwrap_or(text);
                let line = if null { [&path[..], b"\0"] } else { [text.as_bytes(), b"\n"] };
                bar.suspend(|| out.write_all(&line.concat()))?;
            } else if let Some((.., is_listed)) = open.last_mut() {
                *is_listed = false;
            }
        }
    }
    bar.finish_and_clear();
    if has_long {
        eprintln!("warning: paths of more than {PATH_BYTES_MAX} bytes are left out with --null");
    }
    Ok(())
}
