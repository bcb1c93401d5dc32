//! When a client compresses its bulk (decision 0050).

use std::sync::atomic::{AtomicBool, Ordering};

use bftfs_proto::types::Principal;
use tracing::warn;

use super::Links;
use crate::frame::Encoded;

#[derive(Debug, Default)]
pub(super) struct Compressing {
    is_on: AtomicBool,
    has_warned: AtomicBool,
}

impl Links {
    /// See [`ClientHandle::enable_compression`](crate::ClientHandle::enable_compression). It has no
    /// effect on the links of a replica.
    pub fn enable_compression(&self) {
        let is_client = matches!(self.shared.me, Principal::Client(_));
        self.shared.compressing.is_on.store(is_client, Ordering::Relaxed);
    }

    /// The compressed form of a message, if it is to be sent so.
    ///
    /// All replicas must be able to expand it. A quorum sets the pace, so one that alone got plain
    /// bulk over a thin link would fall behind by minutes, and it may be needed at any time.
    pub(super) fn compressed(&self, encoded: &Encoded) -> Option<Encoded> {
        let Compressing { is_on, has_warned } = &self.shared.compressing;
        if !encoded.is_bulk() || !is_on.load(Ordering::Relaxed) {
            return None;
        }
        let old = self.shared.peers().replicas.values().find(|it| !it.has_compression).cloned();
        let Some(old) = old else { return encoded.compressed() };
        if !has_warned.swap(true, Ordering::Relaxed) {
            warn!("{} runs 0.3.0 or earlier: nothing is compressed until it is upgraded", old.peer);
        }
        None
    }
}
