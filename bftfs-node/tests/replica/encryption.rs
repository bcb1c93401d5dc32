//! Replicas with `encrypt = true`, and the commands on their data directories.

use std::fs;

use bftfs_proto::contents::PIECE_BYTES;

use super::commands::{node, said};
use super::store::{check_block, files_ending, filled};
use super::*;

/// Three packs of 1 MiB, and a little more.
const BLOCKS: usize = 100;
const LINE: &str = "encrypt = true";

impl Cluster {
    /// Writes `cold.toml`, which names the directory `bucket` and has this line.
    fn write_settings(&self, line: &str) -> PathBuf {
        let path = self.dir.path().join("cold.toml");
        fs::create_dir_all(self.dir.path().join("bucket")).unwrap();
        fs::write(&path, format!("directory = 'bucket'\n{line}")).unwrap();
        path
    }

    /// Starts or restarts replica 0 with such settings.
    pub(super) fn run_cold(&mut self, line: &str) {
        if self.replicas[0].is_some() {
            self.stop(0);
        }
        let (mut run, settings) = (self.command(0), self.write_settings(line));
        self.replicas[0] =
            Some(run.arg("--pack-size=1").arg("--cold").arg(settings).spawn().unwrap());
    }

    pub(super) fn await_cold(&self, holds: impl Fn(&Value) -> bool) -> Value {
        self.wait_until(0, |status| holds(&status["store"]["cold"]))["store"]["cold"].take()
    }

    fn await_encrypted(&self) -> Value {
        self.await_cold(|it| {
            it["packs"].as_u64() >= Some(2) && it["plain_objects"] == 0 && it["waiting_bytes"] == 0
        })
    }

    fn disk_format(&self, id: usize) -> u8 {
        fs::read(self.data(id).join("identity")).unwrap()[8]
    }

    fn objects(&self) -> Vec<PathBuf> {
        let mut objects = files_ending(&self.dir.path().join("bucket"), "pack");
        objects.sort();
        objects
    }

    /// The number of objects in which contents can be read.
    fn readable_objects(&self) -> usize {
        let is_plain = |path: &PathBuf| fs::read(path).unwrap()[49..56] == [0xff; 7];
        self.objects().into_iter().filter(is_plain).count()
    }
}

#[test]
fn a_directory_begins_to_encrypt_at_its_start_and_remembers_that() {
    let mut cluster = filled(1, BLOCKS, PIECE_BYTES);
    cluster.run_cold("");
    cluster.await_cold(|it| it["packs"] == 3 && it["encryption"] == "off");
    assert_eq!((cluster.disk_format(0), cluster.readable_objects()), (5, 3));

    cluster.run_cold(LINE);
    assert_eq!(cluster.await_encrypted()["encryption"], "on");
    assert_eq!((cluster.disk_format(0), cluster.readable_objects()), (6, 0));
    let (_, text) = said(&mut node(&cluster, "status --socket replica-0/data/status.sock"));
    assert!(text.contains("encryption   on; 0 objects"), "{text}");
    cluster.run_cold("");
    assert_eq!(cluster.await_cold(|_| true)["encryption"], "on", "the directory remembers");
}

/// A single replica, which runs.
fn encrypted() -> Cluster {
    let mut cluster = filled(1, BLOCKS, PIECE_BYTES);
    cluster.run_cold(LINE);
    cluster.await_encrypted();
    cluster
}

#[test]
fn encrypted_packs_are_scrubbed_backed_up_exported_salvaged_and_restored() {
    let mut cluster = encrypted();
    cluster.run_cold(LINE);
    cluster.await_encrypted();
    let succeeds = |cluster: &Cluster, line: &str| {
        let (code, text) = said(&mut node(cluster, line));
        assert_eq!(code, 0, "{line}: {text}");
    };
    succeeds(&cluster, "scrub --socket replica-0/data/status.sock");
    succeeds(&cluster, "backup --dir . --data replica-0/data --to kept");
    cluster.stop(0);
    assert_eq!(cluster.look("verify", 0).0, 0);
    succeeds(&cluster, "export --dir . --data replica-0/data --out whole");

    let (object, mut bytes) = (&cluster.objects()[0], fs::read(&cluster.objects()[0]).unwrap());
    bytes[50_000] ^= 1;
    fs::write(object, bytes).unwrap();
    let (code, found) = cluster.look("verify", 0);
    assert!(code == 1 && found["damages"].as_array().unwrap().len() == 1, "{found}");
    cluster.export(&["--salvage"], 3);

    fs::remove_dir_all(cluster.data(0)).unwrap();
    cluster.renew();
    let mut import = cluster.command_with("format", 0, &cluster.data(0));
    import.arg("--import").arg(cluster.dir.path().join("whole"));
    assert!(import.arg("--cold").arg(cluster.write_settings(LINE)).status().unwrap().success());
    assert_eq!(cluster.disk_format(0), 6);
    cluster.start_all();
    cluster.readmit();
    let client = cluster.client("alice");
    (0..BLOCKS).step_by(9).for_each(|number| check_block(&client, number, PIECE_BYTES));
}

#[test]
fn a_wrong_or_missing_secret_is_no_damage_and_a_saved_one_reads_the_objects() {
    let mut cluster = encrypted();
    cluster.stop(0);
    let (dir, identity) = (cluster.dir.path().to_owned(), cluster.data(0).join("identity"));
    fs::rename(&identity, dir.join("saved")).unwrap();
    fs::remove_file(dir.join("replica-0/data.ids")).unwrap();
    assert!(cluster.command_with("format", 0, &dir.join("other")).status().unwrap().success());
    fs::remove_file(dir.join("other.ids")).unwrap();
    for is_missing in [true, false] {
        if !is_missing {
            fs::copy(dir.join("other/identity"), &identity).unwrap();
        }
        let verbs = [("run", 1), ("verify", 2), ("lost", 2), ("format", 1)];
        for (verb, status) in &verbs[..if is_missing { 4 } else { 3 }] {
            let line = format!("{verb} --dir replica-0 --id 0 --data replica-0/data");
            let (code, text) = said(&mut node(&cluster, &line));
            assert!(code == *status && text.contains("cannot be decrypted"), "{verb}: {text}");
        }
    }

    let object = &cluster.objects()[0];
    let name = object.strip_prefix(dir.join("bucket")).unwrap().display();
    let copy = |identity: &str, out: &str| {
        let line = format!("copy-pack {name} --cold cold.toml --identity {identity} --out {out}");
        said(&mut node(&cluster, &line))
    };
    for (identity, words) in [
        ("other/identity", "has the secret of the cold name"),
        ("none", "the secret is missing"),
        ("cold.toml", "is no intact copy"),
    ] {
        let (code, text) = copy(identity, "pack");
        assert!(code == 1 && text.contains(words) && !dir.join("pack").exists(), "{text}");
    }
    assert_eq!(copy("saved", "pack"), (0, String::new()));
    let pack = fs::read(dir.join("pack")).unwrap();
    assert!(pack.len() == 31 * (48 + PIECE_BYTES) && pack[49..56] == [0xff; 7]);
    assert!(copy("saved", "pack").0 == 1 && fs::read(dir.join("pack")).unwrap() == pack);
    let whole = fs::read(object).unwrap();
    fs::write(object, [&[!whole[0]], &whole[1..]].concat()).unwrap();
    let (code, text) = copy("saved", "part");
    assert!(code == 3 && text.contains("lacks 1 blocks"), "{text}");
    fs::write(object, whole).unwrap();

    fs::rename(dir.join("saved"), identity).unwrap();
    assert_eq!(cluster.look("verify", 0).0, 0);
}
