//! `bftfs-node admin authors`: who has added the bytes of retained files, and when.

use std::io::{self, BufWriter, Write as _};

use anyhow::{Context as _, bail, ensure};
use bftfs_fs::history::AuthorRun;
use bftfs_fs::{Attributes, Errno, FileType, Operation, ROOT, Response};
use bftfs_node_server::history::quoted_path;
use bytes::Bytes;
use serde_json::{Value, json};

use crate::tools::admin::connection::Session;
use crate::tools::admin::connection::TOO_EARLY;
use crate::tools::admin::connection::clients::KnownClient;
use crate::tools::admin::connection::past::{Past, refuse_link};
use crate::tools::admin::connection::walk::{Tree, Visit, Walk};
use crate::tools::admin::wording::runs::{action, exact_date, format_run, key_of};
use crate::tools::progress::progress_count;
use crate::tools::text::shown;

/// The end of `--help`.
pub(super) const HELP: &str = "`made` means that the file had these bytes when it got its name \
    or was changed in its grace, and `wrote` that they were appended. The time is that of the \
    first byte. The key is - if none was registered. The name ends in ? if only the id \
    matches, as after a new key or an import, and is - for an unknown client. --json prints an \
    object for each line.";
const NO_KEY: &str = "note: no key is recorded for a client that only the cluster file lists. For \
                      later bytes, run `bftfs-node admin set CLIENT --certificate FILE`";

fn to_json(path: &str, run: &AuthorRun, (name, has_other_key): (Option<&str>, bool)) -> Value {
    json!({
        "path": path,
        "start": run.start,
        "end": run.end,
        "action": action(run),
        "client": { "id": run.client.0, "name": name, "has_other_key": has_other_key },
        "key": key_of(run),
        "uid": run.uid,
        "time": exact_date(run.time),
    })
}

pub(super) fn authors(
    session: &Session,
    path: &[u8],
    snapshot: Option<&str>,
    as_json: bool,
) -> anyhow::Result<()> {
    let (snapshot, file) = find_authored(session, path, snapshot)?;
    if let Err(link) = refuse_link(&file, &[b"/", path].concat()) {
        eprintln!("warning: {link}");
    }
    let is_closed = |it: &io::Error| it.kind() == io::ErrorKind::BrokenPipe;
    let walk = Walk::new(Tree::OnDemand(session, snapshot), path, Some(file));
    match print_authors(session, walk, snapshot, as_json) {
        Err(error) if error.downcast_ref().is_some_and(is_closed) => Ok(()),
        printed => printed,
    }
}

fn print_authors(
    session: &Session,
    mut walk: Walk<'_>,
    snapshot: Option<u64>,
    as_json: bool,
) -> anyhow::Result<()> {
    let (clients, mut out) = (session.clients()?, BufWriter::new(io::stdout()));
    let (mut unknown, mut lacks_key) = (0_u64, false);
    // On a terminal, the lines show the progress.
    let bar = (!io::IsTerminal::is_terminal(out.get_ref())).then(|| progress_count("tracing"));
    while let Some(Visit { path, file }) = walk.step()? {
        let text = format!("/{}", shown(&path));
        let size = if file.kind == FileType::Regular { file.size } else { 0 };
        let mut first = size;
        let print = |run: &AuthorRun| {
            first = first.min(run.start);
            lacks_key |= run.key.is_none();
            let name = author_name(session, &clients, run);
            if as_json {
                return Ok(writeln!(out, "{}", to_json(&text, run, name))?);
            }
            let (name, doubt) = (name.0.unwrap_or("-"), if name.1 { "?" } else { "" });
            Ok(writeln!(out, "{} {} {name}{doubt}", text.replace(' ', "\\x20"), format_run(run))?)
        };
        let failed = || format!("cannot show the authors of {}", quoted_path(&path));
        session.for_each_run(file.ino, snapshot, print).with_context(failed)?;
        out.flush()?;
        unknown = unknown.saturating_add(first);
        bar.iter().for_each(|bar| bar.inc(size));
        if file.kind == FileType::Directory {
            walk.enter(&file, None).with_context(failed)?;
        }
    }
    drop(bar);
    if unknown > 0 {
        eprintln!("note: {unknown} bytes have no author: they were not retained at level 4");
    }
    if lacks_key {
        eprintln!("{NO_KEY}");
    }
    Ok(())
}

/// The present name of the client with the key of a run. If none has it, that of the client
/// with its id, and true: ids are used again after an import.
fn author_name<'a>(
    session: &Session,
    all: &'a [KnownClient],
    run: &AuthorRun,
) -> (Option<&'a str>, bool) {
    let key =
        |it: &KnownClient| it.client.key.or_else(|| Some(session.file.clients.get(&it.id)?.key));
    let by_key = all.iter().find(|it| run.key.is_some() && key(it) == run.key);
    let known = by_key.or_else(|| all.iter().find(|it| it.id == run.client));
    let name = known.map(|it| it.client.name.as_str()).filter(|name| !name.is_empty());
    (name, known.is_some() && run.key.is_some() && by_key.is_none())
}

/// The number of the snapshot, and the file.
fn find_authored(
    session: &Session,
    path: &[u8],
    snapshot: Option<&str>,
) -> anyhow::Result<(Option<u64>, Attributes)> {
    let (history, quoted) = (session.history()?, quoted_path(path));
    ensure!(session.retention()?.is_some(), TOO_EARLY);
    let number = |name| Past::named(session, &history, name).map(|it| it.snapshot.number);
    let snapshot = snapshot.map(number).transpose()?;
    let mut names = path.split(|&byte| byte == b'/').map(Bytes::copy_from_slice);
    let top = names.next().unwrap_or_default();
    // A snapshot may have a retained directory that is gone.
    ensure!(
        snapshot.is_some() || history.retained.iter().any(|it| it.name == top),
        "{quoted} is in no retained directory: leave out the mount point; see `bftfs-node \
         admin retained`"
    );
    let find = |parent, name| match session.read_in(snapshot, Operation::Lookup { parent, name })? {
        Ok(Response::Attributes(file)) => Ok(file),
        Err(Errno::ENOENT) => bail!("there is no {quoted}"),
        Err(Errno::ENOTDIR) => {
            bail!("{quoted} leads through a file or link: give the real path")
        }
        Err(errno) => bail!("cannot look up {quoted}: {errno}"),
        Ok(_) => bail!("the replicas sent an unexpected reply"),
    };
    Ok((snapshot, names.try_fold(find(ROOT, top)?, |above, name| find(above.ino, name))?))
}
