//! What clusters have from 0.5.0 on: encrypted cold packs and backups, second copies in backups,
//! and a client's entry.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use bftfs_certs::{Subject, cluster_path, leaf_paths};
use bftfs_client::ClientHandle;
use bftfs_dev::wait_until;
use bftfs_fs::{Errno, Operation, ROOT, Response, decode_outcome};
use bftfs_ops::OperatorCommand;
use bftfs_proto::client::How;

use crate::listing::find;
use crate::{
    NODE, PATIENCE, Recorded, Running, call, extract_files, files, reader, refusal, succeed,
};

impl Recorded {
    pub(crate) fn has_level_5(&self) -> bool {
        self.path("encrypted").exists()
    }

    /// The cluster of one replica that encrypts.
    fn encrypted(release: &str) -> Self {
        Self::unpack_with(release, &["--strip-components=1", "encrypted"])
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(NODE);
        command.args(line.split(' ')).current_dir(self.path(""));
        command
    }

    fn bytes(&self, name: &str) -> Vec<u8> {
        fs::read(self.path(name)).unwrap()
    }

    /// The first files of those that have a second one with this extension.
    fn originals(&self, backups: &str, extension: &str) -> Vec<PathBuf> {
        let second = files(&self.path(backups)).into_keys();
        let second = second.filter(|path| path.extension().is_some_and(|it| it == extension));
        let first = |path: PathBuf| {
            let is_pack = path.parent().unwrap().ends_with("packs");
            path.with_extension(if is_pack { "pack" } else { "" })
        };
        second.map(first).collect()
    }

    /// Leaves of the backup's own file, its metadata and its lists only the second copies.
    fn lose_first_copies(&self, backups: &str) {
        let (copied, listed) = (self.originals(backups, "copy"), self.originals(backups, "list"));
        assert!(copied.len() == 2 && !listed.is_empty(), "{copied:?} {listed:?}");
        for path in copied {
            fs::remove_file(path).unwrap();
        }
        for path in listed {
            let mut pack = fs::read(&path).unwrap();
            *pack.last_mut().unwrap() ^= 0x80;
            fs::write(path, pack).unwrap();
        }
    }

    fn assert_small_file_is_extracted(&self) {
        let extract =
            "backup extract backup.toml /files/small --to out --signed-by ca/cluster.toml";
        succeed(&mut self.command(extract));
        assert_eq!(self.bytes("out/small"), self.bytes("files/small"));
    }

    /// The cluster file does not list Carol. Her entry tells her id.
    pub(crate) fn assert_entry_admits(&self) {
        let ca = self.path("ca");
        let (certificate, key) = leaf_paths(&ca, &Subject::Client("carol".into()));
        let client = ClientHandle::spawn(&cluster_path(&ca), &certificate, &key).unwrap();
        let readiness = client.ready(PATIENCE);
        assert!(readiness.is_ready(), "{readiness}");
        let mkdir = call(Operation::Mkdir { parent: ROOT, name: "new".into(), mode: 0o700 });
        let result = client.call(mkdir, How::Ordered, PATIENCE).unwrap();
        assert_eq!(decode_outcome(&result).unwrap(), Err(Errno::EROFS));
    }
}

#[test]
fn the_second_copies_in_a_backup_of_0_5_0_replace_the_first() {
    let cluster = Recorded::unpack("0.5.0");
    cluster.lose_first_copies("backup");
    extract_files(&cluster);

    let cluster = Recorded::encrypted("0.5.0");
    cluster.lose_first_copies("disk/backup");
    cluster.assert_small_file_is_extracted();
}

#[test]
fn the_encrypted_backup_of_0_5_0_is_read_and_restored_only_with_its_key() {
    let cluster = Recorded::encrypted("0.5.0");
    let said = refusal(&mut cluster.command("backup list disk/backup"));
    assert!(said.contains("bftfs1-"), "{said}");
    cluster.assert_small_file_is_extracted();
    let paths = cluster.paths(0, "new");
    cluster.restore_backup("backup.toml", &paths, &cluster.found_again());
    let read = reader(&paths);
    let found = read(Operation::Getattr { ino: find(&read, "files/small") });
    let Response::Attributes(found) = found else { panic!("{found:?}") };
    assert_eq!(found.size, 600);
}

#[test]
fn the_encrypted_cold_pack_of_0_5_0_is_intact_and_the_only_copy() {
    let cluster = Recorded::encrypted("0.5.0");
    assert_eq!(cluster.bytes("data/0/identity")[8], 6);
    let block = cluster.bytes("files/block");
    let has_block = |bytes: &[u8]| bytes.windows(block.len()).any(|it| it == block);
    let (path, mut object) = files(&cluster.path("cold")).pop_first().unwrap();
    assert!(!has_block(&object));
    succeed(&mut cluster.node("verify", 0, "data/0"));
    succeed(&mut cluster.export(0, "archive"));
    assert!(has_block(&cluster.bytes("archive")));
    let mut copy = cluster.command("copy-pack --cold cold --identity data/0/identity --out pack");
    succeed(copy.arg(path.strip_prefix(cluster.path("cold")).unwrap()));
    assert!(has_block(&cluster.bytes("pack")));

    object[100] ^= 1;
    fs::write(path, object).unwrap();
    let said = refusal(&mut cluster.export(0, "damaged"));
    assert!(said.contains("damaged"), "{said}");
}

#[test]
fn a_replica_goes_on_encrypting_packs_and_backups_without_its_settings() {
    ["0.5.0", "0.6.0"].map(Recorded::encrypted).iter().for_each(goes_on_encrypting);
}

fn goes_on_encrypting(cluster: &Recorded) {
    cluster.move_to_free_ports();
    let mut run = cluster.node("run", 0, "data/0");
    let _alone = Running(run.args(["--cold", "cold"]).spawn().unwrap());
    assert!(wait_until(PATIENCE, || cluster.ask(0, OperatorCommand::Scrub).is_some()));
    let store = || cluster.ask(0, OperatorCommand::Status).unwrap()["store"].take();
    assert!(wait_until(PATIENCE, || store()["scrub"]["finished"].as_u64() > Some(0)));
    let (store, cold) = (store(), store()["cold"].take());
    assert!(store["damaged"] == 0 && cold["packs"] == 1 && cold["problem"].is_null(), "{store}");
    assert!(cold["encryption"] == "on" && cold["plain_objects"] == 0, "{store}");

    // Only the data directory still knows of the key, under the path in `backup.toml`.
    fs::remove_dir_all(cluster.path("disk/backup")).unwrap();
    let plain = "backup --cluster ca/cluster.toml --data data/0 --to /proc/self/cwd/disk/backup";
    let said = refusal(&mut cluster.command(plain));
    assert!(said.contains("are encrypted with the key bftfs1-"), "{said}");
}
