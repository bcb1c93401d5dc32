//! Timed runs on sites: their uplinks, and the faulty organisation.

use bftfs_adversary::Role;
use bftfs_fs::FileSystem;
use bftfs_proto::config::CHECKPOINT_INTERVAL_SEQS;
use bftfs_proto::engine::To;
use bftfs_proto::message::{Data, Message};
use bftfs_proto::types::{ClientId, Principal, ReplicaId, View};
use fastrand::Rng;

use crate::cast::{Choices, Company};
use crate::clock::MILLI;
use crate::faults::FaultPlan;
use crate::handles::{ASSAULT_NANOS, Neighbours, Programs, Schedule};
use crate::invariants::Violation;
use crate::order::{Order, Step};
use crate::organisation::{
    Act, Organisation, Outlook, TICK_NANOS, Tactic, is_signed_after_revocation,
};
use crate::sites::{SITES, SLICE_NANOS, SiteFrame, Sites};
use crate::workload::{DiariesLoad, Workload};

use super::programs::{TIMED_SKEW_NANOS, as_product};
use super::setup::signer;
use super::{Event, World};

/// The roles of the organisation's replica. None floods the uplink of another site.
const ROLES: [Role; 12] = {
    use Role::*;
    [
        Staller,
        Staller,
        Staller,
        Usurper,
        Silent,
        Silent,
        Slow,
        SilentToOne,
        WithholdBodies,
        Starve,
        Deserter,
        Linger,
    ]
};
/// The clients of the organisation.
const CLIENTS_MAX: u32 = 3;
/// One attack of so many is long.
const LONG_RUNS: u8 = 3;
/// In those, they try for so long to raise the view timeout, before all else.
const RAISING_NANOS: u64 = 70_000 * MILLI;
/// They send no further large request while so many bytes wait for their uplink.
const QUEUED_BYTES_MAX: usize = 1 << 20;

fn client_of(mount: usize) -> ClientId {
    ClientId(u32::try_from(mount + 1).expect("there are few mounts"))
}

impl World<DiariesLoad> {
    /// Creates the world of a timed run on sites. Nothing fails in it but the organisation.
    pub(super) fn on_sites(seed: u64, choices: &Choices, company: Company) -> Self {
        let mut rng = Rng::with_seed(seed);
        let is_attacked = company == Company::Organisation;
        let has_straggler = company == Company::Straggler;
        let (copiers, rogues) = match company {
            Company::Organisation => (rng.usize(0..=2), rng.u32(1..=CLIENTS_MAX)),
            Company::Straggler => (0, 0),
            Company::Liar | Company::Copies => (rng.usize(1..=6).min(SITES as usize), 0),
        };
        let mut tactics: Vec<Vec<Tactic>> = (0..rogues).map(|_| Tactic::draw(&mut rng)).collect();
        // A long attack has the strongest tactic for the view timeout, and often a replica that
        // costs all of it.
        let is_long = is_attacked && rng.u8(..LONG_RUNS) == 0;
        if is_long && !tactics.concat().contains(&Tactic::AnnounceEarly) {
            tactics[0].push(Tactic::AnnounceEarly);
        }
        let stalls = is_long && rng.bool();
        let role = if stalls { Some(Role::Linger) } else { rng.choice(ROLES) };
        let mut neighbours = Neighbours { copiers, has_straggler, faulty: Vec::new() };
        let clients = client_of(neighbours.administrator()).0;
        for id in clients + 1..=clients + rogues {
            neighbours.faulty.push((ClientId(id), rng.bool().then(|| signer(1, id).public())));
        }
        let attack_nanos = ASSAULT_NANOS + if is_long { RAISING_NANOS } else { 0 };
        let schedule = Schedule::without_faults(attack_nanos);
        let programs = Programs::on_sites(rng.fork(), schedule, neighbours.clone(), choices.events);
        let drawn = FaultPlan::of(&mut rng, Some(SITES as usize)).calm();
        let plan = FaultPlan {
            checkpoint_interval: CHECKPOINT_INTERVAL_SEQS,
            skew: drawn.skew.min(TIMED_SKEW_NANOS),
            ..drawn
        };
        let role = choices.role.or(role).filter(|_| is_attacked);
        let choices = Choices { role, liars: Some(is_attacked.into()), ..*choices };
        let administrators = neighbours.administrators().map(client_of).into();
        let service = FileSystem { administrators, ..FileSystem::new(1 << 40, 1 << 30) };
        let service = DiariesLoad::on(service, false);
        let mut world = Self::with_service(
            (seed, &mut rng),
            &choices,
            &plan,
            programs,
            (service, rogues),
            as_product,
        );
        // Those who copy are at different sites, and no correct client is at the faulty one.
        let liar = world.cast.liars.keys().next().copied();
        let mut correct: Vec<u32> = (0..SITES).filter(|id| Some(ReplicaId(*id)) != liar).collect();
        let straggler = has_straggler.then(|| correct.remove(rng.usize(1..correct.len())));
        rng.shuffle(&mut correct);
        let homes = correct.into_iter().cycle().take(clients as usize);
        let homes = homes.chain(liar.into_iter().flat_map(|id| vec![id.0; tactics.len()]));
        let sites = world.sites.insert(Sites::new(rng.fork(), homes.collect()));
        straggler.into_iter().for_each(|site| sites.single_out(site, schedule.attack().start));
        let faulty = neighbours.faulty.iter().zip(tactics);
        let faulty = faulty.map(|((id, _), tactics)| (*id, signer(1, id.0), tactics));
        world.organisation = liar.map(|id| Organisation::new(rng, world.cluster.id, id, faulty));
        if let Some(organisation) = &mut world.organisation {
            organisation.stalls = stalls;
            world.after(TICK_NANOS, Event::Organisation);
        }
        Self { rough: false, ..world }
    }
}

