//! The command line of `bftfs-node`.

use std::io::{IsTerminal as _, stderr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, LazyLock};

use anyhow::Context as _;
use bftfs_certs::{ADMIN, Subject};
use bftfs_config::dir_option;
use bftfs_config::headings::{self, Headings};
use bftfs_net::log::Lines;
use bftfs_node_server::RunOptions;
use bftfs_node_server::startup::{self, Paths};
use bftfs_ops::log::{self, QueuedLog};
use bftfs_ops::{OperatorCommand, ask};
use bftfs_proto::types::ReplicaId;
use clap::{Args, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use rustix::fs::Mode;
use rustix::process::umask;
use serde_json::Value;
use signal_hook::consts::SIGPIPE;
use signal_hook::flag::register_conditional_default;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::writer::BoxMakeWriter;

use crate::tools::admin::commands::dispatch::{self, Admin};
use crate::tools::admin::commands::refresh::{Refresh, refresh};
use crate::tools::backup::{self, Backup, Restore};
use crate::tools::copy_pack::{self, CopyPack};
use crate::tools::salvage::{self, Wanted};
use crate::tools::{evidence, export, first_state, format, inspect, purge, scrub, status};

/// The default log filter; `RUST_LOG` overrides it.
const LOG: &str = "info,quinn=warn,quinn_proto=warn,quinn_udp=error,fjall=error,lsm_tree=error,\
                   object_store=error";

const UNSIGNED: &str = "is not signed: whoever has kept it can have changed its files, keys and \
                        number of approvals. Its snapshots get no signed receipts";

const RECOVERS: &str = "Start the replica: it then fetches the state from the others. If most \
                        replicas lost their data, restore a backup instead (docs/restore.md)";

const HEADINGS: &Headings = &[
    ("Run a replica", &["format", "recover", "run"]),
    ("Watch and manage a cluster", &["status", "admin", "evidence", "rotate", "refresh"]),
    ("Look after a running replica", &["scrub", "purge"]),
    ("Back up and restore", &["backup", "restore", "export", "copy-pack"]),
    ("Examine a stopped replica", &["inspect", "verify", "lost"]),
];

static VERSION: LazyLock<String> = LazyLock::new(|| {
    let lacks = if cfg!(feature = "cold") { "" } else { ", reduced: no cold packs" };
    format!("{}{lacks}", bftfs_config::VERSION)
});

/// One replica of a bftfs cluster.
#[derive(Parser)]
#[command(version = VERSION.as_str())]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Create the data directory of a new replica
    ///
    /// That is a replica of a new cluster, or a new machine whose key has never been used.
    Format {
        #[command(flatten)]
        which: Which,
        /// Start with the file system in this archive, which is not signed. All replicas must start
        /// with the same archive
        #[arg(long)]
        import: Option<PathBuf>,
        /// As for `run`: contents move there during the import, so they need not fit on the local
        /// disk
        #[arg(long, value_name = "PATH", requires = "import")]
        cold: Option<PathBuf>,
    },
    /// Create the data directory of a replica that lost its data
    ///
    /// It listens to the other replicas, and votes again once it cannot contradict its earlier
    /// votes.
    Recover(Which),
    /// Run a replica until SIGTERM or SIGINT
    Run {
        #[command(flatten)]
        which: Which,
        #[command(flatten)]
        options: RunOptions,
    },
    /// Show what a data directory contains
    ///
    /// The replica must be stopped. Nothing is changed.
    Inspect(Look),
    /// Check a data directory
    ///
    /// The replica must be stopped. Nothing is changed. Exit code 0 if it is intact, 1 if something
    /// is damaged, 2 if it cannot be checked.
    Verify(Look),
    /// List the files whose contents a stopped replica has lost
    ///
    /// Exit code 0 if there are none, 1 if there are some, 2 if that cannot be told.
    Lost {
        #[command(flatten)]
        look: Look,
        /// Also list the files in objects that the bucket refuses, although those may be intact
        #[arg(long)]
        skip_refused: bool,
    },
    /// Add a signed backup to a directory or bucket
    ///
    /// Run it beside a running replica. The backup has everything that the cluster has acknowledged
    /// so far. Only what is new is copied.
    Backup(Backup),
    /// Create a data directory from a backup
    ///
    /// It checks the backup, and makes a replica of a new cluster. Found that first, with
    /// `bftfs-certs found --like` or `init --like`.
    Restore {
        #[command(flatten)]
        what: Restore,
        #[command(flatten)]
        which: Which,
    },
    /// Write the file system of a stopped replica to an archive
    ///
    /// `format --import` starts a new cluster from it. An export needs no quorum, is not signed,
    /// and reads the directories of every release.
    Export {
        #[command(flatten)]
        which: Stopped,
        /// The archive to create
        #[arg(long)]
        out: PathBuf,
        /// Leave out lost contents, which then give EIO, and list their files. Exit code 3 if the
        /// archive was written but lacks contents
        #[arg(long)]
        salvage: bool,
        /// In a cluster of one replica, also execute the requests that need lost blocks, although
        /// they may have failed. Larger clusters always do
        #[arg(long, requires = "salvage")]
        whole_journal: bool,
        /// Also leave out what is in objects that the bucket refuses, although those may be intact
        #[arg(long, requires = "salvage")]
        skip_refused: bool,
        /// With --salvage, print one line of JSON
        #[arg(long, requires = "salvage")]
        json: bool,
    },
    /// Copy a cold pack from its bucket to a file, and decrypt it
    ///
    /// Exit code 3 if the file was written but lacks blocks.
    CopyPack(CopyPack),
    /// Read the whole store, to find and repair damage
    ///
    /// A running replica does that, and this waits for the result. Damage is repaired from other
    /// replicas. Exit code 0 if there is no damage, 1 if there was some, 2 if that cannot be told.
    Scrub {
        /// The replica's status socket
        #[arg(long, default_value = "/var/lib/bftfs/status.sock")]
        socket: PathBuf,
        /// If there is no damage, then remove the objects in its bucket that it does not know,
        /// below its own name. A data directory that went back in time leaves such objects
        #[arg(long)]
        remove_unknown: bool,
    },
    /// Remove what is left of erased and removed files
    ///
    /// A running replica removes it from its packs, journal and bucket, and this waits for that.
    /// Run it beside each replica. Exit code 0 if nothing is left, 1 if something is, 2 if that
    /// cannot be told.
    #[command(after_help = purge::HELP)]
    Purge {
        /// The replica's status socket
        #[arg(long, default_value = "/var/lib/bftfs/status.sock")]
        socket: PathBuf,
        /// The cold name of another replica that shares the bucket, whose objects are not this
        /// one's to remove. Can be repeated
        #[arg(long, value_name = "NAME")]
        shared_with: Vec<String>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Ask the other replicas for another primary
    ///
    /// The view changes when f+1 replicas ask.
    Rotate {
        /// The replica's status socket
        #[arg(long, default_value = "/var/lib/bftfs/status.sock")]
        socket: PathBuf,
    },
    /// List and check the evidence against faulty members
    ///
    /// Exit code 1 if a proof that the replica keeps does not hold.
    Evidence {
        /// The cluster file
        #[arg(long, default_value = "/etc/bftfs/cluster.toml")]
        cluster: PathBuf,
        /// The replica's data directory
        #[arg(long, default_value = "/var/lib/bftfs")]
        data: PathBuf,
        /// Print one line of JSON
        #[arg(long)]
        json: bool,
        /// Check these proofs instead, which may come from others
        files: Vec<PathBuf>,
    },
    /// Manage clients, replicas, capacity, snapshots and retention
    Admin(Admin),
    /// Give each replica in turn a clean host and a new key
    ///
    /// The cluster runs meanwhile, and what a break-in left on a host ends with the round. Before
    /// each host, the other replicas scrub. Stops with exit code 1 if not all replicas are well.
    Refresh(Refresh),
    /// Show the cluster as running replicas see it
    Status {
        /// The replica's status socket. May be repeated
        #[arg(
            long = "socket",
            value_name = "SOCKET",
            default_value = "/var/lib/bftfs/status.sock"
        )]
        sockets: Vec<PathBuf>,
        /// Print everything that each replica reports, as one line of JSON
        #[arg(long)]
        json: bool,
        /// Show it again every second, with rates, until Ctrl-C
        #[arg(long, conflicts_with = "json")]
        watch: bool,
        /// For monitoring: print the verdict in the first line, and exit as a Nagios plugin does,
        /// with 0 (OK), 1 (WARNING), 2 (CRITICAL) or 3 (UNKNOWN)
        ///
        /// It is CRITICAL if this replica does not answer, there is no quorum, execution is
        /// stalled, more than f replicas have failed, or a replica or a connected client is faulty.
        /// It is UNKNOWN if the usage is wrong, this user may not use the socket, or the reply has
        /// no verdict. With several sockets, the worst finding comes first and counts
        #[arg(long, conflicts_with_all = ["json", "watch"])]
        check: bool,
    },
}

