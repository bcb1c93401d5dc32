//! Tests `lost` and `export --salvage`, and the cluster that begins with such an archive.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use bftfs_fs::history::HistoryChange;
use bftfs_fs::{Ino, Response, SetAttributes, Touch, XattrMode};
use serde_json::json;

use super::store::{files_ending, pass_checkpoint};
use super::tools::write_file;
use super::*;

/// Flips a bit where a file has the start of these bytes. Returns whether it has.
pub(super) fn flip(path: &Path, wanted: &[u8]) -> bool {
    let (mut bytes, wanted) = (fs::read(path).unwrap(), &wanted[..wanted.len().min(100)]);
    let Some(at) = bytes.windows(wanted.len()).position(|it| it == wanted) else { return false };
    bytes[at] ^= 1;
    fs::write(path, bytes).unwrap();
    true
}

pub(super) fn contents(name: &str) -> Bytes {
    name.bytes().cycle().take(2000).collect()
}

pub(super) fn ino(client: &ClientHandle, name: &str) -> Ino {
    let Ok(Response::Attributes(file)) = lookup(client, name) else { panic!("no {name}") };
    file.ino
}

pub(super) fn read(client: &ClientHandle, name: &str, how: How) -> Result<Bytes, Errno> {
    let (ino, touch) = (ino(client, name), Touch::Never);
    match call(client, Operation::Read { ino, offset: 0, length: 9000, touch }, how)? {
        Response::Data(data) => Ok(data.to_bytes()),
        other => panic!("{other:?}"),
    }
}

fn paths(report: &Value) -> Vec<&str> {
    let lost = report["lost"].as_array().unwrap_or_else(|| panic!("{report}"));
    lost.iter().map(|file| file["path"].as_str().unwrap()).collect()
}

impl Cluster {
    fn lose_contents(&self, name: &str) {
        let packs = files_ending(&self.data(0), "pack");
        assert!(packs.iter().any(|pack| flip(pack, &contents(name))), "{name}");
    }

    /// Exports replica 0. Returns the archive and standard error.
    #[track_caller]
    pub(super) fn export(&self, options: &[&str], status: i32) -> (PathBuf, String) {
        let (mut export, archive) =
            (Command::new(env!("CARGO_BIN_EXE_bftfs-node")), self.dir.path().join("archive"));
        export.args(["export", "--cluster"]).arg(cluster_path(self.dir.path())).args(options);
        let output =
            export.arg("--data").arg(self.data(0)).arg("--out").arg(&archive).output().unwrap();
        assert_eq!(output.status.code(), Some(status), "{output:?}");
        (archive, String::from_utf8(output.stderr).unwrap())
    }
}

#[test]
fn acknowledged_changes_of_lost_blocks_cost_only_what_depends_on_their_bytes() {
    const LOST: [&str; 4] = ["/copy", "/cut", "/patched", "/source"];
    let mut old = Cluster::start(4);
    let client = old.client("alice");
    let names = ["cut", "patched", "source", "rewritten", "copy", "intact"];
    names.iter().for_each(|name| write_file(&client, name, &contents(name)));
    pass_checkpoint(&old, &client);
    let [cut, patched, source, rewritten, target, _] = names.map(|name| ino(&client, name));
    let write =
        |ino, offset| Operation::Write { ino, offset, data: vec![0; 1000].into(), append: false };
    let (set, touch) = (SetAttributes { size: Some(10), ..SetAttributes::default() }, Touch::Never);
    for change in [
        Operation::Setattr { ino: cut, set, open: false },
        Operation::Copy { ino: source, offset: 0, target, target_offset: 5, length: 1, touch },
        write(patched, 1500),
        write(rewritten, 0),
        write(rewritten, 1000),
    ] {
        call(&client, change, How::Ordered).unwrap();
    }
    write_file(&client, "later", &contents("later"));
    let executed = |status: &Value| status["last_executed"].as_u64();
    let last = (0..4).filter_map(|id| executed(&old.status(id)?)).max();
    old.wait_until(0, |status| executed(status) >= last);
    old.stop(0);
    assert_eq!(old.look("lost", 0).0, 0);
    names[..4].iter().for_each(|name| old.lose_contents(name));
    assert!(old.export(&[], 1).1.contains("--salvage"));
    let (code, report) = old.look("lost", 0);
    assert_eq!((code, paths(&report)), (1, LOST.into()));
    assert_eq!([1, 2].map(|at| &report["lost"][at]["size"]), [10, 2500]);

    let mut new = Cluster::start_from(4, Some(&old.export(&["--salvage"], 3).0));
    assert!(fs::read_to_string(new.log(0)).unwrap().contains("INCOMPLETE"));
    let client = new.client("alice");
    for how in [How::Read, How::Ordered] {
        assert_eq!(LOST.map(|it| read(&client, &it[1..], how).err()), [Some(Errno::EIO); 4]);
        assert_eq!(read(&client, "rewritten", how).unwrap(), [0; 2000][..]);
        for name in ["intact", "later"] {
            assert_eq!(read(&client, name, how), Ok(contents(name)));
        }
    }

    // The marks outlast a backup and an export, and are no damage.
    new.back_up(0, "1min").unwrap();
    let [trusted, out] = [cluster_path(new.dir.path()), new.dir.path().join("out")];
    let trust = format!("--signed-by={}", trusted.display());
    new.keep("verify", &[&trust]).unwrap();
    let (_, said) = new.keep("extract", &[&trust, "/", "--to", out.to_str().unwrap()]).unwrap_err();
    assert_eq!(said.matches("lost before this backup").count(), 4, "{said}");
    assert_eq!(fs::read_dir(out).unwrap().count(), 3);
    new.stop(0);
    assert_eq!(new.look("verify", 0).0, 0);
    let (archive, said) = new.export(&[], 0);
    assert!(said.contains("INCOMPLETE"), "{said}");
    assert_eq!(paths(&Cluster::format(1, Some(&archive), LEVEL).look("lost", 0).1), LOST);
}

