//! The command line of `bftfs-node backup`, and what it prints.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use bftfs_config::ClusterFile;
use bftfs_node_server::startup::Paths;
use bftfs_proto::types::ReplicaId;
use clap::{Args, Subcommand};
use indicatif::HumanBytes;
use serde::Serialize;
use serde_json::json;
use tracing::warn;

use super::directory::{Directory, Listed};
use super::folder::Access;
use super::key::Key;
use super::packs::Purpose;
use super::prune::{Policy, Pruned, prune};
use super::records::Record;
use super::restore::{Restore, restore};
use super::salvage::salvage;
use super::series::Series;
use super::share::Share;
use super::summary::Summary;
use super::take::{Taken, fresh_checkpoint, previous, take};
use super::verify::{Verdict, Verified, verify};
use super::{catalog, extract, keeper, remote};
use crate::tools::metrics;
use crate::tools::salvage::Wanted;

/// The exit status of a command that cannot tell whether a backup is intact.
const UNCHECKED: u8 = 2;

/// The arguments of `bftfs-node backup`.
#[derive(Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
#[command(after_help = "--json also prints `rechecked_bytes`, `repaired_blocks`, \
    `lost_blocks`, which only earlier backups can need, and the `plain_backups` beside an \
    encrypted one. `verify --json` gives its reasons as each backup's `error` or `unchecked`. \
    See also bftfs-backups(7).")]
pub(crate) struct Backup {
    #[command(subcommand)]
    command: Option<Command>,
    /// The directory of backups, which is created if necessary, or a file of settings, which
    /// names a bucket or a directory. For a bucket it must have a key, or `encrypt = false`
    #[arg(long, value_name = "DIR", required = true)]
    to: Option<PathBuf>,
    /// The cluster file
    #[arg(long, default_value = "/etc/bftfs/cluster.toml")]
    cluster: PathBuf,
    /// The replica's data directory
    #[arg(long, default_value = "/var/lib/bftfs")]
    data: PathBuf,
    /// The replica's status socket [default: status.sock in the data directory]
    #[arg(long)]
    socket: Option<PathBuf>,
    /// How long to wait for a quorum to sign a checkpoint
    #[arg(long, value_name = "TIME", default_value = "2min")]
    #[arg(value_parser = bftfs_config::input::parse_duration)]
    patience: Duration,
    /// Read all blocks that are there already, and copy damaged ones again [default: a share of
    /// them, so that each is read once a month]
    #[arg(long)]
    recheck: bool,
    /// Begin again with a full backup, in a place that has become empty or with another
    /// `encryption_key`. Earlier backups keep theirs
    #[arg(long)]
    new_series: bool,
    /// Keep the time of the last backup in this file, for the textfile collector of Prometheus. It
    /// is 0 until one has succeeded
    #[arg(long, value_name = "FILE")]
    metrics: Option<PathBuf>,
    /// Print one line of JSON
    #[arg(long)]
    json: bool,
}

#[derive(Subcommand)]
enum Command {
    /// List the backups in a directory or bucket, without checking their signatures
    List(Common),
    /// Check signatures, blocks and file systems, as a restore does. Exit code 0 if all is intact,
    /// 1 if something is damaged, forged or of another cluster id, 2 if it cannot be checked
    Verify {
        #[command(flatten)]
        common: Common,
        /// Check only this backup
        name: Option<String>,
        #[command(flatten)]
        trust: Trust,
    },
    /// Write a file or directory of a backup to a local directory, or list what is there. Checks
    /// the signatures and all that it reads, needs no cluster, and overwrites nothing
    Extract(Extract),
    /// List the files whose contents a backup has lost. Exit code 0 if there are none, 1 if there
    /// are some, 2 if that cannot be told
    Lost(Chosen),
    /// Write a backup without its lost contents to an archive for `format --import`, and list their
    /// files. Exit code 3 if the archive was written but lacks contents
    Salvage {
        #[command(flatten)]
        chosen: Chosen,
        /// The archive to create
        #[arg(long)]
        out: PathBuf,
    },
    /// Remove backups, and the blocks that no other one needs. It first reads what the next backup
    /// that stays adds to each
    Prune {
        #[command(flatten)]
        common: Common,
        #[command(flatten)]
        policy: Policy,
    },
    /// Print a new key for encrypted backups, as a line for their file of settings
    NewKey,
    /// List the locks in a bucket, or remove those that killed commands have left
    Unlock {
        /// The file with the settings of the bucket
        file: PathBuf,
        /// Remove these locks. If one is of another machine, first make sure there that its command
        /// has ended
        #[arg(value_name = "LOCK")]
        names: Vec<String>,
        /// Print one line of JSON
        #[arg(long)]
        json: bool,
    },
}

