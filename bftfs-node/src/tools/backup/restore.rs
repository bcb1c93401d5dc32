//! Creating the data directory of a new cluster's replica from a backup.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};
use std::{fmt, io, iter, thread};

use anyhow::{Context as _, ensure};
use bftfs_net::ClusterFile;
use bftfs_node_server::bucket::ColdSettings;
use bftfs_node_server::certified::{Certified, Signers};
use bftfs_node_server::level::known_level;
use bftfs_node_server::site::site;
use bftfs_node_server::startup::{Member, Paths};
use bftfs_proto::level::{Feature, LEVEL_MIN};
use bftfs_proto::message::StateRoot;
use bftfs_proto::types::{ReplicaId, Seq};
use bftfs_proto::{Digest, Tree, codec};
use bftfs_state::Block;
use bftfs_store::data::{self, Fill};
use bftfs_store::{LoadedCheckpoint, Store};
use serde::Serialize;
use tracing::warn;

use super::directory::Directory;
use super::packs::{Packs, Purpose};
use super::summary::{Admitted, Summary, former_keys};
use super::unchecked::is_unchecked;
use crate::tools::archive::warn_of_mark;
use crate::tools::checked::open_untrusted;
use crate::tools::owner::as_owner;
use crate::tools::progress::progress_bar;
use crate::tools::{succession, used_ids};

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
    /// A cluster file from before `bftfs-certs new-id`, with whose keys the signatures are checked.
    /// It must not come from whoever keeps the backups
    #[arg(long, value_name = "FILE")]
    pub(super) signed_by: PathBuf,
    /// Also restore a backup that was signed with keys which the replicas no longer had by then.
    /// Whoever has collected these keys can have forged it
    #[arg(long)]
    pub(super) accept_former_keys: bool,
    /// For lost keys: the administrators in the cluster file replace all those of the backup. Give
    /// it on every replica or on none
    #[arg(long)]
    pub(super) new_administrators: bool,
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
    /// The digest of the state that was stored. `--new-administrators` changes it.
    state: String,
    #[serde(flatten)]
    signed: Signers,
    #[serde(flatten)]
    pub(super) admitted: Admitted,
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
    what.cold.as_deref().map(ColdSettings::load).transpose()?;
    let old = ClusterFile::load(&what.signed_by)?;
    let dir = open()?;
    let name = dir.choose(what.backup.as_deref())?;
    let refused = || format!("backup {name} is not restored");
    let backup = dir.read(&name).with_context(refused)?;
    ensure!(
        backup.cluster != member.file.id,
        "backup {name} was made under this cluster's id: a replica that still has the old data \
         could undo the restore. Give the cluster a new id first with `bftfs-certs new-id`, which \
         prints the next steps"
    );
    // Programs of that level would forget the approvals.
    ensure!(
        Feature::Restores.holds_at(member.file.level()),
        "a cluster that begins at level {LEVEL_MIN} cannot be restored from a backup: run \
         `bftfs-certs new-id` of this release again, without `--level`"
    );
    // Their administrators have nothing in common.
    ensure!(
        old.is_joint() == member.file.is_joint(),
        "only an archive moves files between a joint cluster and one of a single owner: see \
         `bftfs-node export`"
    );
    used_ids::check(&paths.data, &member.owner)?;
    let signed = backup.check(&old).with_context(refused)?;
    check_clients(&old, &member.file).with_context(refused)?;
    ensure!(
        !signed.former_keys || what.accept_former_keys,
        "{}: {}",
        refused(),
        former_keys(&backup)
    );
    let packs = dir.packs(Purpose::Read)?;
    let (state, admitted) =
        create(paths, &member, &backup, &packs, &old, what).with_context(refused)?;
    used_ids::note(&paths.data, &member.owner);
    let (backup, state) = (Summary::of(&backup), state.to_string());
    Ok(Restored { cluster_name: old.name, backup, state, signed, admitted })
}

/// Rules belong to the ids of clients, and `bftfs-certs init` assigns those by order.
fn check_clients(old: &ClusterFile, new: &ClusterFile) -> anyhow::Result<()> {
    for (id, client) in &old.clients {
        let found = new.clients.iter().find(|(_, other)| other.name == client.name);
        ensure!(
            found.is_none_or(|(now, _)| now == id),
            "client {} had the id {id}, and has another one in {}, so it would not get its own \
             rule: give it that id there, on all machines",
            client.name,
            new.path.display()
        );
    }
    Ok(())
}