/// A replica and the paths of its files.
#[derive(Args)]
struct Which {
    /// The cluster file
    #[arg(long, default_value = "/etc/bftfs/cluster.toml")]
    cluster: PathBuf,
    /// The replica's id [default: that of its key in the cluster file]
    #[arg(long)]
    id: Option<u32>,
    /// The replica's certificate (PEM)
    #[arg(long, default_value = "/etc/bftfs/replica.crt")]
    cert: PathBuf,
    /// The replica's private key (PEM)
    #[arg(long, default_value = "/etc/bftfs/replica.key")]
    key: PathBuf,
    /// The replica's data directory
    #[arg(long, default_value = "/var/lib/bftfs")]
    data: PathBuf,
}

impl Which {
    fn split(self) -> anyhow::Result<(Paths, ReplicaId)> {
        let Self { cluster, id, cert, key, data } = self;
        let paths = Paths { cluster, certificate: cert, key, data };
        if let Some(id) = id {
            return Ok((paths, ReplicaId(id)));
        }
        let (file, identity) = startup::identify(&paths)?;
        Ok((paths, identity.replica(&file)?))
    }
}

/// A stopped replica.
#[derive(Args)]
struct Stopped {
    /// The cluster file
    #[arg(long, default_value = "/etc/bftfs/cluster.toml")]
    cluster: PathBuf,
    /// The replica's id [default: the one in its data directory]
    #[arg(long)]
    id: Option<u32>,
    /// The replica's data directory
    #[arg(long, default_value = "/var/lib/bftfs")]
    data: PathBuf,
}