#[derive(Args)]
struct Common {
    /// The directory of backups, or a file with their settings
    dir: PathBuf,
    /// Print one line of JSON
    #[arg(long)]
    json: bool,
}

#[derive(Args)]
struct Trust {
    /// The cluster file with whose keys the signatures are checked. It must not come from
    /// whoever keeps the backups
    #[arg(long, value_name = "FILE", default_value = "/etc/bftfs/cluster.toml")]
    #[arg(visible_alias = "cluster")]
    signed_by: PathBuf,
    /// Also accept backups that were signed with keys which the replicas no longer have.
    /// Whoever has collected these keys can have forged them
    #[arg(long)]
    accept_former_keys: bool,
}

#[derive(Args)]
struct Chosen {
    #[command(flatten)]
    common: Common,
    /// The backup [default: the newest]
    #[arg(long, value_name = "NAME")]
    backup: Option<String>,
    /// Count the contents as lost that the disk or bucket refuses to give. They may be intact
    #[arg(long)]
    skip_refused: bool,
    #[command(flatten)]
    trust: Trust,
}

#[derive(Args)]
struct Extract {
    #[command(flatten)]
    common: Common,
    /// The file or directory, from the root of the file system. With /, all that is in the root
    #[arg(required_unless_present = "list")]
    path: Option<PathBuf>,
    /// The local directory in which it gets its name. It is created if necessary. Devices, sockets,
    /// set-ID bits of files and security attributes are left out, and only root keeps the owners
    #[arg(long, value_name = "DIR", required_unless_present = "list")]
    to: Option<PathBuf>,
    /// List the snapshots and what is at the path, by default in the root
    #[arg(long, conflicts_with = "to")]
    list: bool,
    /// With --list, also all that is below
    #[arg(long, conflicts_with = "to")]
    recursive: bool,
    /// The backup [default: the newest]
    #[arg(long, value_name = "NAME")]
    backup: Option<String>,
    /// Read this snapshot in the backup
    #[arg(long, value_name = "NAME")]
    snapshot: Option<String>,
    #[command(flatten)]
    trust: Trust,
}

impl Backup {
    /// Whether exit code 1 is a verdict, so that a failure needs another.
    pub(crate) fn is_check(&self) -> bool {
        matches!(self.command, Some(Command::Verify { .. } | Command::Lost(_)))
    }
}

