//! The commands of `bftfs-node admin` with their options, and the function that runs each.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use bftfs_config::headings::Headings;
use bftfs_config::input::parse_count;
use bftfs_fs::history::HistoryChange;
use clap::{Args, Subcommand};

use super::capacity::capacity;
use super::change::Requested;
use super::history::change_history;
use super::{
    approvals, arguments, authors, clients, erase, expired, guard, history, level, readmit,
    receipt, replicas, reservations, retention,
};
use crate::tools::admin::connection::Session;
use crate::tools::admin::connection::requests::SEE;

/// The help of a command lists its own options before those that all commands have.
const LAST: usize = 100;

pub(crate) const HEADINGS: &Headings = &[
    ("Clients", &["list", "add", "set", "revoke", "readmit"]),
    ("The cluster", &["replica", "capacity", "raise-level"]),
    ("Approvals", &["approvals", "approve", "withdraw", "guard", "log"]),
    ("Snapshots", &["snapshot", "receipt"]),
    ("Retained directories", &["retain", "retained", "reserve", "reservations"]),
    ("Retained files", &["authors", "hold", "release", "close", "expired", "erase"]),
];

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
    #[arg(value_parser = bftfs_config::input::parse_duration)]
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
    /// Admit a client, and print what its user needs
    ///
    /// Its certificate is from `bftfs-certs request` or `bftfs-certs client`. --subtree, --uids and
    /// --gids are required; within them, it may write unless --read-only is given.
    Add(clients::Add),
    /// Change the access rule of a client
    ///
    /// Options that are not given stay unchanged. To restore access after `revoke`, give a complete
    /// rule or --as-before.
    Set(clients::Set),
    /// Revoke all access of a client immediately
    ///
    /// This deletes its rule. `set` can give it a new one.
    Revoke {
        /// The client's id or name
        client: String,
    },
    /// List or readmit the users who wait since a restore
    ///
    /// To give them their access back needs the approvals.
    Readmit(readmit::Readmit),
    /// List, add, remove or replace replicas while the cluster runs
    Replica {
        #[command(subcommand)]
        command: replicas::Command,
    },
    /// List what waits for approval, or set how many must approve
    ///
    /// So many administrators have to ask for a change of a replica, of an administrator, of the
    /// level, of snapshots, of retention, of a reservation, or of this number. More than one also
    /// guards the cluster: see `guard`. A joint cluster begins with f+1, and cannot have fewer; any
    /// other begins with one.
    Approvals {
        /// How many
        administrators: Option<u32>,
    },
    /// Ask for exactly the change that another administrator asks for
    ///
    /// It is made when enough do.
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
    Withdraw(approvals::Withdraw),
    /// Have approvals also cover clients and the capacity
    ///
    /// A joint cluster is guarded from its beginning, and any other by `approvals 2` too. This
    /// cannot be undone.
    Guard,
    /// List the latest changes, with who asked and who approved
    Log,
    /// Raise the level without waiting for all replicas
    ///
    /// The cluster rises to the level of this program, although up to f replicas have not reported
    /// it. One that still runs an older program then counts as faulty: stop it first. A cluster
    /// below level 5 rises only to that: run this again for more. When all have reported a level,
    /// the cluster rises to it by itself.
    RaiseLevel,
    /// Show the capacity and its use, or change it
    ///
    /// Options that are not given stay unchanged; bytes and inodes are never set below what is in
    /// use or reserved.
    Capacity {
        /// Maximum size of all files, such as 200M or 1T
        #[arg(long, value_parser = bftfs_config::input::parse_quota)]
        bytes: Option<u64>,
        /// Maximum number of files
        #[arg(long, value_parser = parse_count)]
        inodes: Option<u64>,
        /// Maximum size of the metadata: names, attributes and references to contents
        #[arg(long, value_parser = bftfs_config::input::parse_quota)]
        memory: Option<u64>,
    },
    /// Take, list, compare, remove and schedule snapshots
    Snapshot {
        #[command(subcommand)]
        command: arguments::Command,
    },
    /// Sign what a file or tree was in a snapshot
    ///
    /// With the signatures of f+1 organisations, bftfs-check-receipt convinces an outsider without
    /// the cluster.
    Receipt(receipt::Receipt),
    /// Make a retained directory, or change its period and options
    ///
    /// It is in the root. Its files only grow and its names stay, even for root. This needs the
    /// approvals.
    Retain(arguments::Retain),
    /// List the retained directories, with periods, options and holds
    Retained,
    /// Set the room that a client has left in a retained directory
    ///
    /// Nobody else can take it, and the client gets no more. This needs the approvals.
    Reserve(reservations::Reserve),
    /// List the reservations, and what is left of each
    Reservations,
    /// Show which client has added each byte of retained files
    ///
    /// Give a file, or a directory for all below it. Each line has: path, start, end, `made` or
    /// `wrote`, client, key, user, time, the client's name.
    #[command(after_help = authors::HELP)]
    Authors {
        #[command(flatten)]
        file: arguments::RetainedPath,
        /// As it was in this snapshot
        #[arg(long, value_name = "NAME")]
        snapshot: Option<String>,
    },
    /// Put a retained file or tree on hold
    ///
    /// It has no grace, and stays until it is released. This needs the approvals.
    Hold(arguments::RetainedPath),
    /// End a hold
    ///
    /// This needs the approvals.
    Release(arguments::RetainedPath),
    /// Remove a retained file or tree early, also from snapshots
    ///
    /// Its contents leave every snapshot, although its period has not passed. Exit code 1 if a file
    /// is kept. This needs the approvals.
    Erase(erase::Erase),
    /// End the grace of a retained file or tree now
    ///
    /// The files still expire, and later files get their grace. This needs the approvals.
    Close(arguments::RetainedPath),
    /// List what has expired below a directory
    ///
    /// Names come before their directory. Nothing is removed.
    Expired(expired::Expired),
}

