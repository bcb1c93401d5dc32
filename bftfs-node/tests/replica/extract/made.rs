//! Backups without a cluster, written as `docs/on-disk.md` describes them. The test has the key of
//! the only replica, so it can also sign what no cluster would store.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use bftfs_certs::{ClusterPlan, cluster_path, init};
use bftfs_config::ClusterFile;
use bftfs_fs::history::HistoryChange;
use bftfs_fs::{
    Call, Credentials, FileSystem, FileType, Ino, LEVEL, Operation, Response, SetAttributes,
    XattrMode, decode_outcome,
};
use bftfs_proto::auth::Signer;
use bftfs_proto::message::{Checkpoint, StateRoot, Succession};
use bftfs_proto::service::{Context, Service as _};
use bftfs_proto::types::{ClientId, ReplicaId, Seq, SessionId, Wall};
use bftfs_proto::{Digest, Tree, codec};
use bytes::Bytes;
use rustix::fs::{XattrFlags, setxattr};
use tempfile::TempDir;

const ADMIN: ClientId = ClientId(1);

pub(super) fn signer(number: u8) -> Signer {
    Signer::from_seed(&[number; 32])
}

fn bytes(name: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(name.as_ref())
}

pub(super) struct Made {
    dir: TempDir,
    pub(super) file: ClusterFile,
    service: FileSystem,
    tree: Tree,
    time: Wall,
}

/// In memory if possible: the command syncs the whole file system, and other tests keep the disk
/// busy. Before Linux 6.6, a tmpfs has no attributes of users.
fn new_directory() -> TempDir {
    let suits = |dir: &TempDir| setxattr(dir.path(), "user.x", b"", XattrFlags::CREATE).is_ok();
    let in_memory = tempfile::tempdir_in("/dev/shm").ok().filter(suits);
    in_memory.unwrap_or_else(|| tempfile::tempdir_in("/var/tmp").unwrap())
}