/// Runs `bftfs-node backup`.
pub(crate) fn run(backup: &Backup) -> anyhow::Result<ExitCode> {
    match &backup.command {
        None => make(backup, backup.to.as_ref().expect("it is required without a command"))?,
        Some(Command::List(common)) => return list(common),
        Some(Command::Verify { common, name, trust }) => {
            return check(common, name.as_deref(), trust);
        }
        Some(Command::Extract(options)) => run_extract(options)?,
        Some(Command::Lost(chosen)) => return run_salvage(chosen, None),
        Some(Command::Salvage { chosen, out }) => return run_salvage(chosen, Some(out)),
        Some(Command::Prune { common, policy }) => remove(common, policy)?,
        Some(Command::NewKey) => new_key()?,
        Some(Command::Unlock { file, names, json }) => unlock(file, names, *json)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs `bftfs-node restore`.
pub(crate) fn run_restore(paths: &Paths, me: ReplicaId, what: &Restore) -> anyhow::Result<()> {
    let restored = restore(paths, me, what, || Directory::open(&what.from, Access::Read))?;
    if what.json {
        return print_json(&restored);
    }
    print!("{restored}");
    Ok(())
}

fn print_json(report: &impl Serialize) -> anyhow::Result<()> {
    println!("{}", serde_json::to_string(report)?);
    Ok(())
}

/// What `backup --json` prints.
#[derive(Serialize)]
struct Made<'a> {
    #[serde(flatten)]
    taken: Taken,
    /// The id of the key, if the backup is encrypted.
    key: Option<&'a str>,
    /// Those that remain beside an encrypted one.
    plain_backups: Vec<String>,
}

fn make(options: &Backup, to: &Path) -> anyhow::Result<()> {
    if let Some(path) = &options.metrics {
        // First, so that the alert also sees a job that always hangs or is killed.
        let _fails_again_below = metrics::write(path, "backup", "", None);
    }
    let file = ClusterFile::load(&options.cluster)?;
    let socket = options.socket.clone().unwrap_or_else(|| options.data.join("status.sock"));
    let replica = (options.data.as_path(), socket.as_path());
    let series = Series::load(to, Access::Create)?;
    let kept = series.place.directory().filter(|_| series.key.is_some());
    if let Some(dir) = kept.and_then(|dir| dir.canonicalize().ok()) {
        let (is_inside, to) = (to.canonicalize()?.starts_with(dir), to.display());
        ensure!(!is_inside, "{to} has the key, and lies among the backups: keep it elsewhere");
    }
    let (dir, backup, taken, plain_backups) = keeper::taking(&series, replica, || {
        series.check_key(&options.data, options.new_series)?;
        if !options.new_series {
            series.check_present(&options.data)?;
        }
        let dir = series.open(Access::Create)?;
        let previous = previous(&dir, &file)?;
        let (mut backup, store) = fresh_checkpoint(&file, replica, options.patience)?;
        previous.iter().for_each(|previous| backup.inherit_chain(previous));
        series.note_key(&options.data)?;
        let plain_backups = series.plain_backups()?;
        let home = catalog::home(&options.data, &dir.folders.identity).inspect_err(|why| {
            let data = options.data.display();
            warn!("looking for all blocks, because no catalog can be kept in {data}: {why}");
        });
        let since = previous.map_or(backup.root.time, |previous| previous.root.time);
        let share =
            if options.recheck { Share::ALL } else { Share::since(since, backup.root.time) };
        let taken = take(&dir, &backup, &store, home.ok().as_deref(), share)?;
        Record::Place.write(&options.data, &*series.place, "used")?;
        Ok((dir, backup, taken, plain_backups))
    })?;
    if let Some(path) = &options.metrics {
        let failed = || format!("the backup was made, but {} cannot be written", path.display());
        let seconds = Duration::from_nanos(backup.root.time.0).as_secs();
        metrics::write(path, "backup", "", Some(seconds)).with_context(failed)?;
    }
    if options.json {
        return print_json(&Made { taken, key: series.id(), plain_backups });
    }
    let Taken { backup: Summary { name, digest, .. }, bytes, written_bytes, .. } = taken;
    let (bytes, written) = (HumanBytes(bytes), HumanBytes(written_bytes));
    println!("backup {name} has {bytes}; {written} were added to {}", dir.folders.shown);
    println!("digest {digest}");
    Ok(())
}

fn new_key() -> io::Result<()> {
    let (id, key) = Key::generate();
    // The file to which this is appended may end in a comment without a line feed.
    writeln!(io::stdout(), "\nencryption_key = \"{key}\"")?;
    eprintln!(
        "Made the key {id}. Its line belongs in the file of settings.\nKeep a copy of that file \
         away from this machine and from the backups, as in a password manager or a safe. Without \
         the key, nobody can read or restore them."
    );
    Ok(())
}

fn list(common: &Common) -> anyhow::Result<ExitCode> {
    let listed = Directory::open(&common.dir, Access::List)?.summaries()?;
    let Listed { backups, damages, unchecked } = &listed;
    if common.json {
        print_json(&listed)?;
    } else {
        backups.iter().for_each(|Summary { name, digest, .. }| println!("{name:<28} {digest}"));
        damages.iter().chain(unchecked).for_each(|why| eprintln!("{why}"));
    }
    Ok(match (damages.is_empty(), unchecked.is_empty()) {
        (false, _) => ExitCode::FAILURE,
        (true, false) => UNCHECKED.into(),
        (true, true) => ExitCode::SUCCESS,
    })
}

fn check(common: &Common, name: Option<&str>, trust: &Trust) -> anyhow::Result<ExitCode> {
    let Trust { signed_by, accept_former_keys } = trust;
    let file = ClusterFile::load(signed_by)?;
    let found = verify(&Directory::open(&common.dir, Access::Read)?, &file, name)?;
    if common.json {
        print_json(&found)?;
    } else {
        print_verdicts(&found);
    }
    if found.is_damaged() {
        return Ok(ExitCode::FAILURE);
    }
    ensure!(found.is_intact(), "no damage was found, but not everything could be checked");
    ensure!(
        *accept_former_keys || !found.backups.iter().any(Verdict::has_former_keys),
        "whoever has collected former keys can have forged the backups that are signed with them. \
         Name a cluster file of that time with --signed-by. Or, if these keys were destroyed, add \
         --accept-former-keys"
    );
    Ok(ExitCode::SUCCESS)
}

fn print_verdicts(found: &Verified) {
    found.damages.iter().for_each(|damage| println!("{damage}"));
    found.unchecked.iter().for_each(|why| println!("not checked: {why}"));
    for verdict @ Verdict { name, error, unchecked, .. } in &found.backups {
        match (error, unchecked) {
            (Some(why), _) => println!("{name}: CANNOT BE RESTORED: {why}"),
            (None, Some(why)) => println!("{name}: cannot be checked: {why}"),
            _ if verdict.has_former_keys() => println!("{name}: intact, signed with former keys"),
            _ => println!("{name}: intact and signed"),
        }
    }
    if !found.damages.is_empty() {
        println!(
            "`bftfs-node backup --recheck` copies again what the cluster still has. `bftfs-node \
             backup prune --compact` then removes the damaged copies"
        );
    }
}

fn run_extract(options: &Extract) -> anyhow::Result<()> {
    let Extract { common, backup, trust: Trust { signed_by, accept_former_keys }, .. } = options;
    // Its lock keeps `prune` away until the end.
    let dir = Directory::open(&common.dir, if options.list { Access::List } else { Access::Read })?;
    let mut files = extract::open(&dir, backup.as_deref(), signed_by, *accept_former_keys)?;
    if let Some(name) = &options.snapshot {
        files.enter_snapshot(name)?;
    }
    let path = options.path.clone().unwrap_or_default();
    match &options.to {
        Some(to) => extract::write(&files, &path, to, common.json),
        None => extract::list(&files, &path, options.recursive, common.json),
    }
}

fn run_salvage(chosen: &Chosen, archive: Option<&Path>) -> anyhow::Result<ExitCode> {
    let Chosen { common, backup, skip_refused, trust } = chosen;
    let Trust { signed_by, accept_former_keys } = trust;
    let dir = Directory::open(&common.dir, Access::Read)?;
    extract::with_signed(&dir, backup.as_deref(), signed_by, *accept_former_keys, |backup, _| {
        eprintln!("reading backup {}", Summary::of(backup).name);
        salvage(
            backup,
            dir.packs(Purpose::Read)?,
            *skip_refused,
            Wanted { archive, json: common.json },
        )
    })
}

fn remove(common: &Common, policy: &Policy) -> anyhow::Result<()> {
    let access = if policy.dry_run { Access::Read } else { Access::Change };
    let series = Series::load(&common.dir, access)?;
    let pruned = keeper::pruning(&series, || prune(&series.open(access)?, policy))?;
    pruned.warnings.iter().for_each(|warning| warn!("{warning}"));
    if common.json {
        return print_json(&pruned);
    }
    let Pruned { removed, kept, freed_bytes, .. } = pruned;
    let verb = if policy.dry_run { "would remove" } else { "removed" };
    removed.iter().for_each(|name| println!("{verb} {name}"));
    println!("backups kept: {}; freed: {}", kept.len(), HumanBytes(freed_bytes));
    Ok(())
}

fn unlock(file: &Path, names: &[String], json: bool) -> anyhow::Result<()> {
    ensure!(
        file.is_file(),
        "{} is not a file with the settings of a bucket. The lock of a directory ends with its \
         command",
        file.display()
    );
    let locks = remote::unlock(file, names)?;
    if json {
        return print_json(&json!({ "removed": names, "locks": locks }));
    }
    names.iter().for_each(|name| println!("removed {name}"));
    locks.iter().for_each(|lock| println!("{}", lock.escape_debug()));
    println!("locks left: {}", locks.len());
    Ok(())
}
