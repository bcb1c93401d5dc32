//! The files of a release: a cluster file, a data directory, its archive, and a proof.
//!
//! The directory is that of the player after the first scene of the stream. `new/` is the same
//! directory when it was just formatted, with the same secret. From format 5 on, `cold/` has the
//! object and the list that its first checkpoint gives with a bucket.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use bftfs_certs::{ClusterPlan, Subject, cluster_path, init, leaf_paths};
use bftfs_config::ClusterFile;
use bftfs_dev::wait_until;
use bftfs_node::tools::export::export;
use bftfs_node::tools::format;
use bftfs_node::tools::inspect::{inspect, verify};
use bftfs_node_server::site::site;
use bftfs_node_server::startup::Paths;
use bftfs_proto::engine::{Record, Snapshots};
use bftfs_proto::types::ReplicaId;
use bftfs_proto::{Digest, codec};
use bftfs_store::data::{self, Opened};
use bftfs_store::journal::{self, Keep};
use bftfs_store::{DataOptions, NewCheckpoint, Owner, Store, SyncPolicy};
use serde_json::Value;
use tempfile::TempDir;

use crate::player::{ME, Player};
use crate::stream;
use crate::text::{self, unhex};

pub(crate) const FILE: &str = "files.txt";
/// What the tools of the release found in them.
pub(crate) const FOUND_FILE: &str = "found.txt";
pub(crate) const CLUSTER_FILE: &str = "cluster.toml";

const RULE: &str = "Programs have to read what a release wrote, and to write it alike as long as \
                    the format has the same number (docs/on-disk.md).";

/// The cluster of the first scene. It begins at the level of the release.
pub(crate) fn cluster(release: &Path) -> ClusterFile {
    ClusterFile::load(&release.join(CLUSTER_FILE)).expect(RULE)
}

pub(crate) fn owner(release: &Path) -> Owner {
    Owner { cluster: cluster(release).id, replica: ME.0 }
}

/// Small files, so that a pack gets full and has a list.
pub(crate) fn options() -> DataOptions {
    let mut options = DataOptions::new(SyncPolicy::Always);
    (options.segment_bytes, options.pack_bytes) = (128 << 10, 16 << 10);
    options.scrub_bytes_per_second = 0;
    options
}

/// Plays the first scene of the stream.
pub(crate) fn first_scene(release: &Path) -> Player {
    let (steps, mut player) = (text::read(&release.join(stream::FILE)), Player::new());
    for step in steps.iter().take_while(|step| step.heading == steps[0].heading) {
        player.play(step);
    }
    player
}

/// Writes records and checkpoints to a directory that was just formatted.
pub(crate) fn fill(
    directory: &Path,
    owner: &Owner,
    records: &[Vec<u8>],
    checkpoints: &[Snapshots],
) {
    let Opened { mut journal, mut store, .. } =
        data::open(&site(directory), owner, &options()).unwrap();
    let entry = |bytes: &Vec<u8>| {
        let seq = codec::decode::<Record>(bytes).unwrap().seq();
        let keep = seq.map_or(Keep::Latest(bytes[0]), |seq| Keep::Until(seq.0));
        journal::Entry { keep, bytes: bytes.clone() }
    };
    for group in records.chunks(50) {
        journal.append(&group.iter().map(entry).collect::<Vec<_>>()).unwrap();
    }
    store_all(&mut store, checkpoints);
    journal.close().unwrap();
}

fn store_all(store: &mut Store, checkpoints: &[Snapshots]) {
    for Snapshots { root, trees, added, freed, .. } in checkpoints {
        let (seq, meta) = (root.seq.0, &codec::encode(root));
        let checkpoint = NewCheckpoint { seq, meta, added, freed, trees, rewrite: false };
        store.write_checkpoint(&checkpoint).unwrap();
    }
}

/// Has a copy of a directory that was just formatted move one pack to `bucket`, and adds its list.
pub(crate) fn make_cold(release: &Path, new: &Path, bucket: &Path) {
    let copy = tempfile::tempdir().unwrap();
    files(new).iter().for_each(|(path, bytes)| put(&copy.path().join(path), bytes));
    let lists = copy.path().join("store/cold");
    fs::create_dir(bucket).unwrap();
    put(&lists.join("settings"), bucket.as_os_str().as_encoded_bytes());
    let options = DataOptions { cold: true, pack_bytes: 80 << 10, ..options() };
    let mut store = data::open(&site(copy.path()), &owner(release), &options).unwrap().store;
    store_all(&mut store, &first_scene(release).checkpoints[..1]);
    let has_moved = || store.blocks().report().cold.unwrap().packs == 1;
    assert!(wait_until(Duration::from_secs(60), has_moved), "no pack goes cold");
    drop(store);
    fs::remove_file(lists.join("settings")).unwrap();
    files(&lists).iter().for_each(|(path, bytes)| put(&bucket.join(path), bytes));
}

