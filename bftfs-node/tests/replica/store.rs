//! Tests what only a process does with its store.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use bftfs_dev::wait_until;
use bftfs_fs::{Ino, Response, Touch};
use bftfs_proto::contents::PIECE_BYTES;

use super::tools::{exported, write_file};
use super::*;

/// The first file.
const FILE: Ino = Ino(2);

fn block(number: usize, len: usize) -> Bytes {
    (!number).to_le_bytes().repeat(len / size_of::<usize>()).into()
}

/// A cluster whose stable checkpoint has a file of so many blocks, of `len` bytes each.
pub(super) fn filled(replicas: u32, blocks: usize, len: usize) -> Cluster {
    fill(Cluster::start(replicas), blocks, len)
}

pub(super) fn fill(cluster: Cluster, blocks: usize, len: usize) -> Cluster {
    let client = cluster.client("alice");
    write_file(&client, "f", b"x");
    write_blocks(&client, 0..blocks, len);
    pass_checkpoint(&cluster, &client);
    cluster
}

fn write_blocks(client: &ClientHandle, numbers: Range<usize>, len: usize) {
    for number in numbers {
        let (offset, data) = ((number * PIECE_BYTES) as u64, block(number, len));
        call(client, Operation::Write { ino: FILE, offset, data, append: false }, How::Ordered)
            .unwrap();
    }
}

pub(super) fn check_block(client: &ClientHandle, number: usize, len: usize) {
    let (offset, length) = ((number * PIECE_BYTES) as u64, len.try_into().unwrap());
    match call(
        client,
        Operation::Read { ino: FILE, offset, length, touch: Touch::Never },
        How::Read,
    ) {
        Ok(Response::Data(contents)) => assert!(contents.to_bytes() == block(number, len)),
        other => panic!("block {number}: {other:?}"),
    }
}

