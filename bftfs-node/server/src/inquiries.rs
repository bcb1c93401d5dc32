//! Answers clients that ask for the condition of the store, as `bftfs-node refresh` does.

use std::collections::BTreeSet;
use std::mem;

use bftfs_net::Links;
use bftfs_proto::engine::{Output, To};
use bftfs_proto::message::Message;
use bftfs_proto::types::{Principal, Seq};
use bftfs_store::StoreBlocks;

#[derive(Debug, Default)]
pub(crate) struct Inquiries {
    askers: BTreeSet<Principal>,
    /// A fetched state that is not stored yet. The replica votes already, but the store finds the
    /// blocks that the transfer has skipped only when it counts the references.
    unstored: Option<Seq>,
}

impl Inquiries {
    pub(crate) fn ask(&mut self, from: Principal) {
        self.askers.insert(from);
    }

    pub(crate) fn on_output(&mut self, output: &Output) {
        if let Output::Checkpoint(snapshots) = output
            && snapshots.rewrite
        {
            self.unstored = Some(snapshots.root.seq);
        }
    }

    pub(crate) fn on_stored(&mut self, seq: Seq) {
        self.unstored.take_if(|fetched| *fetched <= seq);
    }

    /// Due with each tick, and no more often: an answer visits all packs.
    pub(crate) fn answer(&mut self, is_ready: bool, blocks: &StoreBlocks, links: &Links) {
        if !self.askers.is_empty() {
            let answer = Message::Condition(blocks.condition(is_ready && self.unstored.is_none()));
            mem::take(&mut self.askers).into_iter().for_each(|to| links.send(To::One(to), &answer));
        }
    }
}
