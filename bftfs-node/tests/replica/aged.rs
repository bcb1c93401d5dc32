//! A cluster after years of service. They pass in this process, which executes the operations and
//! signs in the name of the replicas. Real replicas then take over.

use std::fs;
use std::time::SystemTime;

use bftfs_config::{ClusterFile, Identity};
use bftfs_fs::{FileSystem, Lock, LockKind, RegisteredClient, Response, Rule};
use bftfs_proto::auth::Signer;
use bftfs_proto::engine::Record;
use bftfs_proto::message::{Checkpoint, StateRoot, Succession};
use bftfs_proto::service::{Context, Service as _};
use bftfs_proto::types::{ClientId, Seq, SessionId, Wall};
use bftfs_proto::{Digest, Tree, codec};
use bftfs_store::journal::{Entry, Keep};
use bftfs_store::{DataOptions, NewCheckpoint, Owner, SyncPolicy, data, system};

use super::*;

/// Changes of members, of clients and of sessions.
const CHANGES: u32 = 300;

fn invented(number: u32) -> Signer {
    Signer::from_seed(&Digest::of(&number.to_le_bytes()).0)
}

struct Past {
    file: ClusterFile,
    service: FileSystem,
    tree: Tree,
    signers: Vec<Signer>,
    chain: Vec<Succession>,
    context: Context,
}

impl Past {
    /// The cluster of `file` when it was made, with other keys.
    fn new(mut file: ClusterFile) -> Self {
        let signers: Vec<Signer> = (0..4).map(invented).collect();
        file.replicas.iter_mut().zip(&signers).for_each(|(member, own)| member.key = own.public());
        let administrators = file.administrators();
        let service =
            FileSystem { founders: 4, administrators, ..FileSystem::new(1 << 40, 1 << 20) };
        let mut tree = Tree::new();
        service.genesis(&mut tree);
        service.begin_at_level(&mut tree, LEVEL);
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap() - Duration::from_secs(5);
        let time = Wall(u64::try_from(now.as_nanos()).unwrap());
        let context = Context { client: ClientId(0), session: SessionId(0), time, seq: Seq(1) };
        Self { file, service, tree, signers, chain: Vec::new(), context }
    }

    fn execute(&mut self, client: ClientId, operation: Operation) -> Response {
        (self.context.client, self.context.time.0) = (client, self.context.time.0 + 1);
        let call = Call { credentials: Credentials::default(), operation }.encode();
        let result = self.service.execute(&mut self.tree, &self.context, &call, &mut Vec::new());
        decode_outcome(&result.to_bytes()).unwrap().unwrap()
    }

    /// A client is admitted and uses a session. Every other one is revoked.
    fn visit(&mut self, number: u32) {
        let (admin, client) = (self.service.administrators[0], ClientId(100 + number));
        let (name, key) = (format!("c{number}"), Some(invented(10_000 + number).public()));
        let record = RegisteredClient { name: name.clone(), key, rule: Some(Rule::default()) };
        self.execute(admin, Operation::SetClient { client, record });
        self.context.session = SessionId(u64::from(number) + 1);
        self.execute(client, Operation::Subscribe { seen: 0 });
        let (name, mode, mask, exclusive, truncate) = (name.into(), 0o644, 0, true, false);
        let create = Operation::Create { parent: ROOT, name, mode, mask, exclusive, truncate };
        let Response::Attributes(file) = self.execute(client, create) else { panic!("no file") };
        let (ino, data) = (file.ino, number.to_le_bytes().repeat(200).into());
        self.execute(client, Operation::Write { ino, offset: 0, data, append: false });
        let lock = Lock { start: 0, end: 9, kind: LockKind::Write, owner: 1, pid: 1 };
        self.execute(client, Operation::SetLock { ino, lock, wait: false });
        let Context { session, time, .. } = self.context;
        self.service.session_closed(&mut self.tree, session, time, &mut Vec::new());
        if number.is_multiple_of(2) {
            self.execute(admin, Operation::RevokeClient { client });
        }
    }

    fn replace(&mut self, replica: ReplicaId, new: Signer) {
        let (place, before) = (replica.0 as usize, self.file.members.history);
        let (key, former) = (Some(new.public()), Some(self.signers[place].public()));
        let address = self.file.replicas[place].address;
        let set = Operation::SetReplica { replica, key, address, former };
        self.execute(self.service.administrators[0], set);
        let members = self.service.members(&self.tree, 0).unwrap();
        self.context.seq = self.file.cluster().in_effect(self.context.seq);
        self.file.follow(&members);
        let (root, certificate) = self.certify();
        let (generation, change) = (members.generation, members.last_change().unwrap());
        self.chain.push(Succession { generation, before, change, root, certificate });
        self.signers[place] = new;
        self.context.seq.0 += 128;
        self.execute(replica.as_client(), Operation::ReportVoting);
    }

    fn certify(&mut self) -> (StateRoot, Vec<Checkpoint>) {
        let (Context { seq, time, .. }, id) = (self.context, self.file.id);
        let (sessions, service) = (Tree::new().seal().root, self.tree.seal().root);
        let root = StateRoot { seq, time, sessions, service, members: self.file.members.history };
        let sign = |(by, own)| Checkpoint::sign(&id, own, ReplicaId(by), seq, root.digest(&id));
        (root, (0..3).zip(&self.signers).map(sign).collect())
    }