impl<W: Workload> World<W> {
    /// Sends a frame from site to site.
    pub(super) fn put_on_uplink(&mut self, frame: SiteFrame, is_large: bool) {
        let Some(sites) = &mut self.sites else { return };
        let was_busy = sites.is_busy();
        match sites.send(self.now, frame, is_large) {
            Some(frame) => self.launch(frame),
            None if was_busy => {}
            None => self.after(SLICE_NANOS, Event::Uplinks),
        }
    }

    fn launch(&mut self, SiteFrame { from, to, bytes, delay }: SiteFrame) {
        self.after(delay + self.plan.delay, Event::Frame { from, to, bytes });
    }

    pub(super) fn carry_slice(&mut self) {
        let Some(sites) = &mut self.sites else { return };
        let done = sites.slice();
        if sites.is_busy() {
            self.after(SLICE_NANOS, Event::Uplinks);
        }
        done.into_iter().for_each(|frame| self.launch(frame));
    }

    /// Lets the organisation act, until the programs have ended.
    pub(super) fn tick_organisation(&mut self) {
        if self.programs.as_ref().is_none_or(Programs::is_done) {
            return;
        }
        self.after(TICK_NANOS, Event::Organisation);
        let Some(outlook) = self.outlook() else { return };
        let posts = self.organisation.as_mut().map(|it| it.tick(&outlook)).unwrap_or_default();
        for (from, receivers, message) in posts {
            if let Message::Request(request) | Message::Data(Data::Request(request)) = &message {
                self.history.issued(request.digest(&self.cluster.id), request);
            }
            for to in receivers {
                self.send(from, To::One(Principal::Replica(to)), &message);
            }
        }
    }

    /// The shortest view timeout of a correct replica, in nanoseconds.
    pub(super) fn shortest_timeout(&self) -> u64 {
        let replicas = self.correct().filter_map(|id| self.node(id).replica());
        replicas.map(|replica| replica.status().view_timeout_ms * MILLI).min().unwrap_or(0)
    }

    fn outlook(&self) -> Option<Outlook> {
        let (programs, attack) = (self.programs.as_ref()?, self.schedule()?.attack());
        let act = match self.now {
            _ if programs.is_revoked() => Act::Revoked,
            now if now < attack.start => Act::Preparing,
            now if now < attack.end - ASSAULT_NANOS => Act::Raising,
            _ => Act::Attacking,
        };
        let views = self.correct().filter_map(|id| Some(self.node(id).replica()?.view()));
        let (view, targets) = (views.max()?, programs.targets()?);
        let replica = Principal::Replica(self.organisation.as_ref()?.replica);
        let has_room = self.sites.as_ref()?.queued_bytes(replica) < QUEUED_BYTES_MAX;
        let primary = self.cluster.primary(view);
        Some(Outlook { now: self.now, act, targets, view, primary, has_room })
    }

    /// I59: with nobody faulty, copies change no view.
    pub(super) fn judge_view_on_sites(&self, id: ReplicaId, view: View) -> Result<(), Violation> {
        if view > View(0) && self.sites.is_some() && self.organisation.is_none() {
            let why = self.node(id).replica().map(|replica| replica.status().suspicions);
            return Err(format!("I59: {id:?} leaves its view although nobody is faulty: {why:?}"));
        }
        Ok(())
    }

    /// I61: nothing is executed that a client has signed after its revocation.
    pub(super) fn judge_revocation(&self, order: &Order) -> Result<(), Violation> {
        for step in order.steps.iter().filter(|_| self.organisation.is_some()) {
            if let Step::Operation(context, operation) = step
                && is_signed_after_revocation(operation)
            {
                return Err(format!(
                    "I61: a revoked client's new request is executed: {context:?}"
                ));
            }
        }
        Ok(())
    }
}
