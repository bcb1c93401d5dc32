//! `bftfs-node admin`: manages the clients of a cluster, its capacity, replicas and snapshots.

mod approvals;
mod authors;
mod clients;
mod diff;
mod guard;
mod handout;
mod history;
mod level;
mod past;
mod presence;
mod receipt;
mod refresh;
mod replicas;
mod requests;
mod review;
mod rule;
mod slips;
mod walk;

use std::io::{IsTerminal as _, stdout};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use anyhow::{bail, ensure};
use bftfs_client::{Connection, undelegated};
use bftfs_fs::history::HistoryChange;
use bftfs_fs::{Call, Capacity, Credentials, Errno, LEVEL, Operation, Outcome, Response};
use bftfs_net::input::{parse_bytes, parse_count};
use bftfs_net::{ClientHandle, ClusterFile, Identity};
use bftfs_proto::client::Failure;
use bftfs_proto::types::ClientId;
use bytes::Bytes;
use clap::{Args, Subcommand};
use indicatif::HumanBytes;

use approvals::Requested;
pub(crate) use refresh::{Refresh, refresh};
use rule::RuleOptions;

/// After so long, the user is told what the command waits for.
const QUIET: Duration = Duration::from_secs(1);

/// The help of a command lists its own options before those that all commands have.
const LAST: usize = 100;

/// No reply tells what became of a change. Replicas cut an administrator off as soon as it has
/// replaced or revoked its own key, which may be before their replies have left.
#[derive(Debug, thiserror::Error)]
#[error("the change may have been made (look before you repeat it)")]
struct Unconfirmed;

/// The cluster, the administrator and the command.
#[derive(Args)]
pub(crate) struct Admin {
    /// The cluster file
    #[arg(long, default_value = "/etc/bftfs/cluster.toml", global = true, display_order = LAST)]
    cluster: PathBuf,
    /// The administrator's certificate (PEM)
    #[arg(long, default_value = "/etc/bftfs/client.crt", global = true, display_order = LAST)]
    cert: PathBuf,
    /// The administrator's private key (PEM)
    #[arg(long, default_value = "/etc/bftfs/client.key", global = true, display_order = LAST)]
    key: PathBuf,
    /// How long to wait for a quorum, and for each reply
    #[arg(long, value_name = "TIME", default_value = "30s", global = true, display_order = LAST)]
    #[arg(value_parser = bftfs_net::input::parse_duration)]
    timeout: Duration,
    /// Print lists, and what waits for other administrators, as a line of JSON
    #[arg(long, global = true, display_order = LAST)]
    json: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// List the clients and their access rules
    List,
    /// Admit a client by its certificate (`bftfs-certs request`, or `bftfs-certs client
    /// --unlisted`), and print what its user needs
    Add {
        /// Its certificate (PEM)
        #[arg(long)]
        certificate: PathBuf,
        /// The client's name
        name: String,
        /// Write the client's cluster file to this new file
        #[arg(long)]
        out: Option<PathBuf>,
        #[command(flatten)]
        rule: RuleOptions,
    },
    /// Change the access rule of a client. Options that are not given stay unchanged. To restore
    /// access after `revoke`, give a complete rule or --as-before
    Set {
        /// The client's id or name
        client: String,
        /// A new certificate (PEM), if the client has a new key. The old key is refused
        /// immediately, and its mounts lose their unsent changes
        #[arg(long)]
        certificate: Option<PathBuf>,
        /// Write the client's cluster file to this new file
        #[arg(long)]
        out: Option<PathBuf>,
        /// Give a revoked client the last rule that it has in `admin log`. Other options change
        /// that rule
        #[arg(long)]
        as_before: bool,
        #[command(flatten)]
        rule: RuleOptions,
    },
    /// Revoke all access of a client immediately and delete its rule. `set` can give it a new one
    Revoke {
        /// The client's id or name
        client: String,
    },
    /// List the replicas; add, remove or replace one while the cluster runs
    Replica {
        #[command(subcommand)]
        command: replicas::Command,
    },
    /// List what waits for other administrators, or set how many have to ask for a change of a
    /// replica, of an administrator, of the level, of snapshots, of retention, or of this number. A
    /// joint cluster begins with f+1, who also have to ask for access of clients and for capacity;
    /// any other with one
    Approvals {
        /// How many
        administrators: Option<u32>,
    },
    /// Ask for exactly the change that another administrator asks for. It is made when enough do
    Approve {
        /// Its number, from `approvals`; or several; or the number that `approvals` prints for all
        /// requests of one administrator, which covers none that came later
        #[arg(required = true, value_name = "CHANGE")]
        changes: Vec<String>,
        /// Do not check first that a new replica answers, and that a quorum is left
        #[arg(long)]
        unchecked: bool,
    },
    /// Withdraw what you asked for last, or other requests of yours
    Withdraw(requests::Withdraw),
    /// Have approvals also cover the access of clients and the capacity. Below level 4, this also
    /// starts `log`. A joint cluster is guarded from its beginning. This cannot be undone
    Guard,
    /// List the latest changes, with who asked for and who approved each. Below level 4, only a
    /// guarded cluster has them, and without restores and snapshots for up to 30 days
    Log,
    /// Raise the cluster to the level of this program, although up to f replicas have not reported
    /// it. One that still runs an older program then counts as faulty: stop it first. When all have
    /// reported a level, the cluster rises to it by itself
    RaiseLevel {
        /// A lower level than that of this program, if more replicas have reported that
        #[arg(long, default_value_t = LEVEL)]
        #[arg(value_parser = clap::value_parser!(u32).range(2..=i64::from(LEVEL)))]
        level: u32,
    },
    /// Show the capacity of the file system and its use, or change it. Options that are not given
    /// stay unchanged; bytes and inodes are never set below what is in use or reserved
    Capacity {
        /// Maximum size of all files, such as 200M or 1T
        #[arg(long, value_parser = parse_bytes)]
        bytes: Option<u64>,
        /// Maximum number of files
        #[arg(long, value_parser = parse_count)]
        inodes: Option<u64>,
        /// Maximum size of the metadata: names, attributes and references to contents
        #[arg(long, value_parser = parse_bytes)]
        memory: Option<u64>,
    },
    /// Take, list, compare, remove and schedule snapshots: read-only states of all files
    Snapshot {
        #[command(subcommand)]
        command: history::Command,
    },
    /// State what a file or tree was in a snapshot, and sign that. With the signatures of f+1
    /// organisations, bftfs-check-receipt convinces an outsider without the cluster
    Receipt(receipt::Receipt),
    /// Make a directory in the root in which files only grow and names stay, even for root, or
    /// change its period and options. This needs the approvals
    Retain(history::Retain),
    /// List the retained directories with their periods, options and holds
    Retained,
    /// Set the room that a client has left in a retained directory. Nobody else can take it, and
    /// the client gets no more. This needs the approvals
    Reserve(history::Reserve),
    /// List the reservations, and what is left of each
    Reservations,
    /// Show which client has added each byte of a retained file, or of all below a directory. Each
    /// line has: path, start, end, `made` or `wrote`, client, key, user, time, the client's name
    Authors {
        #[command(flatten)]
        file: history::RetainedPath,
        /// As it was in this snapshot
        #[arg(long, value_name = "NAME")]
        snapshot: Option<String>,
    },
    /// Put a retained file, or a directory with all below it, on hold: it has no grace, and stays
    /// until it is released. This needs the approvals
    Hold(history::RetainedPath),
    /// End a hold. This needs the approvals
    Release(history::RetainedPath),
    /// Remove a retained file or empty directory before its period has passed, and name the
    /// snapshots that still have it. This needs the approvals
    Erase(history::RetainedPath),
}

