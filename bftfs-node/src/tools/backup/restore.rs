//! Creating the data directory of a new cluster's replica from a backup.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};
use std::{fmt, fs, io, iter, thread};

use anyhow::{Context as _, bail, ensure};
use bftfs_certs::restoring::{self, NewKeys, Restoring};
use bftfs_certs::{former_cluster_path, joint};
use bftfs_config::text::plain;
use bftfs_config::{ClusterFile, nofollow};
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
use crate::tools::{former_data, succession, used_ids};

/// Blocks that are read, and not yet written.
const READ_AHEAD_BLOCKS: usize = 64;

/// The file in the data directory with what `restore` has printed.
const REPORT: &str = "restored.txt";

const UNPREPARED: &str = "no restore is prepared here. If this replica takes part in the \
                          restored cluster, all is done. To begin a restore, run `bftfs-certs \
                          prepare-restore`, which prints the next steps. If the cluster file has \
                          its new id already, name the former one with --signed-by";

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
    /// keeps the backups [default: the one that `bftfs-certs` has just replaced]
    #[arg(long, value_name = "FILE")]
    pub(super) signed_by: Option<PathBuf>,
    /// Also restore a backup that was signed with keys which the replicas no longer had by then.
    /// Whoever has collected these keys can have forged it
    #[arg(long)]
    pub(super) accept_former_keys: bool,
    /// For lost keys: the administrators in the cluster file replace all those of the backup. Give
    /// it on every replica or on none. It is implied if `bftfs-certs prepare-restore` made new keys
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
    /// That of the new cluster file, if the cluster is a joint one.
    fingerprint: Option<String>,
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
    refuse_repetition(paths, &member)?;
    let prepared = Restoring::load(&paths.cluster)?.filter(|it| it.is_prepared);
    let given = what.signed_by.as_deref().map(ClusterFile::load).transpose()?;
    let old = given.or_else(|| Some(prepared.as_ref()?.former.clone())).context(UNPREPARED)?;
    let first = if prepared.is_some() { "new-id" } else { "prepare-restore" };
    let dir = open()?;
    let name = dir.choose(what.backup.as_deref())?;
    let refused = || format!("backup {name} is not restored");
    let backup = dir.read(&name).with_context(refused)?;
    ensure!(
        backup.cluster != member.file.id,
        "backup {name} was made under this cluster's id: a replica that still has the old data \
         could undo the restore. Give the cluster a new id first with `bftfs-certs {first}`, which \
         prints the next steps"
    );
    ensure!(
        what.signed_by.is_some() || backup.cluster == old.id,
        "backup {name} is not of the id that was just replaced, but of {}. If you mean to go back \
         so far, give --signed-by your own cluster file of that time, such as {}. Whoever has the \
         keys of that time can have forged the backup",
        backup.cluster,
        former_cluster_path(&paths.cluster.with_file_name(""), &backup.cluster).display()
    );
    // That level would forget the approvals.
    ensure!(
        Feature::Restores.holds_at(member.file.level()),
        "a cluster that begins at level {LEVEL_MIN} cannot be restored from a backup: run \
         `bftfs-certs new-id` of this release again"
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
    let keys = prepared.map(|it| it.keys);
    let (state, admitted) =
        create(paths, &member, &backup, &packs, (&old, keys), what).with_context(refused)?;
    used_ids::note(&paths.data, &member.owner);
    let (backup, state) = (Summary::of(&backup), state.to_string());
    let fingerprint = member.file.is_joint().then(|| joint::fingerprint(&member.file));
    let restored =
        Restored { cluster_name: old.name, backup, state, signed, admitted, fingerprint };
    let path = paths.data.join(REPORT);
    if let Err(why) = as_owner(&paths.data, || fs::write(&path, restored.to_string())) {
        warn!("cannot keep this report in {}: {why:#}", path.display());
    }
    Ok(restored)
}

/// Shows the report again, to whoever has missed the end of a restore that has not run yet.
fn refuse_repetition(paths: &Paths, member: &Member) -> anyhow::Result<()> {
    let is_done = former_data::cluster_of(&paths.data) == Some(member.file.id)
        && paths.cluster.with_file_name(restoring::FILE).exists();
    let Some(report) = nofollow::read(&paths.data.join(REPORT)).ok().filter(|_| is_done) else {
        return Ok(());
    };
    report.lines().for_each(|line| eprintln!("{}", plain(line.as_bytes())));
    bail!(
        "nothing was changed: this replica is restored already, as shown above. For another backup \
         or other options, all replicas need another id, from `bftfs-certs new-id`. Then give \
         --signed-by the cluster-ID.toml that has the id shown above"
    )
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

/// Returns the digest of the stored state, and who has access to it. `prepared` is `None` unless
/// `bftfs-certs` has just replaced the cluster file.
fn create(
    paths: &Paths,
    member: &Member,
    backup: &Certified,
    packs: &Packs,
    (old, prepared): (&ClusterFile, Option<NewKeys>),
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
    if prepared.is_some() {
        as_owner(&paths.data, || former_data::set_aside(&paths.data, member.file.id))?;
    }
    let is_fresh = prepared.is_some_and(|keys| keys != NewKeys::None);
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
        known_level(&tree)?;
        if what.new_administrators || is_fresh {
            succession::warn_of_dismissed(&tree, Some(old), &member.file, is_fresh);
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
        Ok(())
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
        writeln!(f, "{UNDONE}")?;
        let (also, option) = self.fingerprint.as_ref().map_or_else(Default::default, |it| {
            (format!(", and the\n     fingerprint {it}"), " --fingerprint 'DIGITS'")
        });
        writeln!(
            f,
            "  1. Check the time. All replicas must print the same digest and state{also}"
        )?;
        writeln!(
            f,
            "  2. If so, start each: systemctl start bftfs-node; bftfs-node status --check"
        )?;
        writeln!(f, "  3. Compare `bftfs-node admin list` with your records")?;
        writeln!(
            f,
            "  4. Send users the new cluster file. They run: bftfs-certs follow FILE{option}"
        )?;
        writeln!(f, "  5. Make further backups in a new place, and with a new key if they had one")
    }
}

const UNDONE: &str = "\
The keys above are valid: later revocations and changes of keys are undone. Later holds are gone,
and erased files are back. Repeat those changes as soon as the cluster runs. Next:";
