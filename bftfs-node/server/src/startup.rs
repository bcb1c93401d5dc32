//! Recovers a replica from its cluster file, certificate and data directory.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{anyhow, bail, ensure};
use bftfs_config::{ClusterFile, Identity};
use bftfs_fs::FileSystem;
use bftfs_host::{HostSetup, RecoveryError, ReplicaHost};
use bftfs_net::Clock;
use bftfs_proto::Digest;
use bftfs_proto::replica::{Replica, Setup};
use bftfs_proto::types::{ReplicaId, Seq};
use bftfs_store::data::{self, Opened};
use bftfs_store::disk::IdentityFile;
use bftfs_store::journal::Journal;
use bftfs_store::{DataError, DataOptions, Owner, Store, StoreBlocks, SyncPolicy};
use rustix::process::geteuid;
use tokio::sync::mpsc::UnboundedReceiver;

use crate::introductions::Introductions;
use crate::level::levels;
use crate::site::site;
use crate::storage::Storage;
use crate::{disk_space, parting, relaunch};

/// The paths of a replica's files.
#[derive(Clone, Debug)]
pub struct Paths {
    /// The cluster file.
    pub cluster: PathBuf,
    /// The replica's certificate.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// Its data directory.
    pub data: PathBuf,
}

impl Paths {
    /// The directory of the cluster file.
    #[must_use]
    pub fn directory(&self) -> &Path {
        let parent = self.cluster.parent().filter(|it| !it.as_os_str().is_empty());
        parent.unwrap_or_else(|| Path::new("."))
    }
}

/// A replica that is ready to run.
#[derive(Debug)]
pub struct Node {
    /// Its id.
    pub me: ReplicaId,
    /// Its cluster.
    pub file: ClusterFile,
    /// Its certificate and key.
    pub identity: Identity,
    /// The clocks that drive it.
    pub clock: Clock,
    /// The core and the file service, recovered from disk.
    pub replica: ReplicaHost<FileSystem>,
    /// Its data directory.
    pub data: PathBuf,
    /// Whether its key has had another one, and what it knows of the other replicas' keys.
    pub(crate) introductions: Introductions,
    /// Disk space to keep free; if `None`, it depends on the size of the disk.
    pub reserve_bytes: Option<u64>,
    /// The journal for its records.
    pub journal: Journal,
    /// The store for its checkpoints.
    pub store: Store,
    /// The blocks of the store, for reading and writing long values and for repairs.
    pub blocks: StoreBlocks,
    /// Receives the digests of damaged or lost blocks.
    pub damaged: UnboundedReceiver<Digest>,
}

impl Node {
    /// Reads and checks all files and locks the data directory.
    ///
    /// # Errors
    /// If a file is missing, malformed, damaged or another replica's, or if another process runs
    /// this replica. The message names the file and the remedy.
    pub fn open(paths: &Paths, me: ReplicaId, storage: &Storage) -> anyhow::Result<Self> {
        let (file, identity) = identify(paths)?;
        let Member { mut file, identity, owner, options } = Member::new(file, identity, me)?;
        require_owner(&paths.data)?;
        let options = storage.apply(options, &paths.data, &owner)?;
        let alone = file.replicas.len() == 1;
        let options = DataOptions { others: !alone, ..options };
        let site = site(&paths.data);
        let mut opened = data::open(&site, &owner, &options)?;
        let mut remains = opened.remains(&site.disk)?;
        remains.unreadable = remains.unreadable.or_else(relaunch::unreadable_block);
        let Opened { journal, mut store, .. } = opened;
        let damaged = store.take_damaged().expect("it is taken only here");
        let blocks = store.blocks();
        blocks.serve(if alone { relaunch::alone } else { relaunch::among_others });
        let (cluster, signer) = (file.cluster(), identity.signer());
        let secret = IdentityFile::read(&site.disk, &owner)?.secret;
        let mut introductions = Introductions::open(&paths.data, &secret, &remains, alone)?;
        let setup = Setup { cluster, me, signer, source: Arc::new(blocks.clone()) };
        let setup =
            HostSetup { store: Box::new(blocks.clone()), ..HostSetup::new(setup, service(&file)) };
        let clock = Clock::default();
        let start =
            if introductions.is_new() { ReplicaHost::start_new } else { ReplicaHost::start };
        let replica =
            start(setup, remains, clock.now()).map_err(|error| explain(error, &paths.data))?;
        follow(&mut file, &identity, &replica)?;
        introductions.begin(&file)?;
        Ok(Self {
            me,
            file,
            identity,
            clock,
            replica,
            data: paths.data.clone(),
            introductions,
            reserve_bytes: None,
            journal,
            blocks,
            damaged,
            store,
        })
    }
}

