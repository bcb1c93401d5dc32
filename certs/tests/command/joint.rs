//! Founders and users of a joint cluster, each with a directory of their own.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use bftfs_certs::joint::Founding;
use bftfs_config::{ClusterFile, Identity};
use bftfs_proto::level::LEVEL;
use bftfs_proto::types::{ClientId, ReplicaId};
use tempfile::TempDir;

use super::{certs, done};

pub(crate) const NAMES: [&str; 4] = ["east", "north", "south", "west"];

/// The directories of four founders who have made their keys.
pub(crate) struct Founders(TempDir);

impl Founders {
    pub(crate) fn new() -> Self {
        let all = Self(tempfile::tempdir().unwrap());
        for (name, host) in NAMES.iter().zip([13, 12, 11, 10]) {
            done(&all.dir(name), &["member", name, "--address", &format!("192.0.2.{host}")]);
        }
        all
    }

    pub(crate) fn founded() -> Self {
        let all = Self::new();
        for name in NAMES {
            all.found(name, &NAMES.map(|name| all.file(name)));
        }
        all
    }

    pub(crate) fn dir(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(crate) fn file(&self, name: &str) -> String {
        format!("{}/{name}.member", self.dir(name).display())
    }

    pub(crate) fn cluster(&self, name: &str) -> ClusterFile {
        ClusterFile::load(&self.dir(name).join("cluster.toml")).unwrap()
    }

    pub(crate) fn identity(&self, name: &str, kind: &str) -> Identity {
        let path = |extension| self.dir(name).join(kind).with_extension(extension);
        Identity::load(&path("crt"), &path("key")).unwrap()
    }

    /// Returns the fingerprint.
    fn found(&self, name: &str, more: &[String]) -> String {
        fingerprint(&done(&self.dir(name), &found(more)))
    }

    /// The files of the first three, and one with these bytes.
    fn with_last(&self, bytes: impl AsRef<[u8]>) -> [String; 4] {
        let path = self.dir("received");
        fs::write(&path, bytes).unwrap();
        [self.file("east"), self.file("north"), self.file("south"), path.display().to_string()]
    }
}

fn found(more: &[String]) -> Vec<&str> {
    ["found", "--name", "example"].into_iter().chain(more.iter().map(String::as_str)).collect()
}

pub(crate) fn fingerprint(said: &str) -> String {
    said.lines().find_map(|line| line.strip_prefix("fingerprint ")).expect(said).to_owned()
}

fn contents(dir: &Path) -> Option<BTreeMap<PathBuf, Vec<u8>>> {
    let paths = fs::read_dir(dir).ok()?.map(|entry| entry.unwrap().path());
    Some(paths.map(|path| (path.clone(), fs::read(path).unwrap_or_default())).collect())
}

/// Runs a command that has to fail with these words, and to change nothing.
pub(crate) fn refused(dir: &Path, arguments: &[&str], words: &str) -> String {
    let before = contents(dir);
    let output = certs(dir, arguments);
    let said = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.code() == Some(1) && said.contains(words), "{arguments:?}: {said}");
    assert!(contents(dir) == before, "{arguments:?} has changed a file");
    said
}

#[test]
fn anybody_assembles_the_same_cluster_file_in_any_order() {
    let all = Founders::new();
    let mut files = NAMES.map(|name| all.file(name));
    let expected = all.found("anybody", &files);
    let text = |name| fs::read(all.dir(name).join("cluster.toml")).unwrap();
    for (id, name) in (0..).zip(NAMES) {
        files.rotate_left(1);
        files.swap(0, 2);
        assert_eq!((all.found(name, &files), text(name)), (expected.clone(), text("anybody")));
        let file = all.cluster(name);
        assert_eq!(all.identity(name, "replica").replica(&file).unwrap(), ReplicaId(id));
        assert_eq!(all.identity(name, "client").require_client(&file).unwrap(), ClientId(id + 1));
    }
    assert_eq!(all.found("east", &files), expected, "it can be repeated");
    let other = [&files[..], &["--capacity=1G".into()]].concat();
    refused(&all.dir("east"), &found(&other), "is of another cluster, or of other settings");
}

