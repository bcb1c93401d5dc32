//! Where the log goes: to a file, to standard error, or from the background to syslog(3).

use std::fs::OpenOptions;
use std::io::{IsTerminal as _, stderr};
use std::path::Path;
use std::sync::Mutex;

use anyhow::Context as _;
use bftfs_net::log::Lines;
use syslog_tracing::{Facility, Options, Syslog, SyslogWriter};
use tracing::Metadata;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::{self, MakeWriter};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

/// The log filter without `RUST_LOG`.
const FILTER: &str = "info,fuser=error";

/// Starts the log. A process in the background also has standard error until it serves.
pub(crate) fn start(path: Option<&Path>, is_background: bool) -> anyhow::Result<()> {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(FILTER));
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_target(false);
    // They would go to standard error, with a panic if that is a closed terminal or pipe.
    let log = log.log_internal_errors(false);
    if let Some(path) = path {
        let file = OpenOptions::new().append(true).create(true).open(path);
        let file = file.with_context(|| format!("cannot log to {}", path.display()))?;
        log.with_ansi(false).with_writer(Mutex::new(Lines(file))).init();
        return Ok(());
    }
    let syslog =
        is_background.then(|| Syslog::new(c"bftfs-mount", Options::LOG_PID, Facility::Daemon));
    let syslog = syslog.flatten().map(|syslog| {
        let plain = fmt::layer().with_ansi(false).with_target(false).with_level(false);
        plain.without_time().with_writer(SyslogLines(syslog))
    });
    let log = log.with_ansi(!is_background && stderr().is_terminal());
    log.with_writer(|| Lines(stderr())).finish().with(syslog).init();
    Ok(())
}

struct SyslogLines(Syslog);

impl MakeWriter<'_> for SyslogLines {
    type Writer = Lines<SyslogWriter>;

    fn make_writer(&self) -> Self::Writer {
        Lines(self.0.make_writer())
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Self::Writer {
        Lines(self.0.make_writer_for(event))
    }
}