pub(super) fn files_below(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

pub(super) fn files_ending(dir: &Path, extension: &str) -> Vec<PathBuf> {
    files_below(dir).into_iter().filter(|it| it.extension() == Some(extension.as_ref())).collect()
}

#[test]
fn an_import_moves_contents_to_a_bucket_and_leaves_none_there_if_it_fails() {
    // A little more than a pack.
    const BLOCKS: usize = 2200;
    let mut cluster = filled(1, BLOCKS, PIECE_BYTES);
    cluster.stop(0);
    assert_eq!(cluster.look("verify", 0).0, 0, "although the journal has reused a segment");
    let archive = fs::read(exported(&cluster, 0).unwrap()).unwrap();
    let (most, end) = archive.split_at(archive.len() - 10);
    let (data, bucket) = (cluster.data(0), cluster.dir.path().join("bucket"));
    fs::remove_dir_all(&data).unwrap();
    fs::create_dir(&bucket).unwrap();
    cluster.renew();
    let begin = || {
        let mut format = cluster.command_with("format", 0, &data);
        format.args(["--import", "/dev/stdin", "--cold"]).arg(&bucket);
        let mut import = format.stdin(Stdio::piped()).spawn().unwrap();
        import.stdin.as_mut().unwrap().write_all(most).unwrap();
        assert!(
            wait_until(PATIENCE, || !files_ending(&data.join("store.new/cold"), "list").is_empty())
        );
        assert_eq!(files_below(&bucket).len(), 1);
        import
    };
    assert!(!begin().wait().unwrap().success(), "the archive is truncated");
    assert_eq!(files_below(&bucket).len(), 0);

    let mut killed = begin();
    killed.kill().unwrap();
    killed.wait().unwrap();
    let mut whole = begin();
    whole.stdin.as_mut().unwrap().write_all(end).unwrap();
    assert!(whole.wait().unwrap().success());
    cluster.start_all();
    assert_eq!(cluster.wait_until(0, |_| true)["store"]["cold"]["packs"], 1);
    cluster.readmit();
    let client = cluster.client("alice");
    (0..BLOCKS).step_by(50).for_each(|number| check_block(&client, number, PIECE_BYTES));
}

/// Length of a value that is just too long for its page.
const SHORT: usize = 600;

fn overwrite(path: &Path, at: usize, len: usize) {
    let file = File::options().write(true).open(path).unwrap();
    file.write_all_at(&vec![0xee; len], at as u64).unwrap();
}

fn restarts(cluster: &Cluster, id: usize, why: &str) -> usize {
    let log = fs::read_to_string(cluster.log(id)).unwrap();
    log.lines().filter(|line| line.contains(why) && line.contains("the replica restarts")).count()
}

#[test]
fn a_replica_restarts_for_a_damaged_page_and_then_serves_the_right_contents() {
    const BLOCKS: usize = 300;
    // Its journal alone does not lead to its state.
    let mut former = filled(1, BLOCKS, SHORT);
    former.stop(0);
    let mut cluster = Cluster::start_from(4, Some(&exported(&former, 0).unwrap()));
    pass_checkpoint(&cluster, &cluster.client("alice"));
    // It forgets its pages.
    cluster.stop(3);
    cluster.replicas[3] = Some(cluster.command(3).spawn().unwrap());
    let before = cluster.wait_until(3, |_| true);
    let digest = bftfs_state::value_digest(&block(BLOCKS / 2, SHORT));
    let reference = [&digest.0[..], &(SHORT as u64).to_le_bytes()].concat();
    for pack in files_ending(&cluster.data(3), "pack") {
        let bytes = fs::read(&pack).unwrap();
        let places = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(&reference));
        places.for_each(|at| overwrite(&pack, at, reference.len()));
    }
    let client = cluster.client("alice");
    assert!(wait_until(PATIENCE, || {
        check_block(&client, BLOCKS / 2, SHORT);
        restarts(&cluster, 3, "of the metadata is damaged") > 0
    }));
    let executed = |status: &Value| status["last_executed"].as_u64();
    let after = cluster.wait_until(3, |status| executed(status) >= executed(&before));
    assert_eq!(after["pid"], before["pid"]);
    // No quorum is left without it.
    cluster.kill(2);
    (0..BLOCKS).for_each(|number| check_block(&client, number, SHORT));
    mkdir(&client, "after").unwrap();
    assert_eq!(restarts(&cluster, 3, ""), 1);
    cluster.stop(3);
    assert_eq!(cluster.look("verify", 3), (0, serde_json::json!({ "damages": [] })));
}

#[test]
fn a_replica_restarts_for_a_damaged_index_and_then_serves_the_right_contents() {
    // So many that a start does not bring the whole index into the cache.
    const BLOCKS: usize = 1500;
    let mut cluster = filled(1, BLOCKS, SHORT);
    cluster.stop(0);
    cluster.start_all();
    let client = cluster.client("alice");
    for file in files_below(&cluster.data(0).join("store/index")) {
        if file.parent().unwrap().ends_with("tables") {
            overwrite(&file, 0, fs::read(&file).unwrap().len());
        }
    }
    (0..BLOCKS).for_each(|number| check_block(&client, number, SHORT));
    mkdir(&client, "after").unwrap();
    assert_eq!(restarts(&cluster, 0, "the index of blocks fails"), 1);
}

