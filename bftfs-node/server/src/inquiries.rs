//! Answers administrators who ask for the condition of the store, or have it scrubbed, as
//! `bftfs-node refresh` does.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use bftfs_fs::{approvals, registry};
use bftfs_net::Links;
use bftfs_proto::engine::{Output, To};
use bftfs_proto::message::{Message, ScrubProgress};
use bftfs_proto::types::{Principal, Seq};
use bftfs_state::Tree;
use bftfs_store::StoreBlocks;
use tracing::info;

#[derive(Debug, Default)]
pub(crate) struct Inquiries {
    askers: BTreeSet<Principal>,
    /// Those who wait to hear of a scrub, with the number of their question.
    scrub_askers: BTreeMap<Principal, u64>,
    /// The last such number of each, and the store's number of the pass that it began.
    passes: BTreeMap<Principal, (u64, u64)>,
    /// A fetched state that is not stored yet. The replica votes already, but the store finds the
    /// blocks that the transfer has skipped only when it counts the references.
    unstored: Option<Seq>,
}

impl Inquiries {
    /// The size of the store tells whether it has guessed contents, so other clients get no answer.
    /// Until a new replica has fetched a state, `tree` has the administrators of the cluster file.
    pub(crate) fn ask(&mut self, from: Principal, tree: &Tree) {
        if is_administrator(from, tree) {
            self.askers.insert(from);
        }
    }

    /// A pass downloads the bucket at its owner's cost. So it takes an administrator who could also
    /// replace this replica alone, and not merely that of another organisation.
    pub(crate) fn ask_to_scrub(&mut self, from: Principal, number: u64, tree: &Tree) {
        if is_administrator(from, tree) && approvals::needed(tree) == 1 {
            self.scrub_askers.insert(from, number);
        }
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

    fn has_state(&self, is_ready: bool) -> bool {
        is_ready && self.unstored.is_none()
    }

    /// Due with each tick, and no more often: an answer visits all packs.
    pub(crate) fn answer(&mut self, is_ready: bool, blocks: &StoreBlocks, links: &Links) {
        if !self.askers.is_empty() {
            let answer = Message::Condition(blocks.condition(self.has_state(is_ready)));
            mem::take(&mut self.askers).into_iter().for_each(|to| links.send(To::One(to), &answer));
        }
        for (to, number) in mem::take(&mut self.scrub_askers) {
            if self.passes.get(&to).is_none_or(|(last, _)| *last != number) {
                info!("{to} has the store scrubbed");
                blocks.scrub();
                self.passes.insert(to, (number, blocks.report().scrub.requested));
            }
            let (scrub, (_, pass)) = (blocks.report().scrub, self.passes[&to]);
            let (read_bytes, is_done) = (scrub.done_bytes, scrub.finished >= pass);
            let progress = ScrubProgress { number, read_bytes, is_done };
            links.send(To::One(to), &Message::ScrubProgress(progress));
        }
    }
}

fn is_administrator(who: Principal, tree: &Tree) -> bool {
    let Principal::Client(id) = who else { return false };
    registry::client(tree, id).and_then(|client| client.rule).is_some_and(|it| it.admin)
}

#[cfg(test)]
mod tests {
    use bftfs_fs::FileSystem;
    use bftfs_proto::Digest;
    use bftfs_proto::engine::Snapshots;
    use bftfs_proto::message::StateRoot;
    use bftfs_proto::service::Service as _;
    use bftfs_proto::types::{ClientId, Wall};

    use super::*;

    fn checkpoint(seq: u64, rewrite: bool) -> Output {
        let mut tree = Tree::new();
        let (service, members) = (tree.seal().root, Digest::ZERO);
        let root = StateRoot { seq: Seq(seq), time: Wall(0), sessions: service, service, members };
        let (trees, added, freed) = ([tree.snapshot(), tree.snapshot()], Vec::new(), Vec::new());
        Output::Checkpoint(Box::new(Snapshots { root, trees, added, freed, rewrite }))
    }

    #[test]
    fn only_administrators_are_answered_also_in_the_initial_state() {
        let (mut inquiries, mut tree) = (Inquiries::default(), Tree::new());
        let service =
            FileSystem { administrators: vec![ClientId(1)], ..FileSystem::new(1 << 30, 9) };
        service.genesis(&mut tree);
        let [admin, other] = [1, 2].map(|id| Principal::Client(ClientId(id)));
        inquiries.ask(admin, &tree);
        inquiries.ask(other, &tree);
        assert_eq!(inquiries.askers, BTreeSet::from([admin]));
    }

    #[test]
    fn a_fetched_state_counts_when_it_is_stored() {
        let mut inquiries = Inquiries::default();
        inquiries.on_output(&checkpoint(128, false));
        assert!(inquiries.has_state(true) && !inquiries.has_state(false));
        inquiries.on_output(&checkpoint(512, true));
        inquiries.on_stored(Seq(128));
        assert!(!inquiries.has_state(true));
        inquiries.on_stored(Seq(512));
        assert!(inquiries.has_state(true));
    }
}
