//! Backups of a real store, with checkpoints that the test signs in the name of the replicas.

#[cfg(feature = "cold")]
mod buckets;
mod copies;
mod crashes;
mod differences;
mod encryption;
mod forgeries;
mod histories;
mod pruning;
mod rechecks;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Barrier;
use std::thread;
use std::time::Duration;

use bftfs_certs::{ClusterPlan, Subject, cluster_path, init, leaf_paths};
use bftfs_config::ClusterFile;
use bftfs_fs::{Call, Credentials, FileSystem, Ino, Operation, ROOT, XattrMode, decode_outcome};
use bftfs_node_server::certified::Certified;
use bftfs_node_server::site::site;
use bftfs_node_server::startup::Paths;
use bftfs_proto::auth::Signer;
use bftfs_proto::members::{Change, Former};
use bftfs_proto::message::{Checkpoint, StateRoot, Succession};
use bftfs_proto::service::{Context, Service as _};
use bftfs_proto::types::{ClientId, ReplicaId, Seq, SessionId, Wall};
use bftfs_proto::{Digest, Tree};
use bftfs_state::Difference;
use bftfs_store::system::record;
use bftfs_store::{DataOptions, NewCheckpoint, Owner, Store, SyncPolicy, data};
use tempfile::TempDir;

use super::directory::Directory;
use super::folder::Access;
use super::key::Key;
use super::local::Local;
use super::packs::{Kind, PackFiles, Purpose, sentinel};
use super::prune::{Policy, prune};
use super::restore::{Restore, Restored, restore};
use super::series::Series;
use super::share::Share;
use super::take::{ReadBlock, Taken, take};
use super::verify::{Verified, verify};

const BLOCK: usize = 32 << 10;
/// The first file.
const FILE: Ino = Ino(2);
const DAY: u64 = 86_400_000_000_000;

fn signer(number: u32) -> Signer {
    Signer::from_seed(&Digest::of(&number.to_le_bytes()).0)
}

/// The key of the manual's vectors.
const KEY: &str = "bftfs1-352abb92023b5ed3-\
                   000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";

/// Its names and nonces depend only on the seed.
fn key(seed: u64) -> Key {
    fastrand::seed(seed);
    Key { random: fastrand::fill, ..Key::parse(KEY).unwrap() }
}

/// A cluster of four with one file, of which there is only one store.
struct World {
    dir: TempDir,
    /// The cluster file at the start, and at present.
    first: ClusterFile,
    file: ClusterFile,
    /// The numbers of the present keys.
    keys: [u32; 4],
    chain: Vec<Succession>,
    tree: Tree,
    store: Store,
    seq: u64,
    time: u64,
    pack_bytes: u64,
    /// That of its backups in directories.
    key: Option<Key>,
}

impl World {
    fn new() -> Self {
        let dir = record::memory();
        init(&ClusterPlan::development(dir.path())).unwrap();
        let mut file = ClusterFile::load(&cluster_path(dir.path())).unwrap();
        (0..).zip(&mut file.replicas).for_each(|(id, member)| member.key = signer(id).public());
        bftfs_dev::found_again(dir.path(), &[]).unwrap();
        let options = DataOptions {
            segment_bytes: 4 * 4096,
            dead_bytes: 0,
            pack_bytes: 1 << 20,
            ..DataOptions::new(SyncPolicy::AtStop)
        };
        let owner = Owner { cluster: file.id, replica: 0 };
        let site = site(&dir.path().join("data"));
        data::format(&site, &owner, &options, &[]).unwrap();
        let store = data::open(&site, &owner, &options).unwrap().store;
        let mut tree = Tree::new();
        FileSystem::new(1 << 40, 1 << 20).genesis(&mut tree);
        let (first, keys, chain, time) = (file.clone(), [0, 1, 2, 3], Vec::new(), 20_000 * DAY);
        let (seq, pack_bytes, key) = (0, 1 << 20, None);
        let mut world =
            Self { dir, first, file, keys, chain, tree, store, seq, time, pack_bytes, key };
        let (name, mode, mask, exclusive, truncate) = ("f".into(), 0o644, 0, true, false);
        world.execute(Operation::Create { parent: ROOT, name, mode, mask, exclusive, truncate });
        world
    }

    fn execute(&mut self, operation: Operation) {
        self.answer(operation);
    }