#[test]
fn a_larger_pack_size_applies_to_an_existing_store() {
    /// 8 MiB.
    const BLOCKS: usize = 256;
    let mut cluster = filled(1, 0, 0);
    let mut packs = Vec::new();
    for (size, numbers) in [(1 << 20, 0..BLOCKS), (256 << 20, BLOCKS..2 * BLOCKS)] {
        cluster.stop(0);
        let option = format!("--pack-size={}M", size >> 20);
        cluster.replicas[0] = Some(cluster.command(0).arg(option).spawn().unwrap());
        let client = cluster.client("alice");
        write_blocks(&client, numbers.clone(), PIECE_BYTES);
        pass_checkpoint(&cluster, &client);
        (0..numbers.end).for_each(|number| check_block(&client, number, PIECE_BYTES));
        let store = &cluster.wait_until(0, |_| true)["store"];
        // A small disk has smaller packs.
        assert!((size / 16..=size).contains(&store["pack_bytes"].as_u64().unwrap()), "{store}");
        packs.push(store["packs"].as_u64().unwrap());
    }
    assert!(packs[0] >= 8 && packs[1] <= packs[0] + 1, "{packs:?}");
}

/// The command of a replica whose packs of 1 MiB go to the directory that is returned.
fn with_bucket(cluster: &Cluster, id: usize) -> (Command, PathBuf) {
    let (mut command, bucket) = (cluster.command(id), cluster.dir.path().join("bucket"));
    fs::create_dir_all(&bucket).unwrap();
    command.args(["--pack-size=1", "--cold"]).arg(&bucket);
    (command, bucket)
}

/// Returns when all running replicas have a stable checkpoint of what was executed.
pub(super) fn pass_checkpoint(cluster: &Cluster, client: &ClientHandle) {
    let running = || (0..cluster.replicas.len()).filter(|id| cluster.replicas[*id].is_some());
    let all = || running().map(|id| cluster.wait_until(id, |_| true));
    let written = all().filter_map(|status| status["last_executed"].as_u64()).max();
    while all().any(|status| status["last_stable"].as_u64() <= written) {
        call(client, Operation::Null, How::Ordered).unwrap();
    }
}

#[test]
fn a_single_replica_reaches_its_stable_checkpoint_through_cold_blocks() {
    let mut cluster = filled(1, 100, PIECE_BYTES);
    let start = |cluster: &mut Cluster| {
        cluster.replicas[0] = Some(with_bucket(cluster, 0).0.spawn().unwrap());
        cluster.wait_until(0, |status| status["store"]["cold"]["packs"].as_u64() >= Some(3));
    };
    cluster.stop(0);
    start(&mut cluster);
    cluster.stop(0);
    let (store, earlier) = (cluster.data(0).join("store"), cluster.dir.path().join("earlier"));
    assert!(Command::new("cp").arg("-a").args([&store, &earlier]).status().unwrap().success());
    start(&mut cluster);
    let client = cluster.client("alice");
    let (offset, data) = (50 * PIECE_BYTES as u64, block(7, 8));
    call(&client, Operation::Write { ino: FILE, offset, data, append: false }, How::Ordered)
        .unwrap();
    pass_checkpoint(&cluster, &client);
    cluster.stop(0);
    // As if it had stopped before it stored that checkpoint.
    fs::remove_dir_all(&store).unwrap();
    fs::rename(earlier, store).unwrap();
    start(&mut cluster);
    let read = Operation::Read { ino: FILE, offset, length: 16, touch: Touch::Never };
    let expected = Bytes::from([block(7, 8), block(50, 8)].concat());
    assert_eq!(call(&client, read, How::Read), Ok(Response::Data(expected.into())));
}