/// Runs a command of an administrator.
pub(crate) fn run(admin: Admin) -> anyhow::Result<ExitCode> {
    let session = Session::start(&admin.cluster, &admin.cert, &admin.key, admin.timeout)?;
    if !matches!(admin.command, Command::Approvals { .. } | Command::Withdraw(_)) {
        session.remind();
    }
    let done = match admin.command {
        Command::List => session.list(admin.json),
        Command::Add { certificate, name, out, rule } => {
            session.add(&certificate, &name, out.as_deref(), &rule)
        }
        Command::Set { client, certificate, out, as_before, rule } => {
            session.set(&client, certificate.as_deref(), out.as_deref(), as_before, &rule)
        }
        Command::Revoke { client } => session.revoke(&client),
        Command::Replica { command } => session.replica(&command, admin.json),
        Command::Approvals { administrators: None } => session.list_requests(admin.json),
        Command::Approvals { administrators: Some(needed) } => session.set_approvals(needed),
        Command::Approve { changes, unchecked } => session.approve(&changes, unchecked, admin.json),
        Command::Guard => session.guard(),
        Command::Log => session.show_log(admin.json),
        Command::Withdraw(which) => session.withdraw(&which),
        Command::RaiseLevel { level } => session.raise_level(level, admin.json),
        Command::Capacity { bytes, inodes, memory } => session.capacity(bytes, inodes, memory),
        Command::Snapshot { command } => session.snapshot(command, admin.json),
        Command::Receipt(receipt) => session.receipt(&receipt, admin.json),
        Command::Retain(retain) => session.retain(retain),
        Command::Retained => session.list_retained(admin.json),
        Command::Reserve(reserve) => session.reserve(reserve),
        Command::Reservations => session.list_reservations(admin.json),
        Command::Authors { file, snapshot } => {
            session.authors(&file.path, snapshot.as_deref(), admin.json)
        }
        Command::Hold(it) => session.change_history(&HistoryChange::Hold { path: it.path }),
        Command::Release(it) => session.change_history(&HistoryChange::Release { path: it.path }),
        Command::Erase(it) => session.erase(it.path),
    };
    session.close();
    match done {
        Ok(()) => Ok(ExitCode::SUCCESS),
        Err(error) => Ok(error.downcast::<Requested>()?.report(admin.json)),
    }
}