impl Stopped {
    fn id(&self) -> anyhow::Result<ReplicaId> {
        self.id.map_or_else(|| inspect::owner(&self.cluster, &self.data), |id| Ok(ReplicaId(id)))
    }

    fn salvage(
        &self,
        wanted: Wanted<'_>,
        whole_journal: bool,
        skip_refused: bool,
    ) -> anyhow::Result<ExitCode> {
        let Self { cluster, data, .. } = self;
        salvage::from_replica(cluster, self.id()?, data, wanted, whole_journal, skip_refused)
    }
}

/// A stopped replica to inspect or check.
#[derive(Args)]
struct Look {
    #[command(flatten)]
    which: Stopped,
    /// Print one line of JSON
    #[arg(long)]
    json: bool,
}

/// The command line, for manual pages.
#[must_use]
pub fn command() -> clap::Command {
    let command =
        Cli::command().mut_subcommand("admin", |it| headings::add(it, dispatch::HEADINGS));
    headings::add(dir_option::add(command), HEADINGS)
}

/// Ends the process after wrong usage, or a request for help.
fn parse() -> Cli {
    let arguments = Vec::from_iter(std::env::args_os());
    let matches = dir_option::matches(command(), &arguments, locate);
    matches.and_then(|matches| Cli::from_arg_matches(&matches)).unwrap_or_else(|error| {
        let is_check = ["status", "--check"].iter().all(|word| arguments.contains(&word.into()));
        if is_check && error.use_stderr() {
            status::check::exit_after(&error);
        }
        error.exit()
    })
}

