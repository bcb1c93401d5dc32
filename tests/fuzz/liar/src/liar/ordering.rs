//! The liar's proposals, votes and checkpoints, and the content that it sends and fetches.

use bftfs_proto::Digest;
use bftfs_proto::config::{TIME_BOUND_NANOS, TIME_LAG_NANOS};
use bftfs_proto::message::{
    Batch, Body, Checkpoint, Data, Decided, Fetch, Message, PrePrepare, Request, SlotStatus,
    Status, Vote,
};
use bftfs_proto::types::{Seq, View, Wall};
use bftfs_sim::scripted::{HOP, MILLI};

use crate::rules::Ends;
use crate::run::Run;
use crate::script::Dice;

/// The requests of a batch.
#[derive(Clone, Copy, Debug)]
enum Filling {
    Nothing,
    /// The oldest one that is not decided.
    Oldest,
    /// All that are not.
    Waiting,
    /// The one that was heard last, even if it is.
    Newest,
}

/// Who is proposed a batch.
#[derive(Clone, Copy, Debug)]
enum Split {
    /// All get the same.
    Nobody,
    /// One gets it, and the others nothing.
    OnlyOne,
    /// All but one get it.
    AllButOne,
    /// One gets it, and the others another one.
    OneDiffers,
}

impl Run<'_> {
    /// Proposes for a few numbers in a row, and may vote. It singles out one replica after another.
    /// If no request waits, a program mostly makes a call just before.
    pub(crate) fn propose(&mut self, dice: &mut Dice<'_>) {
        use Filling::{Newest, Nothing, Oldest, Waiting};
        use Split::{AllButOne, Nobody, OneDiffers, OnlyOne};
        if !dice.one_in(4) && self.have_calls_returned() {
            self.mkdir(&mut Dice::new(&[dice.byte()]));
            self.run(HOP);
        }
        let (first, view) = (self.some_machine(dice), self.some_view(dice));
        let mut seq = self.some_seq(dice, self.next_seq(view), first);
        let own = dice.weighted(&[(1, Nothing), (3, Oldest), (2, Waiting), (2, Newest)]);
        let other = dice.weighted(&[(5, Nothing), (1, Oldest), (1, Waiting), (1, Newest)]);
        let secret = self.some_secret(dice);
        let (fast, votes) = (dice.one_in(2), dice.pick(&[2, 2, 2, 1, 0]));
        let (rounds, pause) = (dice.pick(&[1, 1, 2, 2, 3, 4]), dice.pick(&[0, MILLI]));
        let Wall(now) = self.net.now().wall;
        let (early, late) = (now - TIME_LAG_NANOS + MILLI, now + TIME_BOUND_NANOS);
        let time = dice.edge(&[now, early, late, 0, u64::MAX]);
        let victims: Vec<usize> = self.correct().collect();
        let mut split = dice.pick(&[Nobody, Nobody, OnlyOne, AllButOne, OneDiffers, OneDiffers]);
        for victim in victims.into_iter().cycle().skip_while(|at| *at != first).take(rounds) {
            let mut batch = self.fill(own, Wall(time));
            batch.requests.extend(secret);
            let (one, rest) = (1 << victim, 0xff & !(1 << victim));
            let offers = match split {
                Nobody => vec![(0xff, batch)],
                OnlyOne => vec![(one, batch)],
                AllButOne => vec![(rest, batch)],
                OneDiffers => vec![(one, batch), (rest, self.fill(other, Wall(time ^ 1)))],
            };
            for (to, batch) in offers {
                self.offer(to, PrePrepare { view, seq, batch, fast }, votes);
            }
            seq = Seq(seq.0.saturating_add(1));
            split = dice.pick(&[split, split, split, Nobody, OnlyOne, AllButOne, OneDiffers]);
            self.run(pause);
        }
    }

    /// The number that a correct primary would propose next.
    fn next_seq(&self, view: View) -> Seq {
        let (of, Seq(top)) = self.liar.heard.top;
        let is_near = of == view && top <= self.reached() + self.net.cluster.window;
        Seq(self.reached().max(if is_near { top } else { 0 }) + 1)
    }

    fn fill(&self, filling: Filling, time: Wall) -> Batch {
        let all = &self.liar.heard.requests;
        let waiting = all.iter().filter(|of| !self.judge.is_ordered(of.client, of.tag()));
        let requests: Vec<&Request> = match filling {
            Filling::Nothing => Vec::new(),
            Filling::Oldest => waiting.take(1).collect(),
            Filling::Waiting => waiting.take(8).collect(),
            Filling::Newest => all.last().into_iter().collect(),
        };
        Batch {
            requests: requests.iter().map(|of| of.digest(&self.net.cluster.id)).collect(),
            time,
        }
    }

    /// Perhaps a request that nobody else has: the last such one, a new one of its own, or
    /// a forged one in the name of a mount. A new one may be sent to all a little later.
    fn some_secret(&mut self, dice: &mut Dice<'_>) -> Option<Digest> {
        self.liar.requests += 1;
        let (own, id, number) = (self.own(), self.net.cluster.id, self.liar.requests);
        let (me, signer) = (own.id, own.signer.clone());
        let later = dice.pick(&[None, Some(MILLI), Some(30 * MILLI), Some(300 * MILLI)]);
        let (client, body) = match dice.below(16) {
            0..=7 => return None,
            8 | 9 => return self.liar.heard.secrets.last().map(|last| last.digest(&id)),
            10..=12 => (me.as_client(), Body::Open(number, number)),
            _ => (self.net.users[0].id, Body::Open(1 << 20, number)),
        };
        let request = Request::new(client, body, me).sign(&id, &signer);
        if client != me.as_client() {
            self.judge.note_forgery(client, request.tag());
        }
        self.liar.heard.note_name(&id, &request);
        self.liar.heard.secrets.push(request.clone());
        if later.is_some() {
            self.say(0xff, &Message::Data(Data::Request(request.clone())), later);
        }
        Some(request.digest(&id))
    }

    /// Sends a proposal, and votes for it in so many phases.
    fn offer(&mut self, to: Ends, proposal: PrePrepare, phases: usize) {
        let digest = proposal.batch.digest(&self.net.cluster.id);
        let votes = vec![Vote { view: proposal.view, seq: proposal.seq, digest }];
        let proposal = Message::PrePrepare(proposal);
        self.liar.heard.note(&self.net.cluster.id, &proposal);
        let messages = [proposal, Message::Prepare(votes.clone()), Message::Commit(votes)];
        messages[..=phases].iter().for_each(|message| self.say(to, message, None));
    }

    /// Votes for the last proposals or for another batch in their place, or calls them decided.
    pub(crate) fn vote(&mut self, dice: &mut Dice<'_>) {
        let ((one, to), view) = (self.audience(dice), self.some_view(dice));
        let proposals = &self.liar.heard.proposals;
        let mut votes = proposals[proposals.len().saturating_sub(dice.pick(&[1, 2, 8]))..].to_vec();
        let null = Batch::null().digest(&self.net.cluster.id);
        let other = dice.recent(proposals).map_or(null, |vote| vote.digest);
        if let Some(last) = votes.last_mut() {
            last.digest = dice.pick(&[last.digest, last.digest, other, null]);
            last.seq = self.some_seq(dice, last.seq, one);
        }
        votes.iter_mut().for_each(|vote| vote.view = view);
        let batches = votes.iter().map(|vote| (vote.seq, vote.digest)).collect();
        let decided = Message::Decided(Decided { batches });
        let messages = [Message::Prepare(votes.clone()), Message::Commit(votes), decided];
        let chosen = 1 + dice.below(7);
        for (_, message) in (0..).zip(&messages).filter(|(bit, _)| chosen >> bit & 1 == 1) {
            self.say(to, message, None);
        }
    }

    /// Sends the requests and batches that others may lack.
    pub(crate) fn supply(&mut self, dice: &mut Dice<'_>) {
        let ((_, to), heard) = (self.audience(dice), &self.liar.heard);
        let proposals = heard.proposals.iter().rev().take(4);
        let batches = proposals.filter_map(|vote| heard.batches.get(&vote.digest).cloned());
        let requests =
            heard.secrets.iter().rev().take(8).chain(heard.requests.iter().rev().take(2));
        let content = batches.map(Data::Batch).chain(requests.cloned().map(Data::Request));
        let content: Vec<Message> = content.map(Message::Data).collect();
        content.iter().for_each(|message| self.say(to, message, None));
    }

    /// Signs a checkpoint: one that it has heard of, another state for it, or another number.
    pub(crate) fn claim(&mut self, dice: &mut Dice<'_>) {
        let ((one, to), own) = (self.audience(dice), self.own());
        let heard = dice.recent(&self.liar.heard.claims).map(|claim| (claim.seq, claim.state));
        let (seq, state) =
            heard.unwrap_or((Seq(self.net.cluster.checkpoint_interval), Digest::ZERO));
        let (seq, state) =
            (self.some_seq(dice, seq, one), dice.pick(&[state, state, Digest::ZERO]));
        let claim = Checkpoint::sign(&self.net.cluster.id, &own.signer, own.id, seq, state);
        self.say(to, &Message::Checkpoint(claim), None);
    }

    pub(crate) fn tell_status(&mut self, dice: &mut Dice<'_>) {
        let ((one, to), view) = (self.audience(dice), self.some_view(dice));
        let replica = &self.net.hosts[one].replica;
        let (stable, window) = (replica.stable(), self.net.cluster.window);
        let bounds = [stable, Seq(stable.0 + 2 * window), Seq(u64::MAX)];
        let bounds = (dice.pick(&bounds), View(view.0.saturating_add(dice.pick(&[1, 3]))));
        let status = Status {
            view,
            active: !dice.one_in(3),
            suspects: dice.one_in(2),
            recovery_bounds: dice.one_in(4).then_some(bounds),
            stable: self.some_seq(dice, stable, one),
            executed: self.some_seq(dice, replica.executed(), one),
            slots: vec![dice.pick(&[SlotStatus::Empty, SlotStatus::Committed]); 2],
        };
        self.say(to, &Message::Status(status), None);
    }

    pub(crate) fn fetch(&mut self, dice: &mut Dice<'_>) {
        let ((one, to), heard) = (self.audience(dice), &self.liar.heard);
        let batch = dice.recent(&heard.proposals).map_or(Digest::ZERO, |vote| vote.digest);
        let request = dice.recent(&heard.requests).map(|of| of.digest(&self.net.cluster.id));
        let mut wanted = vec![Fetch::Batch(batch), Fetch::Block(batch)];
        wanted.push(Fetch::Stable(self.some_seq(dice, Seq(0), one)));
        wanted.extend(request.map(Fetch::Request));
        self.say(to, &Message::Fetch(wanted), None);
        self.say(to, &Message::AskMembers(dice.pick(&[0, 1, u64::MAX])), None);
        self.say(to, &Message::Data(Data::Block(batch, "forged".into())), None);
    }

    /// Sends as its own what somebody has sent lately.
    pub(crate) fn replay(&mut self, dice: &mut Dice<'_>) {
        let ((_, to), recent) = (self.audience(dice), &self.liar.heard.recent);
        if let Some(message) = recent.get(dice.below(recent.len())).cloned() {
            self.say(to | 0xff00, &message, None);
        }
    }
}
