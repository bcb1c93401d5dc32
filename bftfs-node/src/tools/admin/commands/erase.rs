//! `bftfs-node admin erase`: says what it covers, has it erased, and checks what is left.

mod survey;

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use bftfs_fs::history::{History, HistoryChange, NameVersion};
use bftfs_fs::{Errno, FileType, Ino, Operation, ROOT, Response, Time};
use bftfs_node_server::history::quoted_path;
use bytes::Bytes;
use clap::Args;
use serde_json::json;

use self::survey::{Survey, is_file, is_live, snapshots};
use super::arguments::RetainedPath;
use super::change::request;
use crate::tools::admin::connection::Session;
use crate::tools::admin::connection::past::{Past, UNEXPECTED, find_in_all};
use crate::tools::admin::wording::history::refused_path;
use crate::tools::progress::progress_records;
use crate::tools::text::plain;

const POLL: Duration = Duration::from_millis(100);
/// For how long an erasure may make no progress.
const PATIENCE: Duration = Duration::from_mins(5);
/// How many paths or snapshots a line names.
const SHOWN_MAX: usize = 12;
/// How many answers the list of requests waits for. Clients decide how many names there are.
const LISTED_ANSWERS_MAX: u64 = 32;

#[derive(Args)]
#[command(after_help = "A line `kept:` names each file that stays. --json prints `erased`, \
    `files`, `snapshots`, and `kept` with each `path`, `inode` and `reason`.\n\n\
    The reason is `linked` if the file has a name elsewhere: only its name here is removed. It \
    is `later` if the file was made, changed or lost a name after the first request, and \
    `held` if a hold covers it. It is `earlier` if it had this path in a directory that was \
    moved or removed since: erase it under its present path, or erase that directory.")]
pub(super) struct Erase {
    #[command(flatten)]
    target: RetainedPath,
    /// Erase a directory with all that is or was below it
    #[arg(long, short)]
    recursive: bool,
    /// Also erase files that snapshots have under other paths, and those that grow or change
    /// before the last approval. The others approve this too
    #[arg(long)]
    force: bool,
    /// Only say what would be erased
    #[arg(long)]
    dry_run: bool,
}

/// Why contents stay: a word for scripts, and a clause for people.
type Reason = (&'static str, &'static str);
const LINKED: Reason = ("linked", "it has another name, so erase that too");
const HELD: Reason = ("held", "a hold covers it");
const LATER: Reason = ("later", "it was made, changed or removed after the request, so ask again");
const EARLIER: Reason = ("earlier", "snapshots have it in a former directory, so erase that");

fn some_of(all: &[String], separator: &str) -> String {
    let more = all.len().checked_sub(SHOWN_MAX).filter(|it| *it > 0);
    let more = more.map(|it| format!(" and {it} more")).unwrap_or_default();
    all[..all.len().min(SHOWN_MAX)].join(separator) + &more
}

/// What an erasure will do.
struct Plan {
    /// How many files lose their contents, and in which snapshots.
    files: usize,
    snapshots: Vec<String>,
    /// The other paths of those files in snapshots.
    shared: Vec<String>,
    /// The live names elsewhere of the files that stay for that reason.
    links: BTreeMap<Ino, Vec<String>>,
    /// What approvers should know.
    warnings: Vec<String>,
}

impl Plan {
    fn of(session: &Session, survey: &mut Survey<'_>, asked: Time) -> anyhow::Result<Self> {
        let (linked, mut warnings) = (survey.linked(), Vec::new());
        let going =
            || survey.names.iter().filter(|it| !it.is_erased && !linked.contains_key(&it.ino));
        let covered = || going().filter(|it| is_file(it) && it.made <= asked);
        let snapshots = snapshots(&session.history()?, covered());
        let count = covered().map(|it| it.ino).collect::<BTreeSet<_>>().len();
        // Also those with other names, which another erasure may remove first.
        let files = survey.names.iter().filter(|it| is_file(it) && !it.is_erased);
        let files = files.map(|it| it.ino).collect();
        let mut warn = |what: &str, all: &[String], separator| {
            warnings
                .extend((!all.is_empty()).then(|| format!("{what}: {}", some_of(all, separator))));
        };
        let is_link =
            |it: &&NameVersion| it.directory == survey.parent && it.kind == FileType::Symlink;
        let links = going().filter(is_link).take(1).map(|it| quoted_path(&survey.path_of(it)));
        warn("this is a symbolic link, and its target is not erased", &Vec::from_iter(links), "");
        let directories: BTreeSet<_> = going().filter(|it| !is_file(it)).map(|it| it.ino).collect();
        let confined = session.clients()?.into_iter().filter_map(|it| {
            directories.contains(&it.client.rule?.subtree?).then(|| format!("{:?}", it.client.name))
        });
        warn(
            "these clients lose the directory to which they are confined",
            &Vec::from_iter(confined),
            " ",
        );
        let links = survey.links(&linked)?;
        let others = Vec::from_iter(links.values().flatten().cloned());
        warn("files keep their contents, as they have these names too", &others, ", ");
        let shared = survey.shared(&files)?;
        warn("it can also erase what snapshots have under these paths", &shared, ", ");
        let what = format!(
            "files to erase: {count}. No receipt can have them afterwards, so first make those of \
             the snapshots"
        );
        warn(&what, &snapshots, " ");
        survey.finish();
        Ok(Self { files: count, snapshots, shared, links, warnings })
    }
}

