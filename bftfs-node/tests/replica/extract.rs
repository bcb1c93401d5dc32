//! Tests `backup extract`, and backups of a file system with snapshots.

#[path = "extract/lost.rs"]
mod lost;
#[path = "extract/made.rs"]
mod made;
#[path = "extract/salvage.rs"]
mod salvage;

use std::fs;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};

use bftfs_fs::history::HistoryChange;
use bftfs_fs::{FileType, Response, SetTime, Time};
use bftfs_proto::codec;
use bftfs_proto::members::{Change, Former};
use bftfs_proto::types::Seq;
use rustix::fs::{XattrFlags, getxattr, setxattr};
use rustix::process::geteuid;
use serde_json::json;

use self::made::{Made, signer};
use super::*;

const BLOCK: u64 = 32 << 10;
const ACCESS_ACL: &str = "system.posix_acl_access";
/// Everybody may read, and user 7 is named.
const ACL: &[u8] = b"\x02\0\0\0\x01\0\x04\0\xff\xff\xff\xff\x02\0\x04\0\x07\0\0\0\
    \x04\0\x04\0\xff\xff\xff\xff\x10\0\x04\0\xff\xff\xff\xff\x20\0\x04\0\xff\xff\xff\xff";

fn noise(len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    fastrand::Rng::with_seed(len as u64).fill(&mut bytes);
    bytes
}

fn xattr(path: &Path, name: &str) -> Option<Vec<u8>> {
    let mut value = [0; 100];
    getxattr(path, name, &mut value).ok().map(|len| value[..len].to_vec())
}

/// The start of a command whose system calls fail in this way.
fn failing(how: &str) -> String {
    format!("strace -o /dev/null --inject={how} $EXTRACT")
}

/// `/top` has a file of each kind.
fn varied() -> Made {
    let mut made = Made::new();
    let top = made.mkdir(ROOT, "top");
    let closed = made.mkdir(top, "closed");
    let program = made.create(closed, "program", b"text");
    made.link(program, top, "same");
    made.link(program, ROOT, "outside");
    let symlink = made.symlink(top, "symlink", "../nowhere");
    for ino in [top, program, symlink] {
        made.set(ino, |set| (set.uid, set.gid) = (Some(1000), Some(2000)));
    }
    made.setxattr(program, "security.capability", &[&[1, 0, 0, 2, 1][..], &[0; 15]].concat());
    let listed = made.create(top, "listed", b"");
    made.setxattr(listed, "user.note", b"kept");
    made.setxattr(listed, ACCESS_ACL, ACL);
    made.mknod(top, "fifo", FileType::Fifo);
    made.mknod(top, "device", FileType::BlockDevice);
    made.mknod(top, "socket", FileType::Socket);
    for (ino, mode) in [(top, 0o1555), (closed, 0o500), (program, 0o6751)] {
        made.set(ino, |set| set.mode = Some(mode));
    }
    let [atime, mtime] = [5, 6].map(|sec| Some(SetTime::At(Time { sec, nsec: 7 })));
    for ino in [top, program, symlink] {
        made.set(ino, |set| (set.atime, set.mtime) = (atime, mtime));
    }
    made.back_up();
    made
}

