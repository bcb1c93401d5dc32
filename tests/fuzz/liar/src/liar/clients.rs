//! What the liar tells mounts, and what it asks for as a client: with the key of its replica, or
//! with that of an ordinary client which it also has.

use bftfs_fs::{DiskSpace, Operation, ROOT};
use bftfs_proto::level::LEVEL;
use bftfs_proto::message::{
    Answer, Basis, Body, Data, Lease, Message, Phase, Promise, Read, Reply, Request,
};
use bftfs_proto::types::{ClientId, Principal, SessionId, SlotIndex};
use bftfs_sim::scripted::{End, as_root};

use crate::rules::bit;
use crate::run::{ACCOMPLICE, CLIENT_KEYS, Run, signer};
use crate::script::Dice;

impl Run<'_> {
    pub(crate) fn tell_mount(&mut self, dice: &mut Dice<'_>) {
        let at = dice.below(self.net.users.len());
        let session = self.net.users[at].host.client.session().unwrap_or_default();
        let (number, asked) = (dice.pick(&[1, 0, u64::MAX]), self.net.now().mono);
        let replies = self.liar.heard.replies.iter().filter(|of| of.tag.session() == Some(session));
        let reply = dice.recent(&replies.collect::<Vec<_>>()).map(|reply| (*reply).clone());
        let message = match (dice.below(10), reply) {
            (0..=5, Some(reply)) => Message::Reply(self.twist(dice, reply, number)),
            (6, Some(reply)) => Message::Want(reply.tag),
            (7, _) => Message::Recall(session, number, Vec::new()),
            (8, _) => Message::Nudge(session, "anything".into()),
            _ => Message::Renewed(session, Lease { number, asked }),
        };
        self.say(bit(End::Mount(at)), &message, None);
    }

    /// A reply that somebody has given, perhaps with another basis, answer or promise.
    fn twist(&self, dice: &mut Dice<'_>, mut reply: Reply, number: u64) -> Reply {
        let view = self.some_view(dice);
        let phases =
            [reply.basis.phase, Phase::Decided, Phase::Prepared(view), Phase::Accepted(view)];
        reply.basis = Basis { phase: dice.pick(&phases), ..reply.basis };
        reply.promise = Promise { lease: number, number, ..reply.promise };
        if dice.one_in(3) {
            let other = dice.recent(&self.liar.heard.replies).and_then(|of| of.answer.clone());
            let answer = other.filter(|_| dice.one_in(2)).unwrap_or(Answer::NoSession);
            (reply.digest, reply.size) = (answer.digest(&self.net.cluster.id), answer.size());
            reply.answer = Some(answer);
        }
        reply
    }

    pub(crate) fn request(&mut self, dice: &mut Dice<'_>) {
        let ((one, to), own) = (self.audience(dice), self.own());
        let (me, accomplice) =
            (own.id, (ACCOMPLICE, signer(CLIENT_KEYS + self.net.users.len()).clone()));
        let (client, key) =
            if dice.one_in(3) { accomplice } else { (me.as_client(), own.signer.clone()) };
        let replica = &self.net.hosts[one].replica;
        let mut sessions = (1..=replica.sessions_opened()).rev().map(SessionId);
        let session = sessions.find(|session| replica.client_of(*session) == Some(client));
        let next = session.map_or(0, |session| replica.requests_of(session)) + 1;
        let number = dice.weighted(&[(5, next), (1, next - 1), (1, next + 1), (1, u64::MAX)]);
        let operation = as_root(self.some_operation(dice)).encode();
        self.liar.requests += 1;
        let nonce = self.liar.requests;
        let body = match (session, dice.below(8)) {
            (Some(session), 0..=3) => Body::Operation(session, SlotIndex(0), number, operation),
            (Some(session), 4) => Body::Close(session, SlotIndex(0), number),
            (Some(session), 5) if client == ACCOMPLICE => return self.take_promises(session),
            _ => Body::Open(dice.pick(&[nonce, nonce, 0, 1 << 63, u64::MAX - 1, u64::MAX]), nonce),
        };
        let mut request = Request::new(client, body, me);
        if !dice.one_in(8) {
            request = request.sign(&self.net.cluster.id, &key);
        }
        self.send_request(client, request, to);
    }

    /// A replica has no link as a client: it forwards its requests.
    fn send_request(&mut self, client: ClientId, request: Request, to: u16) {
        let (direct, own) = (Message::Request(request.clone()), 1 << self.cast.liar);
        self.liar.heard.note(&self.net.cluster.id, &direct);
        self.feed(Principal::Client(client), &direct, if client == ACCOMPLICE { to } else { own });
        if client != ACCOMPLICE {
            self.say(to, &Message::Data(Data::Request(request)), None);
        }
    }

    /// Nothing that a client may do to others by right, such as making their names.
    fn some_operation(&self, dice: &mut Dice<'_>) -> Operation {
        let (ino, level) =
            (dice.pick(&self.judge.names.parents()), dice.pick(&[LEVEL, 0, u32::MAX]));
        match dice.below(6) {
            0 => Operation::Null,
            1 => Operation::Mkdir { parent: ino, name: "own".into(), mode: 0o755 },
            2 => Operation::Reclaim { ino },
            3 => Operation::ReportLevel { level },
            4 => Operation::ReportDisk { space: DiskSpace::default() },
            _ => Operation::ReportVoting,
        }
    }

    /// Its client has the root promised, and answers no recall.
    fn take_promises(&mut self, session: SessionId) {
        let (lease, replier) = (Lease { number: 0, asked: self.net.now().mono }, self.own().id);
        let operation = as_root(self.judge.names.next(ROOT).lookup()).encode();
        let read = Read { session, number: self.liar.requests, operation, replier };
        self.liar.has_lease = true;
        for message in [Message::Renew(session, lease), Message::Read(read)] {
            self.feed(Principal::Client(ACCOMPLICE), &message, 0xff);
        }
    }
}