/// What an approver should know.
pub(super) fn warnings(session: &Session, path: &Bytes, asked: Time) -> Vec<String> {
    let plan = Survey::of(session, path, LISTED_ANSWERS_MAX)
        .and_then(|mut it| Plan::of(session, &mut it, asked));
    plan.map_or_else(
        |why| vec![format!("see `bftfs-node admin erase --dry-run`: {why:#}")],
        |it| it.warnings,
    )
}

pub(super) fn approve(
    session: &Session,
    path: Bytes,
    (asked, force): (Time, bool),
    as_json: bool,
) -> anyhow::Result<()> {
    let target = RetainedPath { path };
    run(session, &Erase { target, recursive: true, force, dry_run: false }, asked, as_json)
}

/// Joins the request of another administrator for this path, if one waits.
pub(super) fn erase(session: &Session, options: &Erase, as_json: bool) -> anyhow::Result<()> {
    // An interrupted command would otherwise ask anew for what is still being erased.
    if !options.dry_run {
        wait(session)?;
    }
    for other in session.requests()?.waiting.iter().filter(|it| it.administrator != session.id) {
        if let Operation::ChangeHistory(HistoryChange::EraseAll { path, asked, is_forced }) =
            &other.change
            && (path, *is_forced) == (&options.target.path, options.force)
        {
            return run(session, options, *asked, as_json);
        }
    }
    // This machine's clock may differ from the agreed time.
    let Response::Budget { time, .. } = session.send(Operation::Budget)?? else {
        bail!(UNEXPECTED)
    };
    run(session, options, time, as_json)
}

fn run(session: &Session, options: &Erase, asked: Time, as_json: bool) -> anyhow::Result<()> {
    let (path, quoted) = (&options.target.path, quoted_path(&options.target.path));
    let refused = |errno| format!("nothing was changed: {}", refused_path(path, errno));
    let mut before = Survey::of(session, path, u64::MAX)?;
    ensure!(!before.names.is_empty(), refused(Errno::ENOENT));
    let holds = session.retention()?.unwrap_or_default().holds;
    let holds: BTreeSet<_> = holds.into_iter().map(|it| it.ino).collect();
    if let Some(held) = before.names.iter().find(|it| is_live(it) && holds.contains(&it.ino)) {
        bail!("nothing was changed: {}", refused_path(&before.path_of(held), Errno::EPERM));
    }
    let plan = Plan::of(session, &mut before, asked)?;
    plan.warnings.iter().for_each(|line| eprintln!("warning: {line}"));
    let Plan { files, snapshots, shared, .. } = &plan;
    if options.dry_run {
        let plan = json!({ "files": files, "snapshots": snapshots, "other_paths": shared });
        println!("{}", if as_json { plan.to_string() } else { format!("files to erase: {files}") });
        return Ok(());
    }
    ensure!(
        options.recursive
            || before.names.iter().all(|it| it.directory == before.parent || it.is_erased),
        "nothing was changed: {quoted} is or was a directory with files: add --recursive"
    );
    ensure!(
        options.force || shared.is_empty(),
        "nothing was changed: a client may have linked the files of others into {quoted}. If \
         those paths are meant too, run `bftfs-node admin erase --force` with this path"
    );
    if before.names.iter().any(|it| is_live(it) || it.links == 0 && !it.is_erased) {
        let change =
            HistoryChange::EraseAll { path: path.clone(), asked, is_forced: options.force };
        request(session, Operation::ChangeHistory(change))?
            .map_err(refused)
            .map_err(anyhow::Error::msg)?;
    }
    let check = || {
        wait(session)?;
        report(session, (path, asked), &before, &plan, as_json)
    };
    let kept = check().context("the replicas go on erasing: repeat this to learn what is left")?;
    ensure!(kept == 0, "not all of {quoted} is erased: see above");
    Ok(())
}

