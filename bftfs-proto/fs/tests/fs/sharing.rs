//! Large writes share the memory of their requests until the next checkpoint.

use std::sync::Arc;

use bftfs_fs::ROOT;
use bftfs_proto::Tree;
use bftfs_state_memory::Memory;
use bytes::Bytes;

use crate::harness::{Host, create, encode, write};

#[test]
fn a_large_write_shares_its_request_until_the_seal_and_gives_the_same_state() {
    for (length, is_large) in [(100 << 10, false), (200 << 10, true)] {
        let trees = [(Tree::over(Arc::new(Memory::default())), is_large), (Tree::new(), false)];
        let [replica, holder] = trees.map(|(tree, shares)| {
            let mut host = Host { tree, ..Host::new() };
            host.begin(bftfs_fs::LEVEL);
            let ino = host.make(create(ROOT, "a", 0o644)).ino;
            let data: Bytes = (0..=250).cycle().take(length).collect();
            let request = encode(write(ino, 5, data));
            let result = host.execute(&request);
            assert_eq!(request.is_unique(), !shares);
            let digest = host.tree.seal().root;
            assert!(request.is_unique());
            (result, digest, host.tree.steps())
        });
        assert_eq!(replica, holder);
    }
}