#[test]
fn unknown_objects_are_shown_and_a_scrub_removes_them_on_request() {
    let mut cluster = filled(1, 40, PIECE_BYTES);
    let socket = cluster.data(0).join("status.sock");
    let run = |words: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_bftfs-node"));
        let output = command.args(words.split(' ')).arg("--socket").arg(&socket).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    assert!(run("scrub --remove-unknown").contains("runs with --cold"));
    let (mut command, bucket) = with_bucket(&cluster, 0);
    cluster.stop(0);
    cluster.replicas[0] = Some(command.spawn().unwrap());
    let status = cluster.wait_until(0, |status| status["store"]["cold"]["packs"] == 1);
    let name = status["store"]["cold"]["name"].as_str().unwrap();
    cluster.stop(0);
    assert!(cluster.look("inspect", 0).1.to_string().contains(name));
    let own = files_ending(&bucket, "pack");
    let strays = ["0000000098-1-0000000000000000.pack", "0000000099-1-0000000000000000.pack#1"]
        .map(|file| bucket.join(name).join(file));
    strays.iter().for_each(|stray| fs::write(stray, "x").unwrap());
    cluster.replicas[0] = Some(command.spawn().unwrap());
    cluster.wait_until(0, |status| status["store"]["cold"]["unknown"]["objects"] == 2);
    assert!(run("status").contains(name) && run("status").contains("2 objects"));
    assert!(run("scrub --remove-unknown").ends_with("2 unknown objects were removed\n"));
    assert!(own.iter().all(|it| it.exists()) && !strays.iter().any(|it| it.exists()));
}

/// Writes the settings of a server that refuses these objects, and has no others.
fn refusing_server(settings: &Path, objects: Vec<PathBuf>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("endpoint = 'http://{}'", listener.local_addr().unwrap());
    let keys = "\nbucket = 'b'\naccess_key = 'a'\nsecret_key = 's'\nencrypt = false";
    bftfs_dev::write_private(settings, &(endpoint + keys)).unwrap();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map(Result::unwrap) {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
            let is_asked = |it: &PathBuf| head.contains(it.file_name().unwrap().to_str().unwrap());
            let (status, code) = if objects.iter().any(is_asked) {
                (403, "InvalidObjectState")
            } else {
                (404, "NoSuchKey")
            };
            let _ = write!(stream, "HTTP/1.1 {status} No\r\n\r\n<Code>{code}</Code>");
        }
    });
}

#[test]
fn no_command_takes_a_refused_object_for_damage() {
    let mut cluster = filled(1, 40, PIECE_BYTES);
    let (mut command, bucket) = with_bucket(&cluster, 0);
    cluster.stop(0);
    cluster.replicas[0] = Some(command.spawn().unwrap());
    cluster.wait_until(0, |status| status["store"]["cold"]["packs"] == 1);
    cluster.stop(0);
    let settings = cluster.dir.path().join("cold.toml");
    refusing_server(&settings, files_ending(&bucket, "pack"));
    cluster.replicas[0] = Some(cluster.command(0).arg("--cold").arg(settings).spawn().unwrap());
    cluster.wait_until(0, |_| true);
    let node = || Command::new(env!("CARGO_BIN_EXE_bftfs-node"));
    let socket = cluster.data(0).join("status.sock");
    let scrub = || node().args(["scrub", "--remove-unknown", "--socket"]).arg(&socket).output();
    let output = scrub().unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    assert!(said.contains(" 0 blocks are damaged") && said.contains("31 blocks could not be"));
    assert!(!said.contains("removed"), "{said}");
    cluster.stop(0);
    assert_eq!(scrub().unwrap().status.code(), Some(2), "no replica answers");

    for verb in ["verify", "lost"] {
        let (code, said) = cluster.look(verb, 0);
        assert!(code == 2 && said.to_string().contains("may be intact"), "{verb}: {code} {said}");
    }
    for (options, code) in [(&[][..], 2), (&["--salvage"], 1)] {
        let (archive, said) = cluster.export(options, code);
        assert!(said.contains("InvalidObjectState") && !said.contains("damaged"), "{said}");
        assert!(!archive.exists());
    }
    let mut lost = node();
    lost.args(["lost", "--skip-refused", "--cluster"]).arg(cluster_path(cluster.dir.path()));
    let output = lost.arg("--data").arg(cluster.data(0)).output().unwrap();
    assert!(output.status.code() == Some(1) && output.stdout.starts_with(b"/f: "), "{output:?}");
    let (archive, said) = cluster.export(&["--salvage", "--skip-refused"], 3);
    assert!(archive.exists() && said.matches("is skipped").count() == 1, "{said}");
}