impl Made {
    pub(super) fn new() -> Self {
        let dir = new_directory();
        init(&ClusterPlan { replicas: 1, ..ClusterPlan::development(dir.path()) }).unwrap();
        let mut file = ClusterFile::load(&cluster_path(dir.path())).unwrap();
        file.replicas[0].key = signer(0).public();
        let service =
            FileSystem { administrators: vec![ADMIN], ..FileSystem::new(1 << 40, 1 << 20) };
        let mut tree = Tree::new();
        service.genesis(&mut tree);
        service.begin_at_level(&mut tree, LEVEL);
        Self { dir, file, service, tree, time: Wall(1_800_000_000_000_000_000) }
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(super) fn execute(&mut self, operation: Operation) -> Response {
        self.time.0 += 1;
        let context =
            Context { client: ADMIN, session: SessionId(1), time: self.time, seq: Seq(1) };
        let call = Call { credentials: Credentials::default(), operation }.encode();
        let result = self.service.execute(&mut self.tree, &context, &call, &mut Vec::new());
        decode_outcome(&result.to_bytes()).unwrap().unwrap()
    }

    fn make(&mut self, operation: Operation) -> Ino {
        let Response::Attributes(file) = self.execute(operation) else { panic!("no file") };
        file.ino
    }

    pub(super) fn mkdir(&mut self, parent: Ino, name: &str) -> Ino {
        self.make(Operation::Mkdir { parent, name: bytes(name), mode: 0o755 })
    }

    pub(super) fn mknod(&mut self, parent: Ino, name: impl AsRef<[u8]>, kind: FileType) -> Ino {
        self.make(Operation::Mknod { parent, name: bytes(name), kind, mode: 0o644, rdev: 0 })
    }

    pub(super) fn symlink(&mut self, parent: Ino, name: &str, target: &str) -> Ino {
        self.make(Operation::Symlink { parent, name: bytes(name), target: bytes(target) })
    }

    pub(super) fn create(&mut self, parent: Ino, name: impl AsRef<[u8]>, data: &[u8]) -> Ino {
        let ino = self.mknod(parent, name, FileType::Regular);
        self.write(ino, 0, data);
        ino
    }

    pub(super) fn write(&mut self, ino: Ino, offset: u64, data: &[u8]) {
        self.execute(Operation::Write { ino, offset, data: bytes(data), append: false });
    }

    pub(super) fn link(&mut self, ino: Ino, parent: Ino, name: &str) {
        self.execute(Operation::Link { ino, parent, name: bytes(name) });
    }

    pub(super) fn unlink(&mut self, parent: Ino, name: &str) {
        self.execute(Operation::Unlink { parent, name: bytes(name), keep: false });
    }

    pub(super) fn set(&mut self, ino: Ino, change: impl FnOnce(&mut SetAttributes)) {
        let mut set = SetAttributes::default();
        change(&mut set);
        self.execute(Operation::Setattr { ino, set, open: false });
    }

    pub(super) fn setxattr(&mut self, ino: Ino, name: &str, value: &[u8]) {
        let (name, value) = (bytes(name), bytes(value));
        self.execute(Operation::Setxattr { ino, name, value, mode: XattrMode::Create });
    }

    pub(super) fn snapshot(&mut self, name: &str) {
        let take = HistoryChange::Take { name: name.into(), keep_secs: 3600 };
        self.execute(Operation::ChangeHistory(take));
    }

    /// Changes the ends of keys and values.
    pub(super) fn forge(&mut self, from: &[u8], to: &[u8]) {
        let forged =
            |it: &[u8]| it.strip_suffix(from).map_or_else(|| it.to_vec(), |it| [it, to].concat());
        let mut tree = Tree::new();
        for (key, value) in self.tree.prefix(&[]) {
            tree.insert(&forged(key), forged(&value.try_read().unwrap()));
        }
        self.tree = tree;
    }

    /// Writes the directory `kept`, and returns its only pack.
    pub(super) fn back_up(&mut self) -> PathBuf {
        let sealed = self.tree.seal();
        let (mut blocks, mut list) = (Vec::new(), Vec::new());
        let number = |number: usize| u32::try_from(number).unwrap().to_le_bytes();
        for block in &sealed.added {
            blocks.extend_from_slice(&block.bytes);
            list.extend(block.digest.0.into_iter().chain(number(block.bytes.len())));
        }
        list.extend(number(sealed.added.len()));
        let pack = self.path(&format!("kept/packs/{}.pack", blake3::hash(&list)));

        let (id, seq, time) = (self.file.id, Seq(128), self.time);
        let members = self.file.members.history;
        let root = StateRoot { seq, time, sessions: Digest::ZERO, service: sealed.root, members };
        let signed = vec![Checkpoint::sign(&id, &signer(0), ReplicaId(0), seq, root.digest(&id))];
        let mut backup = b"bftfs-BK\x01\0\0\0".to_vec();
        backup.extend(codec::encode(&(id, root, signed, Vec::<Succession>::new())));
        backup.extend_from_slice(blake3::hash(&backup).as_bytes());
        let time = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_nanos(time.0));
        let name = format!("kept/backups/{}-128", time.to_string().replace(['-', ':'], ""));
        for (path, bytes) in [(&pack, [blocks, list].concat()), (&self.path(&name), backup)] {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, bytes).unwrap();
        }
        pack
    }

    /// Runs a line of bash(1) in the test's directory, in which `$EXTRACT` is the command. Returns
    /// standard output and standard error.
    #[track_caller]
    pub(super) fn shell(&self, line: &str, status: i32) -> [String; 2] {
        fs::write(self.path("trusted"), self.file.to_toml()).unwrap();
        let node = env!("CARGO_BIN_EXE_bftfs-node");
        let mut shell = Command::new("bash");
        shell.env("EXTRACT", format!("{node} backup extract kept --signed-by trusted"));
        let output = shell.args(["-ec", line]).current_dir(&self.dir).output().unwrap();
        assert_eq!(output.status.code(), Some(status), "{line}: {output:?}");
        [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap())
    }

    /// The output of a line that succeeds.
    #[track_caller]
    pub(super) fn run(&self, line: &str) -> String {
        let [out, _] = self.shell(line, 0);
        out
    }

    #[track_caller]
    pub(super) fn assert_fails(&self, line: &str, reasons: &[&str]) {
        let [_, said] = self.shell(line, 1);
        assert!(reasons.iter().all(|reason| said.contains(reason)), "{line}: {said}");
    }
}