#[test]
fn the_fingerprint_covers_all_but_the_entries_of_users() {
    let all = Founders::founded();
    let (dir, file) = (all.dir("east"), all.cluster("east"));
    let shown = |text: &str| {
        fs::write(&file.path, text).unwrap();
        fingerprint(&done(&dir, &["show"]))
    };
    let (text, said) = (file.to_toml(), done(&all.dir("user"), &["request", "user"]));
    let (expected, other_key) = (shown(&text), said.lines().next().unwrap().rsplit(' ').next());
    let other_key = other_key.unwrap();
    let hex = |key: [u8; 32]| bftfs_proto::Digest(key).to_string();
    let id = file.id.to_string();
    for (from, to) in [
        ("\"example\"", "\"other\""),
        (&id[..16], "0123456789abcdef"),
        ("\"sync\"", "\"replicated\""),
        ("capacity_bytes = ", "capacity_bytes = 1"),
        ("capacity_inodes = ", "capacity_inodes = 1"),
        ("memory_bytes = ", "memory_bytes = 1"),
        ("192.0.2.11", "192.0.2.99"),
        (&hex(file.replicas[3].key.0), other_key),
        (&hex(file.clients[&ClientId(4)].key.0), other_key),
        ("\"west\"", "\"waste\""),
        ("admin = true", ""),
    ] {
        assert_ne!(shown(&text.replacen(from, to, 1)), expected, "{from}");
    }
    let user = format!("{text}[[client]]\nid = 5\nname = \"user\"\nkey = \"{other_key}\"\n");
    assert_eq!(shown(&format!("\u{feff}{}", user.replace('\n', "\r\n"))), expected);
    assert_ne!(shown(&format!("{user}admin = true\n")), expected);
}

#[test]
fn a_member_file_loads_as_editors_save_it_or_is_refused_with_the_cause() {
    let all = Founders::new();
    let (east, west) = (all.dir("east"), fs::read_to_string(all.file("west")).unwrap());
    let key = fs::read_to_string(all.dir("west").join("replica.key")).unwrap();
    let secret = key.lines().nth(1).unwrap();
    let administrator = |text: &str| text.lines().nth(4).unwrap().to_owned();
    let south = fs::read_to_string(all.file("south")).unwrap();
    let cases: [(Vec<u8>, &str); 9] = [
        (Vec::new(), "is no member file"),
        (west[..west.len() - 9].into(), "is cut short or was changed"),
        (west[..west.find("signature").unwrap()].into(), "is cut short or was changed"),
        (west.replace("192.0.2.10", "192.0.2.99").into(), "was changed"),
        (west.replace(&administrator(&west), &administrator(&south)).into(), "was changed"),
        (south.clone().into(), "has the same name as"),
        (key.clone().into(), "has a private key"),
        (fs::read(all.dir("west").join("client.crt")).unwrap(), "is no member file"),
        ([b"# M\xfcller\n", west.as_bytes()].concat(), "line 1 is not in UTF-8"),
    ];
    for (bytes, words) in cases {
        let said = refused(&east, &found(&all.with_last(bytes)), words);
        assert!(said.contains("received") && !said.contains(secret), "{said}");
    }
    refused(&all.dir("new"), &found(&all.with_last("")[..3]), "from 4 to 19 member files, not 3");
    // Somebody hands out another file under the name of west.
    done(&all.dir("forger"), &["member", "west", "--address", "192.0.2.10"]);
    let forged = all.with_last(fs::read(all.dir("forger").join("west.member")).unwrap());
    refused(&all.dir("west"), &found(&forged), "somebody has replaced it");

    let saved = all.with_last(format!("\u{feff}# From west\r\n{}", west.replace('\n', " \r\n")));
    assert_eq!(all.found("east", &saved), all.found("west", &NAMES.map(|name| all.file(name))));
}