/// Extracts that tree with this command, and compares it.
fn extract_varied(made: &Made, command: &str) {
    let [out, said] = made.shell(&format!("{command} /top --to out --json"), 0);
    let report: Value = serde_json::from_str(&out).unwrap();
    let counts = ["files", "directories", "bytes", "left_out", "failed"].map(|it| &report[it]);
    assert_eq!(counts, [5, 2, 4, 4, 0], "{said}");
    let left_out = [
        "/top/closed/program: left out the attribute security.capability",
        "/top/closed/program: left out the set-ID bits",
        "/top/device: left out the device",
        "/top/socket: left out the socket",
    ];
    assert!(said.lines().eq(left_out), "{said}");
    let times = made.run("stat -c '%.9X %.9Y' out/top{,/same,/symlink}");
    assert_eq!(times, "5.000000007 6.000000007\n".repeat(3));
    let found = made.run("find out -mindepth 1 -printf '%P %y %m %n%l\n' | LC_ALL=C sort");
    let expected = [
        "top d 1555 3",
        "top/closed d 500 2",
        "top/closed/program f 751 2",
        "top/fifo p 644 1",
        "top/listed f 444 1",
        "top/same f 751 2",
        "top/symlink l 777 1../nowhere",
    ];
    assert!(found.lines().eq(expected), "{found}");
    let [listed, same] = ["out/top/listed", "out/top/same"].map(|name| made.path(name));
    assert_eq!(xattr(&listed, "user.note").unwrap(), b"kept");
    assert_eq!(xattr(&listed, ACCESS_ACL).unwrap(), ACL);
    assert_eq!(["security.capability", ACCESS_ACL].map(|name| xattr(&same, name)), [None, None]);
    assert_eq!(made.run("chmod -R u+w out; cat out/top/same"), "text");
}

#[test]
fn a_tree_gets_its_attributes_but_no_rights() {
    let made = varied();
    let mut inherited = ACL.to_vec();
    inherited[6] = 7;
    made.run("mkdir out");
    setxattr(made.path("out"), "system.posix_acl_default", &inherited, XattrFlags::CREATE).unwrap();
    extract_varied(&made, "$EXTRACT");
    let own = made.run("echo $(id -u):$(id -g)");
    let owner = if geteuid().is_root() { "1000:2000\n" } else { &own };
    assert_eq!(made.run("stat -c %u:%g out/top{,/same,/symlink}"), owner.repeat(3));
}

