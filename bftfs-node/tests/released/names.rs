//! Code that was written for the releases.
#![expect(deprecated, reason = "these are the names of 0905bbe")]

use bftfs_certs::Plan;
use bftfs_fs::behind::BehindSettings;
use bftfs_fs::{
    Call, Damage, Entry, FileSystem, Ino, Malformed, Operation, ROOT, Reply, Touch, check,
    decode_outcome, encode_outcome, nudged_file, registry,
};
use bftfs_proto::auth::{Verified, verify};
use bftfs_proto::config::{ACCEPTED_PER_SEQ_MAX, VIEW_CHANGE_ACCEPTED_MAX, VIEW_MAX, WINDOW_SLOTS};
use bftfs_proto::engine::Record;
use bftfs_proto::message::Message;
use bftfs_proto::replica::{Recovery, Replica};
use bftfs_proto::service::Service as _;
use bftfs_proto::types::ClientId;
use bftfs_state::Tree;

const _: fn(Verified<Message>) -> Message = Verified::into_inner;
const _: [fn(&Replica<FileSystem>) -> bool; 2] = [Replica::is_listening, Replica::takes_damage];
const _: Record = Record::Recovery(Recovery::Begun);
const _: () = assert!(VIEW_CHANGE_ACCEPTED_MAX == ACCEPTED_PER_SEQ_MAX * WINDOW_SLOTS);
const _: () = assert!(VIEW_MAX.0 == 1 << 62 && size_of_val(&verify) == 0);

// Programs of da18de4 build these, so they must not grow. scripts/semver lets the structs of
// bftfs-fs grow; the others that programs build are encoded, and `released` has their bytes.
const _: BehindSettings =
    BehindSettings { delegates: true, commit_nanos: 0, patience_nanos: 0, bytes_max: 0 };
const _: FileSystem = FileSystem {
    capacity_bytes: 0,
    capacity_inodes: 0,
    memory_bytes: 0,
    root_uid: 0,
    root_gid: 0,
    root_mode: 0,
    administrators: Vec::new(),
    founders: 1,
    level_of: Operation::level,
};

#[test]
fn the_names_of_0905bbe_keep_their_meaning() {
    let service = FileSystem { administrators: vec![ClientId(1)], ..FileSystem::new(9, 9) };
    assert!(service == service.clone() && service != FileSystem::new(9, 9));
    let mut tree = Tree::new();
    service.genesis(&mut tree);
    let damage: Vec<Damage> = check(&tree);
    let superblock: Option<bftfs_state::Entry<'_>> = tree.entry(&[1]);
    let admin: Option<registry::Client> = registry::client(&tree, ClientId(1));
    assert!(damage.is_empty() && superblock.is_some());
    assert!(admin.is_some_and(|admin: bftfs_fs::Client| admin.rule.is_some()));

    let listed = Ok(Reply::Entries { entries: Vec::<Entry>::new(), end: true });
    assert_eq!(decode_outcome(&encode_outcome(&listed)), Ok(listed));
    assert_eq!(Call::decode(&"".into()), Err::<_, Malformed>(Malformed));
    for touch in [Touch::Never, Touch::Relative, Touch::Always] {
        let read = Operation::Readlink { ino: ROOT, touch };
        assert_eq!((read.touch(), read.is_read_only()), (touch, touch == Touch::Never));
    }
    assert_eq!(nudged_file(&[7_u64, 3].map(u64::to_le_bytes).concat()), Some(Ino(7)));
    assert_eq!(Plan::development("ca".as_ref()).replicas, 4);
}