/// The directory that `bftfs-certs init` made has the files of its administrator one level down.
fn locate(dir: &Path, file: &str) -> PathBuf {
    let below = dir.join(Subject::Client(ADMIN.into()).dir());
    let is_below = file.starts_with("client.") && !dir.join(file).exists() && below.exists();
    if is_below { below.join(file) } else { dir.join(file) }
}

/// Runs the program.
pub fn main() -> ExitCode {
    let command = parse().command;
    // The result of a tool matters, not its connections.
    let is_client = matches!(command, Command::Admin(_) | Command::Refresh(_));
    if let Err(error) = start_log(is_client, matches!(command, Command::Run { .. })) {
        log::complain(&format!("bftfs-node: cannot start the thread that writes the log: {error}"));
        return ExitCode::FAILURE;
    }
    abort_on_panic();
    if !matches!(command, Command::Run { .. }) {
        // When a reader such as head(1) closes the pipe, a tool ends silently. A replica must not.
        let _registered = register_conditional_default(SIGPIPE, Arc::new(AtomicBool::new(true)));
    }
    if !is_client {
        // The replica's files contain the data of all users.
        umask(Mode::RWXG | Mode::RWXO);
    }
    let unchecked =
        matches!(command, Command::Verify(_) | Command::Lost { .. } | Command::Scrub { .. })
            || matches!(command, Command::Purge { .. })
            || matches!(&command, Command::Backup(backup) if backup.is_check());
    match execute(command) {
        Ok(code) => {
            log::flush();
            code
        }
        Err(error) => {
            // Some errors have their cause in their own text.
            let mut causes: Vec<_> = error.chain().map(ToString::to_string).collect();
            causes.dedup_by(|cause, effect| effect.ends_with(cause.as_str()));
            log::complain(&format!("bftfs-node: {}", causes.join(": ")));
            if unchecked { ExitCode::from(2) } else { ExitCode::FAILURE }
        }
    }
}

/// A replica never waits for its log. A tool does, as for the rest of its output.
fn start_log(is_client: bool, serves: bool) -> std::io::Result<()> {
    let default = if is_client { "error" } else { LOG };
    let asked = std::env::var(EnvFilter::DEFAULT_ENV).ok();
    let filter = asked.and_then(|it| it.parse().ok()).unwrap_or_else(|| EnvFilter::new(default));
    let colours = stderr().is_terminal();
    let writer = if serves {
        let queued = QueuedLog::stderr()?;
        log::report_panics();
        BoxMakeWriter::new(move || Lines(queued.clone()))
    } else {
        BoxMakeWriter::new(|| Lines(stderr()))
    };
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_ansi(colours);
    // Otherwise a line that cannot be written, as on a full disk, would end the program.
    log.log_internal_errors(false).with_writer(writer).init();
    Ok(())
}

/// A failed assertion in one thread must stop the whole replica.
fn abort_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        report(info);
        std::process::abort();
    }));
}

