//! `bftfs-dev watch`: merges what the replicas record of the agreement.

mod diagram;
mod steps;

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;
use std::process::{Child, Command};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use bftfs_ops::OperatorCommand;
use bftfs_ops::trace::TraceEvents;
use signal_hook::consts::{SIGINT, SIGTERM};

use crate::cluster::DevCluster;
use diagram::Diagram;
use steps::{HEADER, Steps};

/// How to read the output.
pub const LEGEND: &str = "\
A line joins equal messages, and has the time of the first. Numbers under `from` and `to` are \
replicas. Names of files and contents are never shown.

  request, reply                 a client's operation, and the answers
  read-only                      a request that is answered without the three phases
  relay                          a request that a replica passes on, or makes itself
  pre-prepare, prepare, commit   the three phases; unlike the paper's, the primary prepares too
  decided                        tells a replica that lags what was committed
  checkpoint, stable             signed digests of the state, and who has a quorum of them
  suspect, view-change, new-view the replacement of a primary
  EQUIVOCATION                   replicas have received different proposals for one number

Most calls of the default mount need no message. To see them all, mount with
`--mode strict DIR -- -o cache=none`.";

/// The pause between two questions to a replica.
const POLL: Duration = Duration::from_millis(100);
/// A line waits so long for equal messages, and for earlier ones that other replicas report.
const HOLD: Duration = Duration::from_millis(500);
/// Messages still belong to a command for so long after its end: commits follow the replies.
const AFTERMATH: Duration = Duration::from_secs(1);
/// Maximum number of answers that wait to be shown.
const ANSWERS_MAX: usize = 64;

/// What the thread that asks a replica has learnt.
enum News {
    Events(TraceEvents),
    /// The events of this replica are missing before this time.
    Gap(u32, u64),
    /// This replica has stopped answering at this time.
    Silent(u32, u64),
}

/// Prints the agreement until SIGINT or SIGTERM, or until `command` has ended unless that is empty.
/// Then draws it into the file `svg`.
///
/// # Errors
/// If no replica answers, the file cannot be written, or the command fails.
pub fn run(cluster: &DevCluster, command: &[OsString], svg: Option<&Path>) -> Result<()> {
    // The first question makes a replica record.
    let first = (0..cluster.replicas()).map(|id| fetch(&cluster.socket(id), u64::MAX));
    let first: Vec<_> = first.collect();
    if first.iter().all(Result::is_err) {
        let dir = cluster.dir().display();
        let why = first.into_iter().collect::<Result<Vec<_>>>();
        return why.map(drop).with_context(|| format!("no replica in {dir} can be watched"));
    }
    let cannot_write = |path: &Path| format!("cannot write {}", path.display());
    let file =
        svg.map(|path| File::create(path).with_context(|| cannot_write(path))).transpose()?;
    let ends = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, ends.clone()).context("cannot handle signals")?;
    }
    let (began, (sender, news)) = (now(), mpsc::sync_channel(ANSWERS_MAX));
    for id in 0..cluster.replicas() {
        let (socket, sender, ends) = (cluster.socket(id), sender.clone(), ends.clone());
        thread::spawn(move || follow(id, &socket, began, &sender, &ends));
    }
    drop(sender);
    crate::say(HEADER);
    let mut child = command.split_first().map(start).transpose()?;
    let mut diagram = file.as_ref().map(|_| Diagram::new(cluster.replicas()));
    show(&news, &ends, child.as_mut(), diagram.as_mut())?;
    if let (Some(path), Some(mut file), Some(diagram)) = (svg, file, diagram) {
        file.write_all(diagram.draw().as_bytes()).with_context(|| cannot_write(path))?;
    }
    if let Some(status) = child.as_mut().map(Child::try_wait).transpose()?.flatten() {
        ensure!(status.success(), "{} failed ({status})", command[0].display());
    }
    Ok(())
}

fn start((program, arguments): (&OsString, &[OsString])) -> Result<Child> {
    let child = Command::new(program).args(arguments).spawn();
    child.with_context(|| format!("cannot run {}", program.display()))
}

/// Prints steps until all threads have asked for the last time.
fn show(
    news: &Receiver<News>,
    ends: &AtomicBool,
    mut child: Option<&mut Child>,
    mut diagram: Option<&mut Diagram>,
) -> Result<()> {
    let (mut steps, mut ended) = (Steps::default(), None);
    loop {
        let next = news.recv_timeout(POLL);
        let is_last = matches!(next, Err(mpsc::RecvTimeoutError::Disconnected));
        for news in next.into_iter().chain(news.try_iter().take(ANSWERS_MAX)) {
            match news {
                News::Events(trace) => trace.events.into_iter().for_each(|it| steps.add(it)),
                News::Gap(id, at) => steps.note(at, id, "gap", "its earlier messages are missing"),
                News::Silent(id, at) => steps.note(at, id, "silent", "it does not answer"),
            }
        }
        let until = if is_last { u64::MAX } else { now().saturating_sub(nanos(HOLD)) };
        for step in steps.take(until) {
            let is_unread = writeln!(io::stdout(), "{step}").is_err();
            if let Some(diagram) = &mut diagram {
                diagram.add(step);
            } else if is_unread && child.is_none() {
                return Ok(());
            }
        }
        if is_last {
            return Ok(());
        }
        if let Some(child) = &mut child
            && child.try_wait()?.is_some()
            && ended.get_or_insert_with(Instant::now).elapsed() >= AFTERMATH
        {
            ends.store(true, Ordering::Relaxed);
        }
    }
}

/// Asks a replica again and again, and once more when the watch `ends`. Each has a thread, because
/// one that hangs must not hold up the others.
fn follow(id: u32, socket: &Path, mut after: u64, news: &SyncSender<News>, ends: &AtomicBool) {
    let mut answers = true;
    loop {
        let is_last = ends.load(Ordering::Relaxed);
        let mut learnt = Vec::new();
        if let Ok(trace) = fetch(socket, after) {
            answers = true;
            if trace.complete_after > after {
                after = trace.complete_after;
                learnt.push(News::Gap(id, after));
            }
            after = trace.events.last().map_or(after, |event| event.at);
            learnt.push(News::Events(trace));
        } else if std::mem::take(&mut answers) {
            learnt.push(News::Silent(id, now()));
        }
        if learnt.into_iter().any(|it| news.send(it).is_err()) || is_last {
            return;
        }
        thread::sleep(POLL);
    }
}

fn fetch(socket: &Path, after: u64) -> Result<TraceEvents> {
    Ok(serde_json::from_str(&bftfs_ops::ask(socket, OperatorCommand::Trace { after })?)?)
}

/// The time as the replicas give it. They all run on this machine.
fn now() -> u64 {
    nanos(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
}

fn nanos(time: Duration) -> u64 {
    time.as_nanos().try_into().unwrap_or(u64::MAX)
}
