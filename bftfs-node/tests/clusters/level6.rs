//! What clusters have from 0.6.0 on: tombstones, seals, and delegations of new files.

use bftfs_certs::{Subject, cluster_path, leaf_paths};
use bftfs_client::{ClientHandle, Files};
use bftfs_fs::history::{ERASED_AT, RETENTION_XATTR};
use bftfs_fs::{Operation, ROOT, Response, Touch, decode_outcome};
use bftfs_proto::client::How;

use crate::listing::{Ask, find};
use crate::{PATIENCE, Recorded, Running, call, reader};

fn erased(release: &str) -> Recorded {
    Recorded::unpack_with(release, &["--strip-components=1", "erased"])
}

fn text(ask: Ask<'_>, read: Operation) -> String {
    let Response::Data(data) = ask(read) else { panic!("no data") };
    String::from_utf8(data.to_bytes().into()).unwrap()
}

/// Whether the files with this prefix are erased in the snapshot, and sealed.
fn marks(ask: Ask<'_>, prefix: &str) -> [bool; 2] {
    let found = ask(Operation::Snapshots { ino: ROOT, name: Some("before".into()) });
    let Response::Snapshots(found) = found else { panic!("{found:?}") };
    let past = |read: Operation| ask(read.at(found[0].0).unwrap());
    let retention = |ino| Operation::Getxattr { ino, name: RETENTION_XATTR.into() };
    let erased = text(&past, retention(find(&past, &format!("cases/{prefix}-erased"))));
    let sealed = text(ask, retention(find(ask, &format!("cases/{prefix}-sealed"))));
    [erased.starts_with(ERASED_AT), sealed.contains("frozen") && !sealed.contains("grace=")]
}

#[test]
fn the_erasures_seals_and_open_files_of_0_6_0_go_on_in_place() {
    let cluster = erased("0.6.0");
    cluster.move_to_free_ports();
    let _alone = Running(cluster.node("run", 0, "data/0").spawn().unwrap());
    let (ca, admin) = (cluster.path("ca"), Subject::Client("admin".into()));
    let (file, (certificate, key)) = (cluster_path(&ca), leaf_paths(&ca, &admin));
    let client = ClientHandle::spawn(&file, &certificate, &key).unwrap();
    assert!(client.ready(PATIENCE).is_ready());
    let ask = |operation| {
        let result = client.call(call(operation), How::Read, PATIENCE).unwrap();
        decode_outcome(&result).unwrap().unwrap()
    };
    let files = Files::connect(&file, &certificate, &key).unwrap();
    for prefix in ["stored", "recent"] {
        assert_eq!(marks(&ask, prefix), [true; 2], "{prefix}");
        assert_eq!(files.read(format!("/{prefix}-open")).unwrap(), b"synced");
    }
}

#[test]
fn the_erasures_seals_and_open_files_of_0_6_0_are_restored() {
    let cluster = erased("0.6.0");
    let paths = cluster.paths(0, "new");
    cluster.restore_backup("backup", &paths, &cluster.found_again());
    let ask = reader(&paths);
    assert_eq!(marks(&ask, "stored"), [true; 2]);
    let ino = find(&ask, "stored-open");
    let read = Operation::Read { ino, offset: 0, length: 99, touch: Touch::Never };
    assert_eq!(text(&ask, read), "synced");
}
