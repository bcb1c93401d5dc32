//! `bftfs-node purge` beside running replicas.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};

use bftfs_node_server::block_socket::Held;
use bftfs_proto::contents::PIECE_BYTES;
use serde_json::json;

use super::commands::{node, said};
use super::store::{check_block, files_below, fill, pass_checkpoint};
use super::tools::write_file;
use super::*;

const MARK: &str = "to be erased";
const BLOCKS: usize = 40;

/// The files of replica 0 and of its bucket that have the mark.
fn marked(cluster: &Cluster) -> Vec<PathBuf> {
    let mut grep = Command::new("grep");
    grep.args(["-rlaFs", MARK, "replica-0/data", "bucket"]).current_dir(cluster.dir.path());
    let found = String::from_utf8(grep.output().unwrap().stdout).unwrap();
    found.lines().map(PathBuf::from).collect()
}

/// One file that lies in a page, and one with whole blocks and a part of one.
fn write_marked(client: &ClientHandle) {
    write_file(client, "small", MARK.as_bytes());
    let lines: Vec<_> = (0..5000).map(|number| format!("{MARK} {number}\n")).collect();
    write_file(client, "large", lines.concat().as_bytes());
}

fn unlink(client: &ClientHandle, name: &'static str, keep: bool) {
    call(client, Operation::Unlink { parent: ROOT, name: name.into(), keep }, How::Ordered)
        .unwrap();
}

fn purge(cluster: &Cluster) -> (i32, Value) {
    let (code, text) = said(&mut node(cluster, "purge --json --socket replica-0/data/status.sock"));
    (code, serde_json::from_str::<Value>(&text).expect(&text)["left"].take())
}

#[test]
fn removed_files_leave_the_packs_and_the_journal_of_an_idle_and_of_a_busy_replica() {
    for (replicas, is_busy) in [(1, false), (4, true)] {
        let mut cluster = fill(Cluster::start(replicas), BLOCKS, PIECE_BYTES);
        let (client, is_over) = (cluster.client("alice"), AtomicBool::new(!is_busy));
        write_marked(&client);
        unlink(&client, "small", false);
        unlink(&client, "large", false);
        assert!(!marked(&cluster).is_empty());
        let outcome = std::thread::scope(|scope| {
            scope.spawn(|| {
                for number in (0..).take_while(|_| !is_over.load(Ordering::SeqCst)) {
                    write_file(
                        &client,
                        &format!("f{number}"),
                        &format!("{number:999}").into_bytes(),
                    );
                }
            });
            let outcome = said(&mut node(&cluster, "purge --socket replica-0/data/status.sock"));
            is_over.store(true, Ordering::SeqCst);
            outcome
        });
        assert!(outcome.0 == 0 && outcome.1.starts_with("done: "), "{outcome:?}");
        assert_eq!(marked(&cluster), Vec::<PathBuf>::new());
        cluster.kill(0);
        assert_eq!(cluster.look("verify", 0).0, 0);
        assert_eq!(purge_status(&cluster), 2, "no replica answers");
        cluster.replicas[0] = Some(cluster.command(0).spawn().unwrap());
        (0..BLOCKS).for_each(|number| check_block(&client, number, PIECE_BYTES));
    }
}

fn purge_status(cluster: &Cluster) -> i32 {
    said(&mut node(cluster, "purge --socket replica-0/data/status.sock")).0
}

#[test]
fn a_backup_and_unknown_objects_are_named_and_then_the_bucket_is_purged() {
    let mut cluster = fill(Cluster::start(1), 0, 0);
    cluster.run_cold("");
    let client = cluster.client("alice");
    write_marked(&client);
    (0..BLOCKS)
        .for_each(|n| write_file(&client, &format!("f{n}"), format!("{n:32768}").as_bytes()));
    pass_checkpoint(&cluster, &client);
    let cold = cluster.await_cold(|it| it["packs"] == 1);
    let held = Held::connect(&cluster.data(0)).unwrap();
    unlink(&client, "small", false);
    unlink(&client, "large", false);
    let (code, left) = purge(&cluster);
    assert!(code == 1 && left["backup"].as_u64() >= Some(2), "{left}");
    assert!(marked(&cluster).iter().any(|path| path.starts_with("bucket")));
    drop(held);

    let folder = cluster.dir.path().join("bucket").join(cold["name"].as_str().unwrap());
    let unknown = folder.join("0000000999-1-0000000000000000.pack");
    fs::write(&unknown, "x").unwrap();
    assert_eq!(purge(&cluster), (1, json!({"unknown": 1})));
    assert_eq!(marked(&cluster), Vec::<PathBuf>::new());
    assert!(files_below(&folder).contains(&unknown));

    let other = "0123456789abcdef".repeat(2);
    fs::create_dir(folder.with_file_name(&other)).unwrap();
    fs::rename(&unknown, folder.with_file_name(&other).join("1.pack")).unwrap();
    assert_eq!(purge(&cluster), (1, json!({"former_names": 1})));
    let shared = format!("purge --socket replica-0/data/status.sock --shared-with {other}/");
    assert_eq!(said(&mut node(&cluster, &shared)).0, 0);
}