/// Returns the digest of the stored state, and who has access to it.
fn create(
    paths: &Paths,
    member: &Member,
    backup: &Certified,
    packs: &Packs,
    old: &ClusterFile,
    what: &Restore,
) -> anyhow::Result<(Digest, Admitted)> {
    let StateRoot { time, service, .. } = backup.root;
    let advised = |why: anyhow::Error| {
        let advice = if is_unchecked(&why) { "" } else { ". See `bftfs-node backup salvage`" };
        io::Error::other(format!("{why:#}{advice}"))
    };
    // Finds a missing block before anything is written.
    let mut bytes = 0;
    let count = |digest, _| packs.place(&digest).map(|place| bytes += u64::from(place.len));
    packs.each_block(service, count).map_err(advised)?;
    // The new cluster has no sessions. For `members`, see `HostedService::adopt`.
    let sessions = Tree::new().seal();
    let members = backup.digest();
    let root = StateRoot { seq: Seq(0), time, sessions: sessions.root, service, members };
    let (meta, roots) = (codec::encode(&root), vec![sessions.root, service]);
    let checkpoint = LoadedCheckpoint { seq: 0, meta, roots };
    let bar = &progress_bar("restoring");
    bar.set_length(bytes);
    let failed = |why: anyhow::Error| io::Error::other(format!("{why:#}"));
    let (mut stored, mut admitted) = (root, None);
    // Another thread reads, so that it keeps root's rights. `None` says that nothing is missing.
    let (sender, receiver) = mpsc::sync_channel(READ_AHEAD_BLOCKS);
    let read = move || {
        let sent = packs.each_block(service, |digest, _| {
            warn_of_mark(&digest);
            let bytes = packs.read(&digest)?;
            bar.inc(bytes.len() as u64);
            sender.send(Some(Ok(Block { digest, bytes }))).ok().context("the writer has given up")
        });
        // It fails only if the writer has given up.
        let _ = sender.send(sent.map_err(advised).err().map(Err));
    };
    let mut fill = |store: &mut Store, receiver: &Receiver<Option<io::Result<Block>>>| {
        let next = || receiver.recv().unwrap_or_else(|error| Some(Err(io::Error::other(error))));
        let blocks = iter::from_fn(next).fuse();
        store.import(checkpoint.clone(), sessions.added.iter().cloned().map(Ok).chain(blocks))?;
        let mut tree = open_untrusted(service, Arc::new(store.blocks())).map_err(failed)?;
        let level = known_level(&tree)?;
        if what.new_administrators {
            succession::warn_of_dismissed(&tree, Some(old), &member.file);
            let changed = succession::appoint(store, root, &member.file)?;
            (stored, tree) = (changed.root, changed.service);
        }
        for name in succession::locked_out(&tree, old, &member.file) {
            warn!(
                "the key of {name:?} in the cluster file cannot administer. If too few others can, \
                 restore again, under another id and with --new-administrators"
            );
        }
        admitted = Some(Admitted::of(&tree, &member.file));
        Ok(level)
    };
    let (site, options) = (site(&paths.data), member.options_for(&paths.data));
    thread::scope(|scope| {
        let receiver = receiver;
        thread::Builder::new().spawn_scoped(scope, read)?;
        let write = &mut |store: &mut Store| fill(store, &receiver);
        let fill = Some(Fill { write, cold: what.cold.as_deref() });
        as_owner(&paths.data, || data::format_with(&site, &member.owner, &options, &[], fill))
    })?;
    Ok((Digest::of(&codec::encode(&stored)), admitted.expect("the store was filled")))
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
        writeln!(f, "state      {}", self.state)?;
        writeln!(f, "signed by  replicas {}{keys}", signers.join(", "))?;
        writeln!(f, "approvals  {}", self.admitted.approvals)?;
        self.admitted.clients.iter().try_for_each(|client| writeln!(f, "client     {client}"))?;
        writeln!(
            f,
            "All replicas must print the same digest and state. Clients have the access of that \
             time: repeat any later revocations and changes of keys. Later holds are gone, and \
             erased files are back: repeat those holds and erasures too"
        )
    }
}
