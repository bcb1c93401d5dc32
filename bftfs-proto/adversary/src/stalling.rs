//! A replica that makes itself the primary, and then serves as late as it can. No message of it is
//! invalid, so only the time of calls shows the attack.
//!
//! `campaign` ends the views of others, `reign` proposes in its own, and `foresight` predicts the
//! requests of idle clients.
//!
//! The role `staller` combines these moves anew whenever it is deposed. It claims to recover until
//! it is granted a view of its own, floods the primary, and proposes the renewals of idle mounts
//! before they exist. It withholds its NEW-VIEW, a proposal or a request, leaves out clients or one
//! backup, and delays by just less than a timeout. The role `usurper` is one fixed combination: as
//! many view changes as it can get, and then the longest delays.

mod campaign;
mod foresight;
mod reign;

use bftfs_proto::config::{VIEW_TIMEOUT_NANOS, VIEW_TIMEOUT_NANOS_MAX};
use bftfs_proto::message::{Body, Data, Message, Request};
use bftfs_proto::types::{Principal, Seq, View};

use crate::environment::Environment;
use crate::{Lie, Outgoing};

use campaign::Campaign;
use foresight::Foresight;
use reign::{Reign, Trick};

const MILLI: u64 = 1_000_000;
const SECOND: u64 = 1000 * MILLI;
/// A delay that is just in time ends so long before the timeout.
const MARGIN_NANOS: u64 = 140 * MILLI;

/// How one view is gained and used.
#[derive(Clone, Copy, Debug)]
struct Moves {
    /// Whether its own views are ended too, for as long as it can come back. Each view that ends
    /// may lengthen the timeout.
    circles: bool,
    /// Whether it floods a primary when nobody grants it another view.
    floods: bool,
    /// Whether its NEW-VIEW is delayed.
    begins_late: bool,
    trick: Trick,
    /// The length of each delay.
    delay_nanos: u64,
    /// Of five batches, so many are delayed.
    late_of_five: u64,
    /// Whether it answers no client, and proposes nothing to one backup.
    leaves_out: bool,
}

impl Moves {
    /// Counts on the longest timeout, and uses it twice for each request.
    const USURPER: Self = Self {
        circles: true,
        floods: false,
        begins_late: false,
        trick: Trick::ProposalAndBody,
        delay_nanos: VIEW_TIMEOUT_NANOS_MAX - MARGIN_NANOS,
        late_of_five: 5,
        leaves_out: false,
    };

    fn draw(env: &mut Environment) -> Self {
        let circles = env.once_in(4);
        let delay_nanos = match env.rng.u8(0..3) {
            _ if circles => Self::USURPER.delay_nanos,
            0 => VIEW_TIMEOUT_NANOS - MARGIN_NANOS,
            _ => env.rng.u64(80 * MILLI..VIEW_TIMEOUT_NANOS - MARGIN_NANOS),
        };
        Self {
            circles,
            floods: env.once_in(3),
            begins_late: env.rng.bool(),
            trick: Trick::ALL[env.rng.usize(..Trick::ALL.len())],
            delay_nanos,
            late_of_five: if env.once_in(4) { 3 } else { 5 },
            leaves_out: env.once_in(3),
        }
    }
}

/// Requests of the faulty replica as a client. No other replica has one before it is shown.
#[derive(Debug, Default)]
struct OwnRequests {
    last_number: u64,
}

impl OwnRequests {
    fn next(&mut self, env: &Environment) -> Request {
        self.last_number = env.now.wall.0.max(self.last_number + 1);
        let body = Body::Open(self.last_number, self.last_number);
        Request::new(env.me.as_client(), body, env.me).sign(&env.cluster.id, &env.signer)
    }
}

/// Keeps its moves for as long as it stays the primary with them.
#[derive(Debug)]
pub(crate) struct Staller {
    moves: Moves,
    next_moves: fn(&mut Environment) -> Moves,
    /// While this is there, the moves wait for a time in which all clients are idle.
    foresight: Option<Foresight>,
    campaign: Campaign,
    reign: Option<Reign>,
    own: OwnRequests,
}

impl Staller {
    /// One whose moves the seed combines.
    pub(crate) fn new(env: &mut Environment) -> Self {
        let foresight = (!env.once_in(3)).then(Foresight::default);
        Self { moves: Moves::draw(env), next_moves: Moves::draw, foresight, ..Self::usurper() }
    }