#[test]
fn an_administrator_may_keep_the_key_on_another_machine() {
    let all = Founders::new();
    let (laptop, host) = (all.dir("laptop"), all.dir("host"));
    done(&laptop, &["request", "west"]);
    let (certificate, key) = (laptop.join("client.crt"), laptop.join("client.key"));
    let saved = all.dir("saved");
    let text = fs::read_to_string(certificate).unwrap();
    let member = ["member", "west", "--address", "192.0.2.10", "--administrator"];
    let with_saved = [&member[..], &[saved.to_str().unwrap()]].concat();
    refused(&host, &[&member[..], &[key.to_str().unwrap()]].concat(), "is a private key");
    fs::write(&saved, &text[..text.len() / 2]).unwrap();
    refused(&host, &with_saved, "holds no certificate");
    fs::write(&saved, format!("\u{feff}{}", text.replace('\n', "\r\n"))).unwrap();
    refused(&host, &[&["member", "east"], &with_saved[2..]].concat(), "of \"client-west\", not");
    done(&host, &with_saved);
    assert!(!host.join("client.key").exists());
    all.found("laptop", &all.with_last(fs::read(host.join("west.member")).unwrap()));
    assert!(all.identity("laptop", "client").require_client(&all.cluster("laptop")).is_ok());
}

#[test]
fn no_mistake_costs_a_key() {
    let all = Founders::founded();
    let (east, new) = (all.dir("east"), all.dir("new"));
    refused(&new, &["member", "new", "--address", "0.0.0.0"], "cannot be dialled");
    refused(&new, &["member", "New", "--address", "192.0.2.1"], "lower-case letters");
    refused(&new, &["request", "new", "--days", "0"], "not 0");
    refused(&east, &["member", "east", "--address", "192.0.2.1"], "exists already");
    refused(&east, &["request", "east"], "exists already");
    refused(&east, &["replica", "1"], "is the key of replica 0");
    refused(&east, &["replica", "0", "--address", "192.0.2.10:4800"], "is used twice");
    for command in [&["client", "x"][..], &["new-ca"], &["new-key", "east"]] {
        refused(&east, command, "is of a joint cluster");
    }
}

#[test]
fn each_machine_renews_and_replaces_its_own() {
    let all = Founders::founded();
    let (east, before) = (all.dir("east"), all.cluster("east"));
    done(&east, &["renew", "--days", "1000"]);
    for kind in ["replica", "client"] {
        let identity = all.identity("east", kind);
        assert!(identity.principal(&before).is_ok() && identity.days_left() >= Some(999));
    }
    let mut last = before.replicas[0].key;
    for (is_removed, stays) in [(false, false), (false, true), (true, false)] {
        if is_removed {
            fs::remove_file(east.join("replica.key")).unwrap();
        }
        let said = done(&east, &["replica", "0"]);
        assert_eq!(said.contains("keeps the new key"), stays, "{said}");
        let file = all.cluster("east");
        assert_eq!(file.replicas[0].key == last, stays);
        last = file.replicas[0].key;
        assert_eq!(all.identity("east", "replica").replica(&file).unwrap(), ReplicaId(0));
        assert_ne!(file.replicas[0].key, before.replicas[0].key);
        assert_eq!(file.cluster().replicas, before.cluster().replicas, "as the others know them");
    }
    let like = ["found", "--like", before.path.to_str().unwrap(), "any.member"];
    refused(&all.dir("new"), &like, "waits for its place");
}

#[test]
fn a_member_renews_with_a_key_that_its_replica_takes() {
    let all = Founders::founded();
    let path = all.dir("east").join("replica.key");
    let key = fs::read_to_string(&path).unwrap();
    for form in crate::saved::FORMS {
        fs::write(&path, form(&key)).unwrap();
        done(&all.dir("east"), &["renew"]);
        assert!(all.identity("east", "replica").replica(&all.cluster("east")).is_ok());
    }
}

