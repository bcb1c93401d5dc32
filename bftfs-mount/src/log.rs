//! Where the log goes: to a file, to standard error, or from the background to syslog(3).

use std::fs::OpenOptions;
use std::io::{self, IsTerminal as _, Write as _, stderr};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use anyhow::Context as _;
use bftfs_net::log::Lines;
use bftfs_ops::log::QueuedLog;
use syslog_tracing::{Facility, Options, Syslog};
use tracing::callsite::{DefaultCallsite, Identifier};
use tracing::field::FieldSet;
use tracing::metadata::Kind;
use tracing::{Level, Metadata};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::{self, MakeWriter};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

/// The log filter without `RUST_LOG`.
const FILTER: &str = "info,fuser=error";
/// The mode of a new log, which names files.
const MODE: u32 = 0o600;
const NO_THREAD: &str = "cannot start the thread that writes the log";

/// Writes the last lines when it is dropped.
#[derive(Debug)]
pub(crate) struct Log;

impl Drop for Log {
    fn drop(&mut self) {
        bftfs_ops::log::flush();
    }
}

/// Starts the log. A process in the background also has standard error until it serves.
pub(crate) fn start(path: Option<&Path>, is_background: bool) -> anyhow::Result<Log> {
    let has_colours = path.is_none() && !is_background && stderr().is_terminal();
    let (mut main, mut syslog) = (QueuedLog::stderr().context(NO_THREAD)?, None);
    bftfs_ops::log::report_panics();
    if let Some(path) = path {
        let file = OpenOptions::new().append(true).create(true).mode(MODE).open(path);
        let mut file = file.with_context(|| format!("cannot log to {}", path.display()))?;
        main = QueuedLog::start(move |_, line| file.write_all(line)).context(NO_THREAD)?;
    } else if is_background {
        let opened = Syslog::new(c"bftfs-mount", Options::LOG_PID, Facility::Daemon);
        syslog = opened.map(queued).transpose().context(NO_THREAD)?;
    }
    let syslog = syslog.map(|syslog| {
        let plain = fmt::layer().with_ansi(false).with_target(false).with_level(false);
        plain.without_time().with_writer(LineByLine(syslog))
    });
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(FILTER));
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_target(false);
    // They would go to standard error directly.
    let log = log.log_internal_errors(false).with_ansi(has_colours);
    log.with_writer(LineByLine(main)).finish().with(syslog).init();
    Ok(Log)
}

fn queued(syslog: Syslog) -> io::Result<QueuedLog> {
    QueuedLog::start(move |level, line| syslog.make_writer_for(&event(level)).write_all(line))
}

/// [`Syslog`] takes the priority of a line only from the description of an event.
const fn event(level: Level) -> Metadata<'static> {
    Metadata::new(
        "",
        "",
        level,
        None,
        None,
        None,
        FieldSet::new(&[], Identifier(&SITE)),
        Kind::EVENT,
    )
}

static EVENT: Metadata<'static> = event(Level::INFO);
static SITE: DefaultCallsite = DefaultCallsite::new(&EVENT);

struct LineByLine(QueuedLog);

impl MakeWriter<'_> for LineByLine {
    type Writer = Lines<QueuedLog>;

    fn make_writer(&self) -> Self::Writer {
        Lines(self.0.make_writer())
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Self::Writer {
        Lines(self.0.make_writer_for(event))
    }
}