    fn answer(&mut self, operation: Operation) -> bftfs_fs::Response {
        self.time += 1;
        let (client, session) = (ClientId(1), SessionId(1));
        let context = Context { client, session, time: Wall(self.time), seq: Seq(self.seq) };
        let call = Call { credentials: Credentials::default(), operation }.encode();
        let result =
            FileSystem::new(0, 0).execute(&mut self.tree, &context, &call, &mut Vec::new());
        decode_outcome(&result.to_bytes()).unwrap().unwrap()
    }

    /// Writes bytes that no other block has to the start of a block.
    fn write(&mut self, block: usize, len: usize) {
        let data = self.time.to_le_bytes().repeat(len / 8).into();
        let offset = (block * BLOCK) as u64;
        self.execute(Operation::Write { ino: FILE, offset, data, append: false });
    }

    /// Sets an attribute to bytes that no other block has.
    fn set_attribute(&mut self, name: &str, len: usize) {
        let (name, value) =
            (format!("user.{name}").into(), self.time.to_le_bytes().repeat(len / 8));
        let (value, mode) = (value.into(), XattrMode::Set);
        self.execute(Operation::Setxattr { ino: FILE, name, value, mode });
    }

    /// Makes a backup with all blocks in the same packs and no second files, as release 0.4.0 does.
    fn back_up_mixed(&mut self, dir: &Directory) -> String {
        let (backup, mut writer) = (self.checkpoint(), dir.writer());
        let (packs, store) = (dir.packs(Purpose::Read).unwrap(), self.reader());
        for block in Difference::new(None, Some(backup.root.service), |it| store(it).ok()) {
            let places = packs.places(&block.digest).unwrap();
            let mut files = places.iter().map(|place| &packs.all[place.pack].files);
            if !files.any(PackFiles::has_first) {
                writer.add(Kind::Contents, &block.digest, &store(&block.digest).unwrap()).unwrap();
            }
        }
        writer.finish().unwrap();
        dir.add(&backup).unwrap();
        let name = super::summary::name_of(&backup);
        for hash in writer.hashes.values() {
            dir.folders.packs.remove(&format!("{hash}.list")).unwrap();
        }
        dir.folders.backups.remove(&format!("{name}.copy")).unwrap();
        name
    }

    /// The signatures of the first three replicas.
    fn sign(&self, root: &StateRoot) -> Vec<Checkpoint> {
        let (id, state) = (self.file.id, root.digest(&self.file.id));
        let sign = |(by, key)| Checkpoint::sign(&id, &signer(key), ReplicaId(by), root.seq, state);
        (0..3).zip(self.keys).map(sign).collect()
    }

    fn root(&self, service: Digest) -> StateRoot {
        let (seq, time, members) = (Seq(self.seq), Wall(self.time), self.file.members.history);
        StateRoot { seq, time, sessions: Digest::ZERO, service, members }
    }

    /// Gives the next replica a new key.
    fn refresh(&mut self) {
        let mut members = self.file.members.clone();
        let (place, before) = (self.chain.len() % 4, members.history);
        let (old, new) = (self.keys[place], self.keys[place] + 4);
        let former = Former { key: Some(signer(old).public()), until: Seq(self.seq + 1) };
        let (key, address) = (Some(signer(new).public()), self.file.replicas[place].address);
        let change = Change { replica: ReplicaId(old % 4), key, address, former };
        members.change(&change);
        self.seq = self.file.cluster().in_effect(former.until).0;
        self.file.follow(&members);
        let root = self.root(Digest::ZERO);
        let (generation, certificate) = (members.generation, self.sign(&root));
        self.chain.push(Succession { generation, before, change, root, certificate });
        self.keys[place] = new;
    }

    /// Stores and signs a checkpoint, a day after the last one.
    fn checkpoint(&mut self) -> Certified {
        (self.seq, self.time) = (self.seq + 128, self.time + DAY);
        let sealed = self.tree.seal();
        let (seq, added, freed, trees) =
            (self.seq, &sealed.added, &sealed.freed, &[self.tree.snapshot()]);
        let checkpoint = NewCheckpoint { seq, meta: &[], added, freed, trees, rewrite: false };
        self.store.write_checkpoint(&checkpoint).unwrap();
        let root = self.root(sealed.root);
        let (certificate, chain) = (self.sign(&root), self.chain.clone());
        Certified { cluster: self.file.id, root, certificate, chain }
    }