#[test]
fn what_a_single_replica_has_refused_stays_refused() {
    let mut cluster = Cluster::start(1);
    let client = cluster.client("alice");
    write_file(&client, "file", &contents("file"));
    pass_checkpoint(&cluster, &client);
    cluster.stop(0);
    cluster.lose_contents("file");
    cluster.start_all();
    let client = cluster.client("alice");
    let append =
        Operation::Write { ino: ino(&client, "file"), offset: 0, data: "x".into(), append: true };
    assert_eq!(call(&client, append, How::Ordered), Err(Errno::EIO));
    cluster.stop(0);
    let (_, report) = cluster.look("lost", 0);
    assert_eq!(report["lost"][0]["size"], 2000, "{report}");
    assert_eq!(report["left_out"], json!(["/file"]));
}

#[test]
fn what_a_single_replica_has_acknowledged_is_named_and_can_be_kept() {
    let mut cluster = Cluster::start(1);
    let client = cluster.client("alice");
    ["source", "copy"].iter().for_each(|name| write_file(&client, name, &contents(name)));
    pass_checkpoint(&cluster, &client);
    let ([ino, target], touch) = (["source", "copy"].map(|name| ino(&client, name)), Touch::Never);
    let set = SetAttributes { size: Some(0), ..SetAttributes::default() };
    for change in [
        Operation::Copy { ino, offset: 0, target, target_offset: 100, length: 5, touch },
        // The inode is then the same with and without the copy.
        Operation::Write { ino: target, offset: 0, data: "x".into(), append: true },
        Operation::Setattr { ino, set, open: false },
    ] {
        call(&client, change, How::Ordered).unwrap();
    }
    write_file(&client, "later", &contents("later"));
    cluster.stop(0);
    cluster.lose_contents("source");
    let (code, report) = cluster.look("lost", 0);
    assert_eq!((code, paths(&report)), (1, vec![]));
    assert_eq!(report["left_out"], json!(["/copy"]));
    fs::remove_file(cluster.export(&["--salvage"], 3).0).unwrap();
    let (archive, _) = cluster.export(&["--salvage", "--whole-journal"], 3);
    let (_, report) = Cluster::format(1, Some(&archive), LEVEL).look("lost", 0);
    assert_eq!((paths(&report), &report["lost"][0]["size"]), (vec!["/copy"], &2001.into()));
}

fn set_attribute(client: &ClientHandle, ino: Ino, name: &'static str, value: Bytes) {
    let set = Operation::Setxattr { ino, name: name.into(), value, mode: XattrMode::Set };
    call(client, set, How::Ordered).unwrap();
}