    /// Writes what a replica has on its disk now.
    fn store(&mut self, replica: u32, path: &Path) {
        let (root, certificate) = self.certify();
        let members = Record::Members(self.file.members.clone(), self.chain.clone());
        let records = [(5, members), (0, Record::Stable(certificate, root))];
        let entry =
            |(kind, record)| Entry { keep: Keep::Latest(kind), bytes: codec::encode(&record) };
        let owner = Owner { cluster: self.file.id, replica };
        let options = DataOptions::new(SyncPolicy::Always);
        data::format(&system::site(path), &owner, &options, &records.map(entry)).unwrap();
        let mut sessions = Tree::new();
        sessions.seal();
        let (meta, trees) = (&codec::encode(&root), &[sessions.snapshot(), self.tree.snapshot()]);
        let checkpoint =
            NewCheckpoint { seq: root.seq.0, meta, added: &[], freed: &[], trees, rewrite: true };
        data::open(&system::site(path), &owner, &options)
            .unwrap()
            .store
            .write_checkpoint(&checkpoint)
            .unwrap();
    }
}

/// Flips a bit in every copy of a block.
fn damage(data: &Path, block: &[u8]) {
    let path = data.join("store/0000000001.pack");
    let mut pack = fs::read(&path).unwrap();
    let at = pack.windows(block.len()).position(|bytes| bytes == block).unwrap();
    pack[at + 100] ^= 1;
    fs::write(path, pack).unwrap();
}

#[test]
fn an_aged_cluster_is_verified_transferred_backed_up_and_restored() {
    let mut cluster = Cluster::format(4, None, LEVEL);
    let (dir, path) = (cluster.dir.path().to_owned(), cluster_path(cluster.dir.path()));
    let mut past = Past::new(ClusterFile::load(&path).unwrap());
    let first = dir.join("first.toml");
    fs::write(&first, past.file.to_toml()).unwrap();
    for number in 0..CHANGES {
        past.visit(number);
        let replica = ReplicaId(number % 4);
        let (certificate, key) = leaf_paths(&dir, &Subject::Replica(replica));
        let real = (number + 4 >= CHANGES).then(|| Identity::load(&certificate, &key).unwrap());
        past.replace(replica, real.map_or_else(|| invented(number + 4), |real| real.signer()));
        past.context.seq.0 += 1;
    }
    past.context.seq.0 += 127;
    fs::write(&path, past.file.to_toml()).unwrap();
    for (replica, id) in (0..4).zip(0..) {
        fs::remove_dir_all(cluster.data(id)).unwrap();
        past.store(replica, &cluster.data(id));
    }
    assert_eq!(cluster.look("verify", 0).0, 0);

    // One wrong bit in its record of the members makes a replica fetch the state.
    damage(&cluster.data(3), &past.tree.try_get(&[23]).unwrap().unwrap());
    assert_eq!(cluster.look("verify", 3).0, 1);
    cluster.start_all();
    cluster.wait_until(3, |status| status["last_stable"].as_u64() >= Some(past.context.seq.0));
    mkdir(&cluster.client("alice"), "today").unwrap();
    cluster.back_up(3, "1min").unwrap();
    cluster.keep("verify", &["--signed-by", first.to_str().unwrap()]).unwrap();
    cluster.stop(3);
    assert_eq!(cluster.look("verify", 3).0, 0);
    cluster.start_one(3);

    cluster.lose_all();
    cluster.renew();
    let said = cluster.restore_all(&first);
    assert!(said.contains(&format!("closed     {} users", CHANGES / 2 + 1)), "{said}");
    admin::done(&cluster, &["readmit", "--all"]);
    admin::done(&cluster, &["readmit", "alice"]);
    assert_eq!(admin::done(&cluster, &["list"]).matches(": revoked").count(), CHANGES as usize / 2);
    let alice = cluster.client("alice");
    assert!(["c0", "c299", "today"].iter().all(|name| lookup(&alice, name).is_ok()));
}

#[test]
fn export_fails_if_its_archive_could_not_be_imported() {
    let cluster = Cluster::format(4, None, LEVEL);
    let mut past = Past::new(ClusterFile::load(&cluster_path(cluster.dir.path())).unwrap());
    past.context.seq = Seq(128);
    past.tree.insert(&[99], "of no table");
    fs::remove_dir_all(cluster.data(0)).unwrap();
    past.store(0, &cluster.data(0));
    let said = tools::exported(&cluster, 0).unwrap_err();
    assert!(said.contains("`format --import` will refuse it"), "{said}");
}

#[test]
fn a_replica_that_knows_of_a_state_and_has_not_fetched_it_is_not_exported() {
    let cluster = Cluster::format(4, None, LEVEL);
    let mut past = Past::new(ClusterFile::load(&cluster_path(cluster.dir.path())).unwrap());
    past.replace(ReplicaId(0), invented(4));
    let (root, certificate) = past.certify();
    let members = Record::Members(past.file.members.clone(), past.chain.clone());
    let options = DataOptions::new(SyncPolicy::Always);
    for (replica, kind, record) in [(0_u32, 5, members), (1, 0, Record::Stable(certificate, root))]
    {
        let (id, owner) = (replica as usize, Owner { cluster: past.file.id, replica });
        let entry = Entry { keep: Keep::Latest(kind), bytes: codec::encode(&record) };
        fs::remove_dir_all(cluster.data(id)).unwrap();
        data::format(&system::site(&cluster.data(id)), &owner, &options, &[entry]).unwrap();
        let said = tools::exported(&cluster, id).unwrap_err();
        assert!(said.contains("has not fetched the state yet"), "{said}");
    }
    tools::exported(&cluster, 2).expect("as far as it knows, the file system is empty");
}