pub(crate) fn put(path: &Path, bytes: &[u8]) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, bytes).unwrap();
}

/// All files below a directory, by their paths in it.
pub(crate) fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let (mut files, mut open) = (BTreeMap::new(), vec![directory.to_owned()]);
    while let Some(path) = open.pop() {
        if path.is_dir() {
            open.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        } else {
            files.insert(path.strip_prefix(directory).unwrap().into(), fs::read(&path).unwrap());
        }
    }
    files
}

fn unpack(release: &Path) -> TempDir {
    let place = tempfile::tempdir().unwrap();
    for file in text::read(&release.join(FILE)) {
        let bytes: Vec<u8> = file.given.iter().flat_map(|line| unhex(line)).collect();
        put(&place.path().join(&file.head), &bytes);
    }
    place
}

fn records(release: &Path, directory: &Path) -> Vec<Vec<u8>> {
    data::open_read_only(&site(directory), &owner(release)).expect(RULE).records.expect(RULE)
}

/// What today's tools find in the files at `place`.
pub(crate) fn find(release: &Path, place: &Path) -> Vec<String> {
    let (cluster, directory) = (&release.join(CLUSTER_FILE), place.join("data"));
    let damage = verify(cluster, ME, &directory).expect(RULE);
    let seen = inspect(cluster, ME, &directory).expect(RULE);
    let stored = seen.checkpoint.expect("there is a checkpoint");
    let records = records(release, &directory);
    let mut lines = vec![
        format!("damage {damage:?}"),
        format!("journal {} records {}", records.len(), Digest::of(&records.concat())),
        format!("view {} stable {} last vote {}", seen.view, seen.stable, seen.last_vote),
        format!("checkpoint {} {}", stored.seq, stored.state),
        format!("used {:?} bytes {:?} inodes", stored.used_bytes, stored.used_inodes),
        format!("imported {}", import(&place.join("archive"))),
    ];
    let mut command = Command::new(env!("CARGO_BIN_EXE_bftfs-node"));
    command.args(["evidence", "--json", "--cluster"]).arg(cluster).arg("--data").arg(&directory);
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}\n{RULE}");
    let listing: Value = serde_json::from_slice(&output.stdout).unwrap();
    let proof = &listing["proofs"][0];
    lines.push(format!("proof against {} caught {}", proof["accused"], proof["caught"]));
    lines.push(format!("seen {}", listing["seen"]));
    lines
}

/// Makes a new cluster from an archive, and returns the root of the file system that it has read.
fn import(archive: &Path) -> String {
    let (place, me) = (tempfile::tempdir().unwrap(), ReplicaId(0));
    let mut plan = ClusterPlan::development(place.path());
    plan.replicas = 1;
    init(&plan).unwrap();
    let (certificate, key) = leaf_paths(place.path(), &Subject::Replica(me));
    let (cluster, data) = (cluster_path(place.path()), place.path().join("data"));
    let paths = Paths { cluster, certificate, key, data };
    format::import(&paths, me, archive, None).expect(RULE).1.to_string()
}

pub(crate) fn check_reading(release: &Path) {
    let actual = find(release, unpack(release).path());
    let found = &text::read(&release.join(FOUND_FILE))[0];
    if let Some((_, expected, actual)) = found.difference(&actual) {
        panic!("{}:\nexpected: {expected}\nactual:   {actual}\n{RULE}", found.place);
    }
}

pub(crate) fn check_writing(release: &Path) {
    let place = unpack(release);
    let [old, new, archive, again] =
        ["data", "new", "archive", "again"].map(|name| place.path().join(name));
    let mut expected = files(&old);
    expected.retain(|path, _| !path.starts_with("evidence"));
    let [recorded, bucket] = ["cold", "bucket"].map(|name| place.path().join(name));
    make_cold(release, &new, &bucket);
    expected.extend(files(&recorded));
    let mut actual = files(&bucket);
    fill(&new, &owner(release), &records(release, &old), &first_scene(release).checkpoints);
    actual.extend(files(&new));

    export(&release.join(CLUSTER_FILE), ME, &old, &again).expect(RULE);
    expected.insert("archive".into(), fs::read(archive).unwrap());
    actual.insert("archive".into(), fs::read(again).unwrap());

    // A spare segment of the journal is made in the background.
    for files in [&mut expected, &mut actual] {
        files.retain(|_, bytes| bytes.iter().any(|byte| *byte != 0));
    }
    let names = |files: &BTreeMap<PathBuf, _>| files.keys().cloned().collect::<Vec<_>>();
    assert_eq!(names(&actual), names(&expected), "{RULE}");
    for ((path, expected), actual) in expected.iter().zip(actual.values()) {
        let same = expected.iter().zip(actual).take_while(|(a, b)| a == b).count();
        assert!(
            expected == actual,
            "{} differs from that of {} at byte {same}. If the stream fails, mend that first.\n\
             {RULE}",
            path.display(),
            release.display()
        );
    }
}
