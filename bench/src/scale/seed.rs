//! Makes many files without agreement or mount: the file service runs in this process, on a paged
//! tree over a replica's store. The replicas then begin with that state, as after an import.

use std::fs;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Result, anyhow};
use bftfs_config::ClusterFile;
use bftfs_fs::{Call, Credentials, FileSystem, LEVEL, Operation, Response, decode_outcome};
use bftfs_proto::message::StateRoot;
use bftfs_proto::service::{Context, Service as _};
use bftfs_proto::types::{Seq, SessionId, Wall};
use bftfs_proto::{Digest, Tree, codec};
use bftfs_store::data::{self, Opened};
use bftfs_store::{DataOptions, NewCheckpoint, Owner, SyncPolicy, system};

use super::files::Population;
use crate::deployment::Deployment;
use crate::interrupt;
use crate::progress::Progress;

/// Operations between two checkpoints. Their pages take some tens of MiB.
const CHECKPOINT_OPERATIONS: u64 = 200_000;
/// Each operation takes a nanosecond, so the state never reaches the present.
const AGE: Duration = Duration::from_secs(10);

/// Replaces the state of a new cluster by one with so many files.
pub(super) fn populate(deployment: &Deployment, files: usize) -> Result<Population> {
    let (cluster, progress) = (&deployment.cluster, Progress::new(1));
    progress.begin(&format!("making {files} files"));
    cluster.down()?;
    let (mut state, mut operations) = (State::new(deployment)?, 0_u64);
    let population = Population::made_by(files, |operation| {
        operations += 1;
        if operations.is_multiple_of(CHECKPOINT_OPERATIONS) {
            interrupt::check()?;
            deployment.space().check()?;
            state.store()?;
        }
        state.execute(operation)
    })?;
    state.store()?;
    progress.end(&format!("{files} files have {} bytes of metadata", state.tree.memory()));
    drop(state);
    (0..cluster.replicas()).try_for_each(|id| cluster.restart(id))?;
    Ok(population)
}

struct State {
    service: FileSystem,
    context: Context,
    sessions: Tree,
    tree: Tree,
    replicas: Vec<Opened>,
}

impl State {
    fn new(deployment: &Deployment) -> Result<Self> {
        let cluster = &deployment.cluster;
        let file = ClusterFile::load(&cluster.cluster_file())?;
        let (options, mut replicas) = (DataOptions::new(SyncPolicy::Always), Vec::new());
        for replica in 0..cluster.replicas() {
            let (path, owner) = (cluster.data_dir(replica), Owner { cluster: file.id, replica });
            fs::remove_dir_all(&path)?;
            data::format(&system::site(&path), &owner, &options, &[])?;
            replicas.push(data::open(&system::site(&path), &owner, &options)?);
        }
        let mut service = FileSystem::new(1 << 50, 1 << 40);
        (service.administrators, service.founders) = (file.administrators(), replicas.len());
        let mut tree = Tree::paged(Arc::new(replicas[0].store.blocks()));
        service.genesis(&mut tree);
        service.begin_at_level(&mut tree, LEVEL);
        let time = Wall((SystemTime::UNIX_EPOCH + AGE).elapsed()?.as_nanos().try_into()?);
        let client = service.administrators[0];
        let context = Context { client, session: SessionId(1), time, seq: Seq(0) };
        Ok(Self { service, context, sessions: Tree::new(), tree, replicas })
    }

    fn execute(&mut self, operation: Operation) -> Result<Response> {
        self.context.time.0 += 1;
        let call = Call { credentials: Credentials::default(), operation }.encode();
        let result = self.service.execute(&mut self.tree, &self.context, &call, &mut Vec::new());
        // As a replica does, or the notes would pile up.
        self.tree.objects();
        let outcome = decode_outcome(&result.to_bytes()).expect("the service has encoded it");
        outcome.map_err(|errno| anyhow!("the file service returned {errno:?}"))
    }

    fn store(&mut self) -> Result<()> {
        let (sessions, files) = (self.sessions.seal(), self.tree.seal());
        let (Context { seq, time, .. }, members) = (self.context, Digest::ZERO);
        let root = StateRoot { seq, time, sessions: sessions.root, service: files.root, members };
        let checkpoint = NewCheckpoint {
            seq: seq.0,
            meta: &codec::encode(&root),
            added: &[sessions.added, files.added].concat(),
            freed: &files.freed,
            trees: &[self.sessions.snapshot(), self.tree.snapshot()],
            rewrite: false,
        };
        self.replicas.iter_mut().try_for_each(|it| it.store.write_checkpoint(&checkpoint))?;
        self.tree.unload();
        Ok(())
    }
}
