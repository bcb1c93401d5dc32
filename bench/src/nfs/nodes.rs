//! The files that the kernel refers to, with the server's handles.

use std::sync::Arc;

use fuser::{Errno, INodeNo};
use nfs3_client::nfs3_types::nfs3::nfs_fh3;

use crate::fuse::References;

/// A file that the kernel refers to.
#[derive(Debug)]
pub(super) struct Node {
    handle: nfs_fh3,
}

impl Node {
    fn new(handle: nfs_fh3) -> Self {
        Self { handle }
    }

    /// Returns the server's file handle.
    pub(super) fn handle(&self) -> nfs_fh3 {
        self.handle.clone()
    }
}

/// All files that the kernel refers to.
#[derive(Debug)]
pub(super) struct Nodes {
    root: Arc<Node>,
    known: References<Node>,
}

impl Nodes {
    /// Starts with only the export's root.
    pub(super) fn new(root: nfs_fh3) -> Self {
        Self { root: Arc::new(Node::new(root)), known: References::default() }
    }

    /// Returns the file with the number `ino`.
    pub(super) fn node(&self, ino: INodeNo) -> Result<Arc<Node>, Errno> {
        if ino == INodeNo::ROOT {
            return Ok(Arc::clone(&self.root));
        }
        self.known.get(ino).ok_or(Errno::ESTALE)
    }

    /// Counts one more reference to a file that was looked up or created.
    pub(super) fn add_reference(&self, ino: INodeNo, handle: nfs_fh3) {
        // The number of a removed file may be reused before the kernel forgets the old file.
        if ino != INodeNo::ROOT {
            self.known
                .add_reference(ino, Node::new(handle), |known, found| known.handle == found.handle);
        }
    }

    /// Drops `count` references, and the file with the last one.
    pub(super) fn forget(&self, ino: INodeNo, count: u64) {
        self.known.forget(ino, count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn handle(byte: u8) -> nfs_fh3 {
        nfs_fh3 { data: vec![byte].into() }
    }

    #[test]
    fn a_file_is_known_until_the_last_reference_is_forgotten() {
        let nodes = Nodes::new(handle(0));
        nodes.add_reference(INodeNo(5), handle(1));
        nodes.add_reference(INodeNo(5), handle(1));
        nodes.forget(INodeNo(5), 1);
        assert!(nodes.node(INodeNo(5)).is_ok(), "one is left");
        nodes.forget(INodeNo(5), 1);
        assert!(nodes.node(INodeNo(5)).is_err());
        assert_eq!(nodes.node(INodeNo::ROOT).expect("always").handle(), handle(0));
    }

    #[test]
    fn a_reused_inode_number_refers_to_the_new_file() {
        let nodes = Nodes::new(handle(0));
        nodes.add_reference(INodeNo(5), handle(1));
        nodes.add_reference(INodeNo(5), handle(2));
        let node = nodes.node(INodeNo(5)).expect("it is known");
        assert_eq!(node.handle(), handle(2));
    }
}