/// Root could use another user's directory, but that user could not use it afterwards.
fn require_owner(data: &Path) -> anyhow::Result<()> {
    let owner = data.join("identity").metadata().map(|it| it.uid());
    if let (Ok(owner @ 1..), true) = (owner, geteuid().is_root()) {
        let data = data.display();
        bail!(
            "{data} belongs to user {owner}, who could not use the files that root makes there. \
             Start the service, or run the replica as that user. If root is to run it from now \
             on: chown -R root {data}"
        );
    }
    Ok(())
}

fn explain(error: RecoveryError, data: &Path) -> anyhow::Error {
    let unusable = |what| DataError::Unusable { what, path: data.to_owned() };
    match error {
        RecoveryError::UnknownCheckpoint => {
            anyhow!(unusable("the journal, which has no record of the checkpoint,"))
        }
        RecoveryError::Checkpoint(why) => anyhow!(why).context(unusable("the checkpoint")),
        RecoveryError::Journal(why) => anyhow!(why).context(unusable("the journal")),
        RecoveryError::Outdated(stable_seq) => anyhow!(outdated(data, stable_seq)),
    }
}

/// Reads the cluster file and the identity with which a replica runs.
pub fn identify(paths: &Paths) -> anyhow::Result<(ClusterFile, Identity)> {
    let file = ClusterFile::load(&paths.cluster)?;
    let identity = Identity::load(&paths.certificate, &paths.key)?;
    Ok((parting::choose(file, &identity, &paths.data), identity))
}

/// Takes the keys and addresses of the replicas from the state, which is newer than the cluster
/// file if that could not be written. The own key may be so new that the state does not know it
/// yet.
fn follow(
    file: &mut ClusterFile,
    identity: &Identity,
    replica: &Replica<FileSystem>,
) -> anyhow::Result<()> {
    if replica.is_replaced() {
        // It only shows the proof, to the members that it knew.
        return Ok(());
    }
    let me = identity.replica(file)?;
    let own = file.replicas[me.0 as usize];
    file.follow(replica.members());
    if file.replicas[me.0 as usize].key != own.key {
        file.replicas[me.0 as usize] = own;
    }
    Ok(())
}

/// The file service with the limits of a cluster.
pub fn service(file: &ClusterFile) -> FileSystem {
    FileSystem {
        administrators: file.administrators(),
        memory_bytes: file.memory_bytes.unwrap_or(u64::MAX),
        founders: file.members.founders(file.count()),
        level_of: levels().1,
        ..FileSystem::new(file.capacity_bytes, file.capacity_inodes)
    }
}

/// The configuration of a replica.
#[derive(Debug)]
pub struct Member {
    /// Its cluster.
    pub file: ClusterFile,
    /// Its certificate and key.
    pub identity: Identity,
    /// Whose its data directory has to be.
    pub owner: Owner,
    /// How that is opened.
    pub options: DataOptions,
}

impl Member {
    /// Reads the files of replica `me`.
    pub fn load(paths: &Paths, me: ReplicaId) -> anyhow::Result<Self> {
        let file = ClusterFile::load(&paths.cluster)?;
        Self::new(file, Identity::load(&paths.certificate, &paths.key)?, me)
    }

    /// The options for a data directory that may not exist yet.
    pub fn options_for(&self, data: &Path) -> DataOptions {
        disk_space::fit_to_disk(
            self.options,
            data.ancestors().find(|it| it.exists()).unwrap_or(data),
        )
    }

    fn new(mut file: ClusterFile, identity: Identity, me: ReplicaId) -> anyhow::Result<Self> {
        if file.is_joint() {
            // The fingerprint covers no others. Only the agreed state admits them.
            file.clients.retain(|_, client| client.admin);
        }
        let n = file.replicas.len();
        if me.0 as usize >= n {
            let path = file.path.display();
            return Err(anyhow!("{path} has no replica {me}: its {n} have the ids 0 to {}", n - 1));
        }
        ensure!(
            file.level() <= levels().0,
            "{} is of a cluster that begins at level {}, and this program has level {}: install a \
             later version of this program",
            file.path.display(),
            file.level(),
            levels().0
        );
        identity.require_replica(&file, me)?;
        let owner = Owner { cluster: file.id, replica: me.0 };
        let options = DataOptions::new(match file.durability {
            bftfs_config::Durability::Sync => SyncPolicy::Always,
            bftfs_config::Durability::Replicated => SyncPolicy::AtStop,
        });
        Ok(Self { file, identity, owner, options })
    }
}

fn outdated(data: &Path, stable_seq: Seq) -> String {
    format!(
        "the store in {} is older than the journal: it lacks checkpoint {stable_seq}, and there is \
         no other replica to fetch it from. Nothing was removed: `bftfs-node verify` names the \
         damaged file. Restore it, or the whole directory, from a backup",
        data.display()
    )
}