/// Only reads the capacity.
const CAPACITY: Operation =
    Operation::SetCapacity { bytes: None, inodes: None, memory_bytes: None };

fn is_change(operation: &Operation) -> bool {
    !operation.effect().allows_fast_read() && *operation != CAPACITY
}

fn encode(operation: Operation) -> Bytes {
    Call { credentials: Credentials::default(), operation }.encode()
}

/// An administrator's connection to the cluster.
struct Session {
    id: ClientId,
    identity: Identity,
    file: ClusterFile,
    client: ClientHandle,
    connection: Connection,
    timeout: Duration,
}

impl Session {
    fn start(
        cluster: &Path,
        certificate: &Path,
        key: &Path,
        timeout: Duration,
    ) -> anyhow::Result<Self> {
        let file = ClusterFile::load(cluster)?;
        let identity = Identity::load(certificate, key)?;
        let id = identity.require_client(&file)?;
        let client = ClientHandle::spawn(cluster, certificate, key)?;
        let readiness = client.ready_blocking(timeout);
        ensure!(readiness.is_ready(), "no quorum within {timeout:?}: {readiness}");
        let connection = Connection::new(&client, timeout, undelegated(timeout));
        Ok(Self { id, identity, file, client, connection, timeout })
    }

    /// Closes the session.
    fn close(&self) {
        // Without this message the replicas expire the session later.
        let _told = self.client.close_blocking();
    }

    /// Has an operation executed. An error says so if other administrators have to ask for it, too.
    fn request(&self, operation: Operation) -> anyhow::Result<Outcome> {
        if is_change(&operation) { self.change(&operation) } else { self.send(operation) }
    }

    /// The same for an operation that never needs approvals.
    fn send(&self, operation: Operation) -> anyhow::Result<Outcome> {
        let is_change = is_change(&operation);
        let call = Call { credentials: Credentials::default(), operation };
        self.connection.ask(call).map_err(|failure| match failure {
            Failure::TooManySessions | Failure::TooLarge => failure.into(),
            _ if is_change => anyhow::Error::new(failure).context(Unconfirmed),
            _ => failure.into(),
        })
    }

    /// The same for an operation that the connection repeats while mounts return delegations. If
    /// that takes long, says `waiting`.
    fn request_patiently(
        &self,
        operation: Operation,
        waiting: &'static str,
    ) -> anyhow::Result<Outcome> {
        let (waits, answered) = mpsc::channel::<()>();
        thread::spawn(move || {
            if answered.recv_timeout(QUIET) == Err(RecvTimeoutError::Timeout) {
                eprintln!("{waiting}");
            }
        });
        let outcome = self.request(operation);
        drop(waits);
        outcome
    }

    fn read_capacity(&self) -> anyhow::Result<Capacity> {
        match self.send(CAPACITY)? {
            Ok(Response::Capacity(capacity)) => Ok(capacity),
            Err(Errno::EPERM) => bail!(NO_ADMINISTRATOR),
            Err(errno) => bail!("cannot read the capacity: {errno}"),
            Ok(_) => bail!("the replicas sent an unexpected reply"),
        }
    }

    fn capacity(
        &self,
        bytes: Option<u64>,
        inodes: Option<u64>,
        memory_bytes: Option<u64>,
    ) -> anyhow::Result<()> {
        let capacity = match self.request(Operation::SetCapacity { bytes, inodes, memory_bytes })? {
            Ok(Response::Capacity(capacity)) => capacity,
            Err(Errno::EPERM) => bail!(NO_ADMINISTRATOR),
            Err(errno) => bail!("the capacity was not changed: {errno}"),
            Ok(_) => bail!("the replicas sent an unexpected reply"),
        };
        let Capacity { used_bytes, bytes, used_memory_bytes: used, .. } = capacity;
        println!("bytes   {used_bytes} of {bytes}{}", with_units(&[used_bytes, bytes]));
        println!("inodes  {} of {}", capacity.used_inodes, capacity.inodes);
        match capacity.memory_bytes {
            u64::MAX => println!("memory  {used} bytes{}, unbounded", with_units(&[used])),
            bound => println!("memory  {used} of {bound} bytes{}", with_units(&[used, bound])),
        }
        let reserved @ [bytes, inodes, memory] = self.reserved();
        if reserved != [0; 3] {
            let [bytes, memory] = [bytes, memory].map(HumanBytes);
            eprintln!(
                "{bytes}, {inodes} inodes and {memory} memory of the rest are reserved: see \
                 `bftfs-node admin reservations`"
            );
        }
        Ok(())
    }
}

/// Such as " (4.33 KiB of 1.00 GiB)". Only a terminal gets it, because scripts parse these lines.
fn with_units(sizes: &[u64]) -> String {
    let sizes: Vec<_> = sizes.iter().map(|it| HumanBytes(*it).to_string()).collect();
    if stdout().is_terminal() { format!(" ({})", sizes.join(" of ")) } else { String::new() }
}

const NO_ADMINISTRATOR: &str = "this certificate is not an administrator's. The first \
                                administrators are the clients with `admin = true` in the original \
                                cluster file; they can appoint others";