/// Runs a command of an administrator.
pub(crate) fn run(admin: Admin) -> anyhow::Result<ExitCode> {
    let session = &Session::start(&admin.cluster, &admin.cert, &admin.key, admin.timeout)?;
    if !matches!(admin.command, Command::Approvals { .. } | Command::Withdraw(_)) {
        remind(session);
    }
    let json = admin.json;
    let done = match admin.command {
        Command::List => clients::list(session, json),
        Command::Add(add) => clients::add(session, &add),
        Command::Set(set) => clients::set(session, &set),
        Command::Revoke { client } => clients::revoke(session, &client),
        Command::Readmit(which) => readmit::readmit(session, &which, json),
        Command::Replica { command } => replicas::replica(session, &command, json),
        Command::Approvals { administrators: None } => approvals::list_requests(session, json),
        Command::Approvals { administrators: Some(it) } => approvals::set_approvals(session, it),
        Command::Approve { changes, unchecked } => {
            approvals::approve(session, &changes, unchecked, json)
        }
        Command::Guard => guard::guard(session),
        Command::Log => guard::show_log(session, json),
        Command::Withdraw(which) => approvals::withdraw(session, &which),
        Command::RaiseLevel => {
            level::next(session).and_then(|to| level::raise_level(session, to, json))
        }
        Command::Capacity { bytes, inodes, memory } => capacity(session, bytes, inodes, memory),
        Command::Snapshot { command } => history::snapshot(session, command, json),
        Command::Receipt(receipt) => receipt::receipt(session, &receipt, json),
        Command::Retain(retain) => retention::retain(session, retain),
        Command::Retained => retention::list_retained(session, json),
        Command::Reserve(reserve) => reservations::reserve(session, reserve),
        Command::Reservations => reservations::list_reservations(session, json),
        Command::Authors { file, snapshot } => {
            authors::authors(session, &file.path, snapshot.as_deref(), json)
        }
        Command::Hold(it) => retention::hold(session, it.path),
        Command::Release(it) => change_history(session, &HistoryChange::Release { path: it.path }),
        Command::Erase(it) => erase::erase(session, &it, json),
        Command::Close(it) => retention::close(session, it.path),
        Command::Expired(it) => expired::expired(session, &it, json),
    };
    session.close();
    match done {
        Ok(()) => Ok(ExitCode::SUCCESS),
        Err(error) => Ok(error.downcast::<Requested>()?.report(json)),
    }
}

/// Warns of this administrator's requests that have ended. Any error is left to the command.
fn remind(session: &Session) {
    let ended = session.requests().map(|all| all.ended).unwrap_or_default();
    let count = ended.iter().filter(|it| it.is_missed_by(session.id)).count();
    if count > 0 {
        eprintln!(
            "warning: {count} of your earlier requests ended without effect: see {SEE}. Ask \
             again, or run `bftfs-node admin withdraw --ended`"
        );
    }
}