    fn reader(&self) -> Box<ReadBlock<'static>> {
        let reader = self.store.reader();
        Box::new(move |digest| reader.get(digest)?.ok_or_else(|| anyhow::anyhow!("it is lost")))
    }

    fn backups(&self) -> PathBuf {
        self.dir.path().join("kept")
    }

    fn series(&self, path: &Path) -> Series {
        Series { place: Box::new(Local(path.to_owned())), key: self.key.clone() }
    }

    fn open(&self, path: &Path) -> Directory {
        let mut dir = self.series(path).open(Access::Create).unwrap();
        dir.pack_bytes = self.pack_bytes;
        dir
    }

    fn back_up(&mut self) -> Taken {
        let backup = self.checkpoint();
        take(&self.open(&self.backups()), &backup, &self.reader(), None, Share::NONE).unwrap()
    }

    fn verify(&self, path: &Path) -> Verified {
        verify(&self.open(path), &self.first, None).unwrap()
    }

    /// Restores the newest backup, and removes the result.
    fn restore(&self, trusted: &ClusterFile, accept_former_keys: bool) -> Result<Restored, String> {
        let dir = self.series(&self.backups()).open(Access::Read).unwrap();
        self.restore_from(dir, None, trusted, accept_former_keys)
    }

    fn restore_from(
        &self,
        backups: Directory,
        backup: Option<String>,
        trusted: &ClusterFile,
        accept_former_keys: bool,
    ) -> Result<Restored, String> {
        let (dir, site) = (self.dir.path(), record::memory());
        let signed_by = site.path().join("old.toml");
        fs::write(&signed_by, trusted.to_toml()).unwrap();
        let (certificate, key) = leaf_paths(dir, &Subject::Replica(ReplicaId(0)));
        let paths =
            Paths { cluster: cluster_path(dir), certificate, key, data: site.path().join("d") };
        let what = Restore {
            from: self.backups(),
            backup,
            signed_by: Some(signed_by),
            accept_former_keys,
            cold: None,
            json: false,
        };
        let restored = restore(&paths, ReplicaId(0), &what, || Ok(backups));
        assert_eq!(paths.data.join("identity").exists(), restored.is_ok());
        restored.map_err(|error| format!("{error:#}"))
    }

    /// The files in `packs/` whose names end so.
    fn files(&self, suffix: &str) -> Vec<PathBuf> {
        let series = self.backups().join(self.key.as_ref().map_or("", |key| &key.id));
        let all = record::files(&series.join("packs")).into_keys();
        all.filter(|path| path.extension().is_some_and(|it| it == suffix)).collect()
    }

    /// The packs of contents, the smallest first.
    fn contents(&self) -> Vec<PathBuf> {
        let mut packs: Vec<_> =
            self.files("list").iter().map(|it| it.with_extension("pack")).collect();
        packs.retain(|pack| pack.exists() && !pack.ends_with(sentinel::files().first()));
        packs.sort_by_key(|pack| pack.metadata().unwrap().len());
        packs
    }

    fn size(&self) -> u64 {
        record::files(&self.backups()).values().map(|bytes| bytes.len() as u64).sum()
    }
}

#[test]
fn a_second_backup_after_changing_a_hundredth_writes_less_than_three() {
    let mut world = World::new();
    (0..1000).for_each(|block| world.write(block, BLOCK));
    let first = world.back_up();
    assert!(first.written_bytes > 1000 * BLOCK as u64 && first.written_bytes == world.size());
    (0..1000).step_by(100).for_each(|block| world.write(block, BLOCK));
    let second = world.back_up();
    assert_eq!(first.written_bytes + second.written_bytes, world.size());
    assert!(100 * second.written_bytes < 3 * second.bytes, "{second:?}");
    assert!(world.back_up().written_bytes < 2000, "nothing has changed");
    assert!(world.verify(&world.backups()).is_intact());
}

#[test]
fn no_backup_is_made_of_a_damaged_store() {
    let mut world = World::new();
    world.write(0, BLOCK);
    let backup = world.checkpoint();
    let dir = world.open(&world.backups());
    let store = world.reader();
    let read = |digest: &Digest| {
        let block = store(digest)?;
        anyhow::ensure!(block.len() < BLOCK, "it is damaged");
        Ok(block)
    };
    let said = take(&dir, &backup, &read, None, Share::NONE).unwrap_err().to_string();
    assert!(said.contains("it is damaged"), "{said}");
    assert_eq!(dir.names().unwrap(), [""; 0]);
}