#[test]
fn an_ordinary_user_extracts_what_nobody_may_write() {
    let made = varied();
    // Root may keep the program where nobody else can reach it.
    let nobody = "chmod -R a+rwX .; exec 3<${EXTRACT%% *}
        setpriv --reuid 65534 --regid 65534 --clear-groups /dev/fd/3 ${EXTRACT#* }";
    extract_varied(&made, if geteuid().is_root() { nobody } else { "$EXTRACT" });
}

#[test]
fn a_file_system_with_fewer_features_gets_what_it_can() {
    let made = varied();
    extract_varied(&made, &failing("renameat2:error=EINVAL"));
    let command = failing("linkat,fsetxattr:error=EOPNOTSUPP");
    let [_, said] =
        made.shell(&format!("{command} top --to poor; chmod u+w poor/top{{,/closed}}"), 0);
    assert!(said.contains("out the hard link") && said.contains("attribute user.note"), "{said}");
    let found = made.run("cd poor/top; stat -c %a listed; cat same closed/program");
    assert_eq!(found, "400\ntexttext");
}

#[test]
fn holes_stay_holes() {
    let (mut made, data) = (Made::new(), noise(1_200_000));
    let ino = made.create(ROOT, "sparse", b"");
    made.write(ino, 1 << 33, &data[..600_000]);
    made.write(ino, (1 << 33) + 600_000, &data[600_000..]);
    made.write(ino, 1 << 34, b"last");
    made.set(ino, |set| set.size = Some(1 << 35));
    made.back_up();
    made.run("$EXTRACT sparse --to new/out");
    let file = File::open(made.path("new/out/sparse")).unwrap();
    for (offset, expected) in [(1 << 33, &data[..]), ((1 << 34) - 1, b"\0last\0")] {
        let mut found = vec![1; expected.len()];
        file.read_exact_at(&mut found, offset).unwrap();
        assert!(found == expected, "at {offset}");
    }
    let found = file.metadata().unwrap();
    assert!(found.len() == 1 << 35 && found.blocks() < 20_000, "{found:?}");
}

/// One operation does not get past all the names and blocks that exist only at other times.
#[test]
fn a_snapshot_is_read_past_what_it_does_not_have() {
    let mut made = Made::new();
    let ino = made.create(ROOT, "0", b"");
    (1..4200).for_each(|name| made.link(ino, ROOT, &name.to_string()));
    made.snapshot("earlier");
    (0..4200).for_each(|name| made.unlink(ROOT, &name.to_string()));
    let ino = made.create(ROOT, "file", b"");
    made.write(ino, 9000 * BLOCK, b"old");
    made.snapshot("wanted");
    (0..=9000).for_each(|block| made.write(ino, block * BLOCK, b"new"));
    made.back_up();
    let said = made.run("$EXTRACT / --snapshot wanted --to out");
    assert!(said.contains("snapshot wanted of") && said.contains("written: 3 B;"), "{said}");
    assert_eq!(made.run("ls -A out; tail -c 3 out/file"), "file\nold");
}

#[test]
fn a_list_shows_snapshots_and_any_name_as_text() {
    const SHOWN: &str = "/d/\\x1b[2J\\x0a\\xff\\x5c\"e\u{301}\\xe2\\x80\\xae";
    let mut made = Made::new();
    let dir = made.mkdir(ROOT, "d");
    made.snapshot("empty");
    let odd = made.create(dir, b"\x1b[2J\n\xff\\\"e\xcc\x81\xe2\x80\xae", b"odd");
    made.set(odd, |set| set.mtime = Some(SetTime::At(Time { sec: i64::MAX, nsec: 0 })));
    made.symlink(ROOT, "link", "a\rb");
    made.back_up();
    let expected = [
        "backup 20270115T080000Z-128",
        "snapshot  2027-01-15T08:00:00Z empty",
        "directory 2027-01-15T08:00:00Z 0755     0:0                1 /d",
        "symlink   2027-01-15T08:00:00Z 0777     0:0                3 /link -> a\\x0db",
    ];
    assert_eq!(made.run("$EXTRACT --list").lines().collect::<Vec<_>>(), expected);
    let list = |more: &str| -> Value {
        serde_json::from_str(&made.run(&format!("$EXTRACT --list --json {more}"))).unwrap()
    };
    let all = list("--recursive");
    assert_eq!(all["snapshots"], json!([{ "name": "empty", "time": "2027-01-15T08:00:00Z" }]));
    assert_eq!([0, 1, 2].map(|at| &all["entries"][at]["path"]), ["/d", SHOWN, "/link"]);
    assert_eq!(all["entries"][1]["mtime"], format!("@{}", i64::MAX));
    assert_eq!(list("./d/")["entries"], json!([all["entries"][1]]));
    assert_eq!(list("link")["entries"], json!([all["entries"][2]]));
    assert_eq!(list("d --snapshot empty")["entries"], json!([]));
    assert_eq!(made.run(&format!("$EXTRACT $'{SHOWN}' --to out >&2; cat out/*")), "odd");
}

#[test]
fn a_wrong_request_or_signature_writes_nothing() {
    let mut made = varied();
    for (arguments, reason) in [
        ("top/none", "cannot find /top/none in backup"),
        ("top/same/below", "not a directory"),
        ("top/symlink/below", "/top/symlink is a symbolic link"),
        ("top/..", "without `..`"),
        (".snapshots/daily", "with --snapshot"),
        ("top --snapshot daily", "there is no snapshot \"daily\""),
        ("top --backup other", "there is no backup \"other\""),
    ] {
        made.assert_fails(&format!("$EXTRACT {arguments} --to out"), &[reason]);
    }
    made.assert_fails("$EXTRACT top --to trusted", &["cannot extract to trusted: Not a directory"]);
    for arguments in ["top", "--to out", "top --to out --list", "top --to out --recursive"] {
        made.shell(&format!("$EXTRACT {arguments}"), 2);
    }
    let mut later = made.file.clone();
    made.file.replicas[0].key = signer(1).public();
    made.assert_fails("$EXTRACT top --to out", &["is not signed by a quorum"]);
    made.assert_fails("$EXTRACT --list", &["is not signed by a quorum"]);

    let former = Former { key: Some(signer(0).public()), until: Seq(1000) };
    let (key, address) = (Some(signer(1).public()), later.replicas[0].address);
    let mut members = later.members.clone();
    members.change(&Change { replica: ReplicaId(0), key, address, former });
    later.follow(&members);
    made.file = later;
    made.assert_fails("$EXTRACT top --to out", &["add --accept-former-keys"]);
    assert!(!made.path("out").exists());
    extract_varied(&made, "$EXTRACT --accept-former-keys");
}

#[test]
fn nothing_in_the_target_is_replaced_or_followed() {
    let made = varied();
    made.run("mkdir out elsewhere; cd out; echo mine >same; mkdir closed");
    made.run("ln -s ../elsewhere out/top; ln -s ../elsewhere/new out/listed");
    let look = || made.run("find out elsewhere -mindepth 1 -printf '%p %i %s %C@\n' | sort");
    let (before, paths) = (look(), ["top", "top/same", "top/listed", "top/closed"]);
    for path in paths.iter().chain(&["/"]) {
        made.assert_fails(&format!("$EXTRACT {path} --to out"), &["nothing is overwritten"]);
    }
    assert_eq!(look(), before);
    // As if the names had come after the command looked for them.
    for more in ["", "--inject=renameat2:error=EINVAL"] {
        let blind = failing(&format!("newfstatat:error=ENOENT -P $PWD/out {more}"));
        for path in paths {
            made.assert_fails(&format!("{blind} {path} --to out"), &["NOT EXTRACTED: File exists"]);
        }
    }
    made.run("chmod -R u+w out/bftfs-unfinished-*; rm -r out/bftfs-unfinished-*");
    assert_eq!(look(), before);
}

#[test]
fn forged_names_and_cycles_lead_nowhere() {
    let mut made = Made::new();
    let dir = made.mkdir(ROOT, "d");
    let inner = made.mkdir(dir, "cycle");
    made.symlink(dir, "up", "../../..");
    made.create(dir, "first-name", b"");
    made.create(ROOT, "other-name", b"");
    made.snapshot("s");
    made.execute(Operation::Rmdir { parent: dir, name: "cycle".into(), keep: false });
    made.forge(b"first-name", b"up/escaped");
    made.forge(b"other-name", b"../escaped");
    let [from, to] = [inner, dir].map(|ino| codec::encode(&(ino, FileType::Directory, "cycle")));
    made.forge(&from, &to);
    made.back_up();
    let reasons = ["the name \"up/escaped\"", "the name \"../escaped\"", "has two names"];
    made.assert_fails("$EXTRACT / --snapshot s --to a/out", &reasons);
    made.assert_fails("$EXTRACT --snapshot s --list --recursive", &reasons);
    assert_eq!(made.run("find a"), "a\na/out\na/out/d\na/out/d/up\n");
}

#[test]
fn a_tree_may_be_deeper_than_any_path() {
    let mut made = Made::new();
    let bottom = (0..3000).fold(ROOT, |parent, _| made.mkdir(parent, "deep"));
    let ino = made.create(bottom, "file", b"");
    made.link(ino, ROOT, "same");
    made.back_up();
    made.run("ulimit -n 32; $EXTRACT / --to out");
    assert_eq!(made.run("find out -name file -printf '%d %n'; rm -r out"), "3001 2");
}

#[test]
fn damage_and_failures_leave_no_partial_file() {
    let (mut made, data) = (Made::new(), noise(1000));
    let dir = made.mkdir(ROOT, "d");
    let [_, ino, _] = ["a", "b", "c is the last"].map(|name| made.create(dir, name, b"text"));
    made.write(ino, 9 * BLOCK, &data);
    let pack = made.back_up();
    let full = format!("{} d --to full", failing("pwrite64:error=ENOSPC:when=3"));
    made.assert_fails(&full, &["/d/b: NOT EXTRACTED: No space left", "full is full"]);
    assert_eq!(made.run("find full"), "full\nfull/d\nfull/d/a\n");
    made.shell(&format!("{} d/b --to killed; true", failing("pwrite64:signal=KILL:when=2")), 137);
    assert_eq!(made.run("ls -A killed | cut -d- -f-2"), "bftfs-unfinished\n");
    let retained = format!("{} d --to retained", failing("unlinkat:error=EPERM"));
    made.assert_fails(&retained, &["extract elsewhere, and copy"]);
    assert_eq!(made.run("find retained -mindepth 2"), "");

    let damage = |near: &[u8]| {
        let mut bytes = fs::read(&pack).unwrap();
        let at = bytes.windows(near.len()).position(|bytes| bytes == near).unwrap();
        bytes[at] ^= 1;
        fs::write(&pack, bytes).unwrap();
    };
    damage(&data);
    // These do not read the block.
    made.run("$EXTRACT d/a --to one; $EXTRACT --list --recursive");
    made.assert_fails("$EXTRACT d --to out", &["/d/b: NOT EXTRACTED", "damaged or was altered"]);
    assert_eq!(made.run("ls -A out; ls -A out/d; cat out/d/*"), "d\na\nc is the last\ntexttext");
    damage(b"is the last");
    made.assert_fails("$EXTRACT --list", &["is refused", "damaged or was altered"]);
}

/// The blocks of a removed file move to the keys of a snapshot, and then to the one before.
#[test]
fn contents_that_only_a_snapshot_has_are_not_copied_again_nor_pruned() {
    let (mut cluster, data) = (Cluster::start(1), noise(500_000));
    let admin = cluster.client("admin");
    let order = |operation| call(&admin, operation, How::Ordered).unwrap();
    let change = |change| order(Operation::ChangeHistory(change));
    tools::write_file(&admin, "file", &data);
    cluster.back_up(0, "1min").unwrap();
    for name in ["first", "second"] {
        change(HistoryChange::Take { name: name.into(), keep_secs: 3600 });
    }
    let Response::History(history) = order(Operation::ListHistory) else { panic!("no history") };
    let remove = |at: usize| {
        let numbers = vec![history.snapshots[at].number];
        Operation::ChangeHistory(HistoryChange::Remove { numbers })
    };
    let file = cluster_path(cluster.dir.path());
    let trusted = ["--signed-by", file.to_str().unwrap()];
    let unlink = Operation::Unlink { parent: ROOT, name: "file".into(), keep: false };
    for (step, keeper) in [(unlink, Some("second")), (remove(1), Some("first")), (remove(0), None)]
    {
        order(step);
        let taken = cluster.back_up(0, "1min").unwrap();
        assert!(taken["written_bytes"].as_u64().unwrap() < BLOCK, "{taken}");
        let pruned = cluster.keep("prune", &["--keep", "1", "--compact", "--json"]).unwrap();
        let freed = serde_json::from_str::<Value>(&pruned).unwrap()["freed_bytes"].as_u64();
        assert_eq!(freed >= Some(500_000), keeper.is_none(), "{pruned}");
        cluster.keep("verify", &trusted).unwrap();
        if let Some(keeper) = keeper {
            let out = cluster.dir.path().join(keeper);
            let what = ["file", "--snapshot", keeper, "--to", out.to_str().unwrap()];
            cluster.keep("extract", &[&trusted[..], &what].concat()).unwrap();
            assert!(fs::read(out.join("file")).unwrap() == data, "in {keeper}");
        }
    }
    cluster.kill(0);
    let mut verify = Command::new(env!("CARGO_BIN_EXE_bftfs-node"));
    verify.args(["verify", "--id", "0", "--cluster"]).arg(file).arg("--data").arg(cluster.data(0));
    assert!(verify.status().unwrap().success(), "the replica's store is intact");
}