fn execute(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Format { which, import: None, .. } => {
            let (paths, id) = which.split()?;
            format::format(&paths, id, false)?;
        }
        Command::Format { which, import: Some(archive), cold } => {
            first_state::refuse_mark(&which.cluster)?;
            let (paths, id) = which.split()?;
            let (report, _) = format::import(&paths, id, &archive, cold.as_deref())?;
            eprintln!("{} {UNSIGNED}", archive.display());
            print!("{report}");
        }
        Command::Backup(options) => return backup::run(&options),
        Command::Restore { what, which } => {
            first_state::refuse_mark(&which.cluster)?;
            let (paths, id) = which.split()?;
            backup::run_restore(&paths, id, &what)?;
        }
        Command::Lost { look: Look { which, json }, skip_refused } => {
            return which.salvage(Wanted { archive: None, json }, false, skip_refused);
        }
        Command::Export { which, out, salvage: true, whole_journal, skip_refused, json } => {
            let wanted = Wanted { archive: Some(&out), json };
            return which.salvage(wanted, whole_journal, skip_refused);
        }
        Command::Export { which, out, .. } => {
            let exported = export::export(&which.cluster, which.id()?, &which.data, &out)?;
            println!("{}", exported.describe(&out));
        }
        Command::CopyPack(options) => return copy_pack::run(&options),
        Command::Recover(which) => {
            let (paths, id) = which.split()?;
            format::format(&paths, id, true)?;
            eprintln!("{} is ready. {RECOVERS}", paths.data.display());
        }
        Command::Run { which, options } => {
            let (paths, id) = which.split()?;
            bftfs_node_server::run(&paths, id, options)?;
        }
        Command::Inspect(look) => inspect(&look)?,
        Command::Verify(look) => return verify(&look),
        Command::Evidence { cluster, data, json, files } => {
            return print_evidence(&evidence::list(&cluster, &data, files)?, json);
        }
        Command::Admin(admin) => return dispatch::run(admin),
        Command::Refresh(options) => refresh(&options)?,
        Command::Scrub { socket, remove_unknown } => {
            if !scrub::scrub(&socket, remove_unknown)? {
                return Ok(ExitCode::FAILURE);
            }
        }
        Command::Purge { socket, shared_with, json } => {
            return purge::run(&socket, &shared_with, json);
        }
        Command::Rotate { socket } => drop(ask(&socket, OperatorCommand::Rotate)?),
        Command::Status { sockets, check: true, .. } => return Ok(status::check::run(&sockets)),
        Command::Status { sockets, watch: true, .. } => status::watch(&sockets),
        Command::Status { sockets, json: true, .. } => {
            for socket in sockets {
                print!("{}", ask(&socket, OperatorCommand::Status)?);
            }
        }
        Command::Status { sockets, .. } => print!("{}", status::status(&sockets)?),
    }
    Ok(ExitCode::SUCCESS)
}

fn print_evidence(listing: &evidence::Listing, json: bool) -> anyhow::Result<ExitCode> {
    match json {
        true => println!("{}", serde_json::to_string(listing)?),
        false => print!("{}", listing.text()),
    }
    Ok(if listing.holds() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn inspect(look: &Look) -> anyhow::Result<()> {
    let Stopped { cluster, data, .. } = &look.which;
    let found = inspect::inspect(cluster, look.which.id()?, data)?;
    let line = serde_json::to_string(&found)?;
    if look.json {
        println!("{line}");
        return Ok(());
    }
    show(&line)?;
    show(&serde_json::to_string(&found.store)?)?;
    match found.checkpoint {
        Some(checkpoint) => show(&serde_json::to_string(&checkpoint)?),
        None => {
            println!("there is no checkpoint yet");
            Ok(())
        }
    }
}

fn verify(look: &Look) -> anyhow::Result<ExitCode> {
    let Stopped { cluster, data, .. } = &look.which;
    let damages = inspect::verify(cluster, look.which.id()?, data)?;
    if look.json {
        println!("{}", serde_json::to_string(&serde_json::json!({ "damages": damages }))?);
    } else if damages.is_empty() {
        println!("{}: no damage found", data.display());
    } else {
        damages.iter().for_each(|damage| println!("{damage}"));
    }
    Ok(if damages.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Prints the plain fields of a JSON object, one per line.
fn show(line: &str) -> anyhow::Result<()> {
    let report: Value = serde_json::from_str(line).context("the answer is malformed")?;
    for (name, value) in report.as_object().into_iter().flatten() {
        match value {
            Value::Object(_) | Value::Array(_) => {}
            plain => println!("{name:<18}{plain}"),
        }
    }
    Ok(())
}
