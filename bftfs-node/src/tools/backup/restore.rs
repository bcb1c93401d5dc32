//! Creating the data directory of a new cluster's replica from a backup.

use std::path::PathBuf;
use std::sync::mpsc;
use std::{fmt, io, iter, thread};

use anyhow::{Context as _, bail, ensure};
use bftfs_certs::former_cluster_paths;
use bftfs_config::cluster_file::{ClusterFile, REFOUNDER_IDS};
use bftfs_node_server::certified::Signers;
use bftfs_node_server::startup::{Member, Paths};
use bftfs_proto::message::StateRoot;
use bftfs_proto::types::ReplicaId;
use bftfs_state::Block;
use serde::Serialize;

use super::directory::Directory;
use super::packs::{Packs, Purpose};
use super::summary::{Summary, former_keys};
use super::unchecked::is_unchecked;
use crate::tools::archive::warn_of_mark;
use crate::tools::first_state::{FOUND_AGAIN, FirstState, Inheritance};
use crate::tools::progress::progress_bar;

/// Blocks that are read, and not yet written.
const READ_AHEAD_BLOCKS: usize = 64;

/// Which backup to restore, and whom to believe.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Restore {
    /// The directory of backups, or a file with their settings
    #[arg(long, value_name = "DIR")]
    pub(super) from: PathBuf,
    /// The backup. All replicas must start with the same one [default: the newest]
    #[arg(long, value_name = "NAME")]
    pub(super) backup: Option<String>,
    /// The cluster file with whose keys the signatures are checked. It must not come from whoever
    /// keeps the backups [default: the cluster-ID.toml beside the cluster file]
    #[arg(long, value_name = "FILE")]
    pub(super) signed_by: Option<PathBuf>,
    /// Also restore a backup that was signed with keys which the replicas no longer had by then.
    /// Whoever has collected these keys can have forged it
    #[arg(long)]
    pub(super) accept_former_keys: bool,
    /// As for `run`: contents move there meanwhile, so they need not fit on the local disk
    #[arg(long, value_name = "PATH")]
    pub(super) cold: Option<PathBuf>,
    /// Print one line of JSON
    #[arg(long)]
    pub(super) json: bool,
}

/// What was restored.
#[derive(Debug, Serialize)]
pub(super) struct Restored {
    /// The name of the cluster, from the cluster file that was believed.
    cluster_name: String,
    #[serde(flatten)]
    backup: Summary,
    #[serde(flatten)]
    signed: Signers,
    #[serde(flatten)]
    first: FirstState,
}

/// Checks a backup and creates a data directory with its file system. After an error there is none.
/// `open` gives the backups that `what` names.
pub(super) fn restore(
    paths: &Paths,
    me: ReplicaId,
    what: &Restore,
    open: impl FnOnce() -> anyhow::Result<Directory>,
) -> anyhow::Result<Restored> {
    let member = Member::load(paths, me)?;
    let old = ClusterFile::load(&what.signed_by.clone().map_or_else(|| former(paths), Ok)?)?;
    let dir = open()?;
    let name = dir.choose(what.backup.as_deref())?;
    let refused = || format!("backup {name} is not restored");
    let backup = dir.read(&name).with_context(refused)?;
    ensure!(
        backup.cluster != member.file.id,
        "backup {name} was made under this cluster's id: a replica that still has the old data \
         could undo the restore. {FOUND_AGAIN}"
    );
    ensure!(
        what.signed_by.is_some() || backup.cluster == old.id,
        "backup {name} is not of the cluster in {}, but of the id {}. If you mean to go back so \
         far, give --signed-by your own cluster file of that time. Whoever has the keys of that \
         time can have forged the backup",
        old.path.display(),
        backup.cluster
    );
    // Their administrators have nothing in common.
    ensure!(
        old.is_joint() == member.file.is_joint(),
        "only an archive moves files between a joint cluster and one of a single owner: see \
         `bftfs-node export`"
    );
    let signed = backup.check(&old).with_context(refused)?;
    check_clients(&old, &member.file).with_context(refused)?;
    ensure!(
        !signed.former_keys || what.accept_former_keys,
        "{}: {}",
        refused(),
        former_keys(&backup)
    );
    let (StateRoot { time, service: root, .. }, cold) = (backup.root, what.cold.as_deref());
    let (origin, former) = (backup.digest(), Some(&old));
    let inheritance = Inheritance { origin, time, root, former, is_refounded: true, cold };
    let first = match inheritance.prepare(paths, &member)? {
        Some(first) => first,
        None => create(paths, &member, &inheritance, &dir.packs(Purpose::Read)?)
            .with_context(refused)?,
    };
    Ok(Restored { cluster_name: old.name, backup: Summary::of(&backup), signed, first })
}