#[test]
fn a_lost_attribute_costs_only_itself() {
    let mut old = Cluster::start(4);
    let client = old.client("alice");
    ["file", "former"].iter().for_each(|name| write_file(&client, name, &contents(name)));
    mkdir(&client, "dir").unwrap();
    let [file, former, dir] = ["file", "former", "dir"].map(|name| ino(&client, name));
    let lost = [(ROOT, "user.r"), (dir, "security.d"), (file, "user.f"), (former, "user.p")];
    for (ino, name) in lost.into_iter().chain([(file, "user.intact")]) {
        set_attribute(&client, ino, name, contents(name));
    }
    let take = HistoryChange::Take { name: "s".into(), keep_secs: 3600 };
    call(&old.client("admin"), Operation::ChangeHistory(take), How::Ordered).unwrap();
    set_attribute(&client, former, "user.p", "new".into());
    pass_checkpoint(&old, &client);
    let get = |client: &ClientHandle, ino, name: &'static str| {
        call(client, Operation::Getxattr { ino, name: name.into() }, How::Ordered)
    };
    // The journal needs it.
    get(&client, file, "user.f").unwrap();
    write_file(&client, "later", &contents("later"));
    let executed = |status: &Value| status["last_executed"].as_u64();
    let last = (0..4).filter_map(|id| executed(&old.status(id)?)).max();
    old.wait_until(0, |status| executed(status) >= last);
    old.stop(0);
    lost.iter().for_each(|(_, name)| old.lose_contents(name));
    old.lose_contents("file");
    let (code, report) = old.look("lost", 0);
    assert_eq!((code, paths(&report)), (1, vec!["/", "/dir", "/file", "/former"]));
    for (at, (_, name)) in lost.iter().enumerate() {
        let (entry, bytes) = (&report["lost"][at], if at == 2 { 2000 } else { 0 });
        let found = ["lost_attributes", "lost_bytes", "live", "snapshots"].map(|it| &entry[it]);
        assert_eq!(json!(found), json!([[name], bytes, at < 3, ["s"]]));
    }

    let new = Cluster::start_from(4, Some(&old.export(&["--salvage"], 3).0));
    let client = new.client("alice");
    for (ino, name) in &lost[..3] {
        assert_eq!(get(&client, *ino, name), Err(Errno::EIO));
    }
    assert_eq!(
        get(&client, file, "user.intact"),
        Ok(Response::Data(contents("user.intact").into()))
    );
    for name in ["former", "later"] {
        assert_eq!(read(&client, name, How::Read), Ok(contents(name)));
    }
}

#[test]
fn extract_leaves_out_only_an_attribute_that_is_marked_as_lost() {
    let mut old = Cluster::start(1);
    let client = old.client("alice");
    write_file(&client, "file", b"text");
    mkdir(&client, "dir").unwrap();
    let modes = ["file", "dir"].map(|name| {
        set_attribute(&client, ino(&client, name), "user.lost", contents("lost"));
        set_attribute(&client, ino(&client, name), "user.intact", "intact".into());
        let Ok(Response::Attributes(file)) = lookup(&client, name) else { panic!() };
        (u32::from(file.mode) & 0o777, true)
    });
    pass_checkpoint(&old, &client);
    old.stop(0);
    old.lose_contents("lost");
    let new = Cluster::start_from(1, Some(&old.export(&["--salvage"], 3).0));
    new.back_up(0, "1min").unwrap();
    let trust = format!("--signed-by={}", cluster_path(new.dir.path()).display());
    let out = new.dir.path().join("out");
    let (_, said) = new.keep("extract", &[&trust, "/", "--to", out.to_str().unwrap()]).unwrap_err();
    let found = ["file", "dir"].map(|name| {
        let intact = rustix::fs::getxattr(out.join(name), "user.intact", &mut [0_u8; 0]);
        (fs::metadata(out.join(name)).unwrap().mode() & 0o777, intact.is_ok())
    });
    assert_eq!(found, modes, "{said}");
    assert_eq!(said.matches("the attribute user.lost: data was lost").count(), 2, "{said}");
}

/// Also if it is gone at the end of the journal, and another attribute has the same bytes.
#[test]
fn salvage_makes_up_no_acl() {
    const ACL: &str = "system.posix_acl_access";
    for is_removed in [false, true] {
        let mut cluster = Cluster::start(1);
        let client = cluster.client("alice");
        let users = (0..100).map(|uid| [2, 0, 7, 0, uid, 1, 0, 0]);
        let [owner, others @ ..] = [1, 4, 16, 32].map(|tag| [tag, 0, 7, 0, 255, 255, 255, 255]);
        let entries = [owner].into_iter().chain(users).chain(others);
        let acl = Bytes::from_iter([2, 0, 0, 0].into_iter().chain(entries.flatten()));
        mkdir(&client, "dir").unwrap();
        let dir = ino(&client, "dir");
        for name in [ACL, "user.saved-acl"] {
            set_attribute(&client, dir, name, acl.clone());
        }
        pass_checkpoint(&cluster, &client);
        if is_removed {
            let credentials = Credentials { uid: 256, gid: 256, groups: Vec::new() };
            let operation = Operation::Mkdir { parent: dir, name: "allowed".into(), mode: 0o755 };
            let made =
                client.call(Call { credentials, operation }.encode(), How::Ordered, PATIENCE);
            decode_outcome(&made.unwrap()).unwrap().unwrap();
            call(&client, Operation::Removexattr { ino: dir, name: ACL.into() }, How::Ordered)
                .unwrap();
        }
        cluster.stop(0);
        assert!(files_ending(&cluster.data(0), "pack").iter().any(|pack| flip(pack, &acl)));
        let (archive, said) = cluster.export(&["--salvage", "--whole-journal"], 1);
        assert!(said.contains("ACLs") && !archive.exists(), "{said}");
    }
}