fn flip(path: &Path, at: usize) {
    let mut bytes = fs::read(path).unwrap();
    bytes[at] ^= 1;
    fs::write(path, bytes).unwrap();
}

/// Runs the test of this name again, in a process that has no temporary directory. Returns false in
/// that process.
fn has_passed_without_scratch_space(name: &str) -> bool {
    const NOWHERE: &str = "/dev/null/none";
    if std::env::var_os("TMPDIR").is_some_and(|dir| dir == NOWHERE) {
        return false;
    }
    let mut child = std::process::Command::new(std::env::current_exe().unwrap());
    let said = child.arg(name).env("TMPDIR", NOWHERE).output().unwrap().stdout;
    let said = String::from_utf8(said).unwrap();
    assert!(said.contains(" 1 passed"), "{said}");
    true
}

fn flip_end(path: &Path, back: usize) {
    flip(path, fs::read(path).unwrap().len() - back);
}

#[test]
fn damaged_and_lost_blocks_are_copied_again() {
    let mut world = World::new();
    (0..100).for_each(|block| world.write(block, BLOCK));
    world.back_up();
    let packs = world.contents();
    fs::remove_file(&packs[0]).unwrap();
    flip_end(&packs[1], 10);
    assert!(world.verify(&world.backups()).backups[0].error.is_some());
    world.back_up();
    assert!(world.verify(&world.backups()).backups.iter().all(|found| found.error.is_none()));

    flip(&packs[2], 50_000);
    let backup = world.checkpoint();
    assert!(world.verify(&world.backups()).backups[0].error.is_some());
    let taken =
        take(&world.open(&world.backups()), &backup, &world.reader(), None, Share::ALL).unwrap();
    assert!(taken.written_bytes < 2 * BLOCK as u64, "{taken:?}");
    let found = world.verify(&world.backups());
    assert!(!found.is_intact() && found.backups.iter().all(|found| found.error.is_none()));
    prune(&world.open(&world.backups()), &Policy { compact: true, ..Policy::default() }).unwrap();
    assert!(world.verify(&world.backups()).is_intact());
}

/// The keys of the replicas were lost, so `bftfs-certs init` has made a new cluster file.
#[test]
fn no_client_gets_the_rule_of_another() {
    let mut world = World::new();
    world.back_up();
    let mut former = world.first.clone();
    let clients = former.clients.keys().zip(former.clients.values().rev());
    former.clients = clients.map(|(id, client)| (*id, client.clone())).collect();
    let said = world.restore(&former, false).unwrap_err();
    assert!(said.contains("client admin had the id 1"), "{said}");
}

#[test]
fn commands_that_begin_at_once_share_a_new_directory() {
    let (top, barrier) = (record::memory(), Barrier::new(4));
    let open = |round: u32| {
        barrier.wait();
        Directory::open(&top.path().join(format!("{round}/a/b/c")), Access::Create).err()
    };
    let errors: Vec<_> = thread::scope(|scope| {
        let all = || (0..200).filter_map(open).collect::<Vec<_>>();
        let threads = [(); 4].map(|()| scope.spawn(all));
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    assert!(errors.is_empty(), "{:#}", errors[0]);
}

#[test]
fn a_directory_that_cannot_be_searched_is_not_damaged() {
    let mut world = World::new();
    world.back_up();
    let (top, backups) = (world.dir.path(), world.backups().join("backups"));
    let mode = |path: &Path, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode));
    mode(top, 0o755).unwrap();
    let (path, file) = (world.backups(), world.first.clone());
    // As after `chmod 644 *`. Root would not be refused.
    mode(&backups, 0o644).unwrap();
    let as_user = || {
        let user = rustix::process::Uid::from_raw(4321);
        let _only_root_can = rustix::thread::set_thread_res_uid(None, user, None);
        verify(&Directory::open(&path, Access::Read)?, &file, None)
    };
    let found = thread::scope(|scope| scope.spawn(as_user).join().unwrap());
    mode(&backups, 0o755).unwrap();
    let found: Verified = found.unwrap();
    assert!(!found.is_damaged(), "{found:?}");
}