/// The cluster file that the operator has founded this cluster with. No backup chooses it.
fn former(paths: &Paths) -> anyhow::Result<PathBuf> {
    let cluster = paths.cluster.display();
    match &former_cluster_paths(paths.directory())?[..] {
        [one] => Ok(one.clone()),
        [] => bail!("{cluster} was not founded for a restore. {FOUND_AGAIN}"),
        _ => bail!(
            "several former cluster files lie beside {cluster}. If it was founded for this \
             restore, name the one that proves the backups with --signed-by. Otherwise: \
             {FOUND_AGAIN}"
        ),
    }
}

/// Rules belong to the ids of clients, and `bftfs-certs init` assigns those by order. Only
/// `--like` gives an administrator an id that no rule has.
fn check_clients(old: &ClusterFile, new: &ClusterFile) -> anyhow::Result<()> {
    for (id, client) in &old.clients {
        let found = new.clients.iter().find(|(_, other)| other.name == client.name);
        ensure!(
            found.is_none_or(|(now, _)| now == id || REFOUNDER_IDS.contains(&now.0)),
            "client {} had the id {id}, and has another one in {}, so it would not get its own \
             rule: give it that id there, on all machines",
            client.name,
            new.path.display()
        );
    }
    Ok(())
}

fn create(
    paths: &Paths,
    member: &Member,
    inheritance: &Inheritance<'_>,
    packs: &Packs,
) -> anyhow::Result<FirstState> {
    let advised = |why: anyhow::Error| {
        let advice = if is_unchecked(&why) { "" } else { ". See `bftfs-node backup salvage`" };
        io::Error::other(format!("{why:#}{advice}"))
    };
    // Finds a missing block before anything is written.
    let (root, mut bytes) = (inheritance.root, 0);
    let count = |digest, _| packs.place(&digest).map(|place| bytes += u64::from(place.len));
    packs.each_block(root, count).map_err(advised)?;
    let bar = &progress_bar("restoring");
    bar.set_length(bytes);
    // Another thread reads, so that it keeps root's rights. `None` says that nothing is missing.
    let (sender, receiver) = mpsc::sync_channel(READ_AHEAD_BLOCKS);
    let read = move || {
        let sent = packs.each_block(root, |digest, _| {
            warn_of_mark(&digest);
            let bytes = packs.read(&digest)?;
            bar.inc(bytes.len() as u64);
            sender.send(Some(Ok(Block { digest, bytes }))).ok().context("the writer has given up")
        });
        // It fails only if the writer has given up.
        let _ = sender.send(sent.map_err(advised).err().map(Err));
    };
    thread::scope(|scope| {
        let receiver = receiver;
        thread::Builder::new().spawn_scoped(scope, read)?;
        let next = || receiver.recv().unwrap_or_else(|error| Some(Err(io::Error::other(error))));
        Ok(inheritance.create(paths, member, &mut iter::from_fn(next).fuse())?.0)
    })
}

impl fmt::Display for Restored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Summary { name, cluster, time, batch, digest } = &self.backup;
        let signers: Vec<_> = self.signed.signers.iter().map(u32::to_string).collect();
        let keys = if self.signed.former_keys { ", with former keys" } else { "" };
        writeln!(f, "restored   {name}")?;
        writeln!(f, "cluster    {:?}, which had the id {cluster}", self.cluster_name)?;
        writeln!(f, "time       {time}, after batch {batch}")?;
        writeln!(f, "digest     {digest}")?;
        writeln!(f, "signed by  replicas {}{keys}", signers.join(", "))?;
        self.first.fmt(f)
    }
}
