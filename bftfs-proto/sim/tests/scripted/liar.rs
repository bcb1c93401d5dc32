//! A replica that is taken over by the script.

use bftfs_proto::message::{Batch, Message, PrePrepare, Request, Vote};
use bftfs_proto::types::{Seq, View};

use super::net::End::{Machine, Mount};
use super::net::{MILLI, Net, Packet};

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
        self.say(net, to, &Message::Prepare(vec![vote]));
        self.say(net, to, &Message::Commit(vec![vote]));
        self.seq = self.seq.next();
    }

    /// Gives a mount the same reply as another replica did last. It could compute that itself.
    pub(crate) fn echo(&self, net: &mut Net, other: usize, mount: usize) {
        let reply = net.last(|Packet { from, to, message }| {
            let is_it = (*from, *to) == (Machine(other), Mount(mount));
            (is_it && matches!(message, Message::Reply(_))).then(|| message.clone())
        });
        net.say(Machine(self.me), Mount(mount), reply.expect("it has replied"));
    }
}
