//! A replica that is taken over by the script.

use bftfs_proto::auth::Signature;
use bftfs_proto::message::{Batch, Message, PrePrepare, Request, ViewChange, Vote};
use bftfs_proto::types::{ReplicaId, Seq, View};
use bftfs_sim::scripted::End::Machine;
use bftfs_sim::scripted::{MILLI, Net, key};

/// A VIEW-CHANGE from before the first checkpoint, without a signature.
pub(crate) fn view_change(replica: u32, view: u64, prepared: &[Vote]) -> ViewChange {
    ViewChange {
        replica: ReplicaId(replica),
        view: View(view),
        stable: Seq(0),
        certificate: Vec::new(),
        prepared: prepared.to_vec(),
        accepted: prepared.to_vec(),
        chosen: Vec::new(),
        signature: Signature::NONE,
    }
}

/// A faulty primary. It says what the script has it say, and nothing else.
pub(crate) struct Liar {
    me: usize,
    view: View,
    /// The number of its present proposal.
    pub(crate) seq: Seq,
    /// What it proposed last.
    pub(crate) last_batch: Batch,
}

impl Liar {
    pub(crate) fn take_over(net: &mut Net, me: usize) -> Self {
        net.run(50 * MILLI);
        let host = &mut net.hosts[me];
        host.runs = false;
        Self {
            me,
            view: host.replica.view(),
            seq: host.replica.reached().next(),
            last_batch: Batch::null(),
        }
    }

    pub(crate) fn say(&self, net: &mut Net, to: &[usize], message: &Message) {
        to.iter().for_each(|to| net.say(Machine(self.me), Machine(*to), message.clone()));
    }

    /// Proposes a batch for the present number to these replicas.
    pub(crate) fn propose(
        &mut self,
        net: &mut Net,
        to: &[usize],
        of: &[&Request],
        fast: bool,
    ) -> Vote {
        let (view, seq, id) = (self.view, self.seq, net.cluster.id);
        let requests = of.iter().map(|request| request.digest(&id)).collect();
        let batch = Batch { requests, time: net.now().wall };
        let digest = batch.digest(&id);
        self.last_batch = batch.clone();
        self.say(net, to, &Message::PrePrepare(PrePrepare { view, seq, batch, fast }));
        Vote { view, seq, digest }
    }

    /// Proposes a batch, votes for it, and goes on to the next number.
    pub(crate) fn order(&mut self, net: &mut Net, to: &[usize], of: &[&Request]) {
        let vote = self.propose(net, to, of, false);
        self.vote(net, to, &[vote]);
        self.seq = self.seq.next();
    }

    /// Sends both PREPARE and COMMIT.
    pub(crate) fn vote(&self, net: &mut Net, to: &[usize], votes: &[Vote]) {
        self.say(net, to, &Message::Prepare(votes.to_vec()));
        self.say(net, to, &Message::Commit(votes.to_vec()));
    }

    /// Leaves for a view, and reports these votes as all that it has prepared.
    pub(crate) fn leave(&self, net: &mut Net, to: &[usize], view: u64, prepared: &[Vote]) {
        let me = u32::try_from(self.me).unwrap();
        let change = view_change(me, view, prepared).sign(&net.cluster.id, &key(me));
        self.say(net, to, &Message::ViewChange(change));
    }

    /// Gives a mount the same reply as another replica did last. It could compute that itself.
    pub(crate) fn echo(&self, net: &mut Net, other: usize, mount: usize) {
        net.echo(self.me, other, mount);
    }
}