    pub(crate) fn usurper() -> Self {
        Self {
            moves: Moves::USURPER,
            next_moves: |_| Moves::USURPER,
            foresight: None,
            campaign: Campaign::default(),
            reign: None,
            own: OwnRequests::default(),
        }
    }

    fn present_moves(&self) -> Moves {
        let prompt = Moves {
            circles: false,
            begins_late: false,
            late_of_five: 0,
            leaves_out: false,
            ..self.moves
        };
        if self.foresight.is_some() { prompt } else { self.moves }
    }

    /// Whether the present view is its own, and is to last.
    fn keeps_view(&self, env: &Environment) -> bool {
        let passes = self.present_moves().circles && self.campaign.can_circle(env);
        self.reign.is_some() || env.is_primary(env.view) && !passes
    }

    /// Proposes in place of the inner replica from `first` on, if this view is to last.
    fn take_over(&mut self, env: &Environment, view: View, first: Seq, delay_nanos: u64) {
        if self.reign.is_none() && view == env.view && self.keeps_view(env) {
            self.reign = Some(Reign::new(view, first, env.now.mono.after(delay_nanos)));
        }
    }
}

impl Lie for Staller {
    fn receive(&mut self, env: &mut Environment, from: Principal, message: &Message) -> bool {
        if let (Message::Request(request), Some(foresight)) = (message, &mut self.foresight) {
            foresight.note(env.now.mono, request);
        }
        let Some(reign) = &mut self.reign else { return true };
        if let Message::Request(request) | Message::Data(Data::Request(request)) = message {
            reign.note(env, request);
        }
        let Message::Status(status) = message else { return true };
        reign.on_status(env, from, status);
        // The inner replica suspects itself, and would leave the view with one backup that does.
        !status.suspects
    }

    fn send(&mut self, env: &mut Environment, to: Principal, mut sent: Message) -> Vec<Outgoing> {
        if self.reign.take_if(|reign| reign.view < env.view).is_some() {
            self.moves = (self.next_moves)(env);
        }
        let mut delay_nanos = 0;
        if let Message::Status(status) = &mut sent {
            status.suspects = !self.keeps_view(env) && self.campaign.may_suspect(env);
            status.recovery_bounds = self.campaign.claim(to);
        } else if matches!(sent, Message::ViewChange(_)) && self.keeps_view(env) {
            self.campaign.pause(env);
        } else if matches!(sent, Message::Reply(_)) && self.present_moves().leaves_out {
            return Vec::new();
        } else if let Message::NewView(new) = &sent {
            let Moves { begins_late, delay_nanos: late, .. } = self.present_moves();
            let first = Seq(new.stable.0 + new.chosen.len() as u64).next();
            self.take_over(env, new.view, first, if begins_late { late } else { 0 });
            let begins = self.reign.as_ref().map_or(0, |reign| reign.begins.0);
            delay_nanos = begins.saturating_sub(env.now.mono.0);
        } else if let Message::PrePrepare(proposal) = &sent {
            self.take_over(env, proposal.view, proposal.seq.next(), 0);
            if self.reign.as_ref().is_some_and(|reign| proposal.seq >= reign.first) {
                return Vec::new();
            }
        } else if let (Message::Prepare(votes) | Message::Commit(votes), Some(reign)) =
            (&mut sent, &self.reign)
        {
            votes.retain(|vote| vote.seq < reign.first);
            if votes.is_empty() {
                return Vec::new();
            }
        }
        vec![Outgoing { delay_nanos, ..Outgoing::now(to, sent) }]
    }

    fn tick(&mut self, env: &mut Environment) -> Vec<Outgoing> {
        let now = env.now.mono;
        self.foresight.take_if(|foresight| foresight.is_in_vain(now));
        let moves = self.present_moves();
        if let Some(reign) = &mut self.reign {
            reign.serve(env, &mut self.own, moves);
            if let Some(foresight) = self.foresight.take_if(|foresight| foresight.is_quiet(now)) {
                reign.save_time(env, &mut self.own, &foresight);
            }
            return reign.take_due(env, moves);
        }
        if self.keeps_view(env) || self.foresight.as_ref().is_some_and(|it| !it.is_quiet(now)) {
            self.campaign.pause(env);
        } else if !self.campaign.claim_to_recover(env) && moves.floods {
            self.campaign.flood(env, &mut self.own);
        }
        Vec::new()
    }

    fn moves(&self) -> Option<String> {
        let view = self.reign.as_ref().map(|reign| reign.view);
        Some(format!("leads {view:?} with {:?}", self.present_moves()))
    }
}