fn wait(session: &Session) -> anyhow::Result<()> {
    let (bar, mut changed) = (progress_records("erasing"), Instant::now());
    while let (Some(progress), _) = survey::ask(session, &[])? {
        if progress != bar.position() {
            changed = Instant::now();
        }
        ensure!(changed.elapsed() < PATIENCE, "it does not get on: see `bftfs-node status`");
        bar.set_position(progress);
        thread::sleep(POLL);
    }
    bar.finish_and_clear();
    Ok(())
}

/// The files whose contents stay, each with a path that it has or had here.
fn kept(
    (before, after): (&Survey<'_>, &Survey<'_>),
    asked: Time,
) -> anyhow::Result<BTreeMap<Ino, (Vec<u8>, Reason)>> {
    let (named, mut kept) = (before.named()?, BTreeMap::new());
    let (live, past): (Vec<_>, Vec<_>) = after.names.iter().partition(|it| is_live(it));
    let reason = |it: &NameVersion| if it.made.max(it.changed) > asked { LATER } else { HELD };
    let live_ones = live.iter().map(|it| (after, *it, reason(it)));
    let linked =
        before.names.iter().filter(|it| named.contains(&it.ino)).map(|it| (before, it, LINKED));
    let past = past.into_iter().filter(|it| !it.is_erased);
    let past = past.map(|it| (after, it, if it.links > 0 { LINKED } else { reason(it) }));
    for (survey, name, reason) in live_ones.chain(linked).chain(past) {
        kept.entry(name.ino).or_insert_with(|| (survey.path_of(name), reason));
    }
    // A directory stays for the sake of its files.
    live.iter().for_each(|it| drop(kept.remove(&it.directory)));
    Ok(kept)
}

/// The files that snapshots have under this path, although its directory never had them.
fn earlier(
    session: &Session,
    history: &History,
    path: &Bytes,
    known: &Survey<'_>,
) -> anyhow::Result<Vec<Ino>> {
    let found = find_in_all(session, history, ROOT, path)
        .context("cannot check for former directories, which needs the right to read as root")?;
    let is_known = |ino| known.names.iter().any(|it| it.ino == ino && it.directory == known.parent);
    let stays = |(past, ino): &(Past<'_>, Ino)| !is_known(*ino) && past.erased(*ino).is_none();
    Ok(found.into_iter().filter(stays).map(|it| it.1).collect())
}

/// Returns the number of files that were kept.
fn report(
    session: &Session,
    (path, asked): (&Bytes, Time),
    before: &Survey<'_>,
    Plan { files, snapshots: lost, links, .. }: &Plan,
    as_json: bool,
) -> anyhow::Result<usize> {
    let (history, after) = (session.history()?, Survey::of(session, path, u64::MAX)?);
    let mut kept = kept((before, &after), asked)?;
    for ino in earlier(session, &history, path, &after)? {
        kept.entry(ino).or_insert_with(|| (path.to_vec(), EARLIER));
    }
    after.finish();
    if as_json {
        let kept = kept.iter().map(|(ino, (path, (reason, _)))| {
            json!({ "path": format!("/{}", plain(path)), "inode": ino, "reason": reason })
        });
        let kept = Vec::from_iter(kept);
        println!(
            "{}",
            json!({ "erased": kept.is_empty(), "files": files, "snapshots": lost, "kept": kept })
        );
        return Ok(kept.len());
    }
    eprintln!("the replicas keep the bytes until `bftfs-node purge` has run beside each");
    for (ino, (path, (_, why))) in &kept {
        let others = links.get(ino).map(|it| format!(": {}", some_of(it, ", ")));
        println!("kept: {}: {why}{}", quoted_path(path), others.unwrap_or_default());
    }
    if kept.is_empty() {
        let also =
            (!lost.is_empty()).then(|| format!(", also in the snapshots {}", some_of(lost, " ")));
        println!("done: {} is erased{}", quoted_path(path), also.unwrap_or_default());
    }
    // Nothing records that a file has replaced another, and has then got this name.
    let keepers = snapshots(&history, &after.beside);
    if !keepers.is_empty() {
        let paths: BTreeSet<_> =
            after.beside.iter().map(|it| quoted_path(&after.path_of(it))).collect();
        let (paths, keepers) = (some_of(&Vec::from_iter(paths), ", "), some_of(&keepers, " "));
        println!("note: the removed files {paths} beside it stay in the snapshots {keepers}");
    }
    Ok(kept.len())
}