#[test]
fn a_fingerprint_counts_as_it_is_pasted_and_a_part_of_it_is_no_forgery() {
    let all = Founders::founded();
    let (new, old, east) = (Founders::new(), all.cluster("east"), all.dir("user"));
    let files = NAMES.map(|name| PathBuf::from(new.file(name)));
    let file = bftfs_certs::joint::found_like(&new.dir("east"), &old, &files, &[], 1).unwrap();
    let key = hex::encode(bftfs_certs::joint::request(&east, "user", 1).unwrap().1.0);
    let entry = format!("[[client]]\nid = 5\nname = \"user\"\nkey = \"{key}\"\n");
    fs::write(east.join("cluster.toml"), old.to_toml() + &entry).unwrap();
    let (digits, restored) = (bftfs_certs::joint::fingerprint(&file), &file.path);
    let follow = ["follow", restored.to_str().unwrap(), "--fingerprint"];
    for (typed, why) in [
        (&digits[..11], "not 40 hexadecimal digits"),
        (&format!("{digits}0"), "not 40 hexadecimal digits"),
        (&format!("O{}", &digits[1..]), "not 40 hexadecimal digits"),
        (&"0".repeat(40), "has another fingerprint"),
    ] {
        refused(&east, &[&follow[..], &[typed]].concat(), why);
    }
    let spaced = ["-", "\r\n", "\u{a0}"].map(|space| digits.replace(' ', space));
    for typed in spaced.into_iter().chain([format!("Fingerprint {}\r", digits.to_uppercase())]) {
        done(&east, &[&follow[..], &[&typed]].concat());
    }
    assert_eq!((all.cluster("user").id, all.cluster("user").clients.len()), (file.id, 5));
}

#[test]
fn a_founder_signs_its_host_name_and_every_later_file_has_it() {
    let all = Founders::new();
    done(
        &all.dir("zenith"),
        &["member", "zenith", "--address", "192.0.2.9", "--host", "z.example"],
    );
    let text = fs::read_to_string(all.file("zenith")).unwrap();
    let changed = all.with_last(text.replace("z.example", "y.example"));
    refused(&all.dir("east"), &found(&changed), "was changed");
    all.found("east", &all.with_last(text));
    for command in [&["show"][..], &["replica", "0"]] {
        done(&all.dir("east"), command);
        let shown = done(&all.dir("east"), &["show"]);
        assert!(shown.contains("replica 3 at 192.0.2.9:4800 (z.example), key"), "{shown}");
    }
}

#[test]
fn a_cluster_begins_at_the_newest_level() {
    let all = Founders::new();
    let files = NAMES.map(|name| all.file(name));
    for name in ["east", "west"] {
        all.found(name, &files);
        assert_eq!(all.cluster(name).memory_bytes, Some(12 << 30));
        assert!(done(&all.dir(name), &["show"]).contains(&format!("begins at level {LEVEL}")));
    }
}

#[test]
fn founding_again_keeps_the_level_of_an_earlier_release() {
    let all = Founders::new();
    let files = NAMES.map(|name| all.file(name));
    let older = Founding { level: Some(5), memory_bytes: 12 << 30, ..Founding::named("example") };
    let older =
        bftfs_certs::joint::found(&all.dir("east"), &older, &files.clone().map(PathBuf::from), 365);
    let [repeated, newest] = ["east", "west"].map(|name| all.found(name, &files));
    assert_eq!(all.cluster("east").id, older.unwrap().id, "a repetition keeps the level");
    assert_eq!(["east", "west"].map(|name| all.cluster(name).level()), [5, LEVEL]);
    assert_ne!(repeated, newest, "founders notice that they differ");
}
