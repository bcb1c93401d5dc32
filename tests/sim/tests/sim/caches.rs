//! An exhaustive model of the caches: every state that three correct replicas, two mounts that
//! cache and one that does not can reach in small scenes. Each history must be linearizable,
//! including what mounts served from their caches.
//!
//! The fourth replica is faulty and no process of its own: it answers and promises whatever helps,
//! always and at once, and recalls nothing. So of a quorum of three, two are correct. Agreement is
//! not modelled: each replica executes the same log, as late as it likes.
//!
//! Change a rule here first, then in `replica/promises.rs` and `client/cache.rs`.

use std::collections::{HashSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};

/// Correct replicas.
const REPLICAS: usize = 3;
/// The correct replicas in a quorum that contains the faulty one.
const ENOUGH: usize = 2;
/// Mounts that cache. There is one more that does not.
const CACHES: usize = 2;
/// The two objects, as bits of a set.
const X: u8 = 1;
const Y: u8 = 2;
/// Duration of a lease, in ticks.
const LEASE: u8 = 2;
/// Operations of all threads together.
const OPERATIONS_MAX: usize = 6;

type Values = [u8; 2];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    /// Reads a set of objects: from the cache, or else without ordering.
    Read(u8),
    /// Sets a set of objects to a value.
    Write(u8, u8),
    /// Copies X to Y.
    Copy,
    /// Changes a set of objects, but no answer and no version.
    Touch(u8),
}
use Operation::{Copy as CopyXy, Read, Touch, Write};

impl Operation {
    fn changed(self) -> u8 {
        match self {
            Read(_) => 0,
            Write(set, _) | Touch(set) => set,
            CopyXy => Y,
        }
    }

    fn apply(self, values: &mut Values) {
        match self {
            Read(_) | Touch(_) => {}
            Write(set, value) => each(set).for_each(|object| values[object] = value),
            CopyXy => values[1] = values[0],
        }
    }

    fn result(self, values: Values) -> Values {
        if let Read(set) = self { of_set(set, values) } else { [0; 2] }
    }
}

fn each(set: u8) -> impl Iterator<Item = usize> {
    (0..2).filter(move |object| set & (1 << object) != 0)
}

fn of_set(set: u8, values: Values) -> Values {
    [0, 1].map(|object| if set & (1 << object) != 0 { values[object] } else { 0 })
}

/// A rule that is left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Broken {
    Nothing,
    FewPromises,
    AnswerEarly,
    ReadEarly,
    NoGrace,
    SilentTransfer,
    LateLease,
    ServeChanging,
    KeepChanged,
    ForgetOwn,
}

/// The threads, each with its mount, and how often other events may happen.
#[derive(Clone, Debug, Default)]
struct Scene {
    threads: Vec<(usize, Vec<Operation>)>,
    /// Mount 0 has read X.
    begins_cached: bool,
    ticks: u8,
    renewals: u8,
    restarts: u8,
    transfers: u8,
}

/// An answer to a fast read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Answer {
    values: Values,
    /// The number of the last change of each object.
    versions: Values,
    promise: u8,
    /// It waits until recalls up to this number are over.
    waits: Option<u8>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Replica {
    executed: u8,
    /// Leases, promises and recalls have numbers on one scale.
    number: u8,
    silent_until: u8,
    /// For each mount: its lease, until when, and the objects promised.
    leases: [(u8, u8, u8); CACHES],
    /// For each mount the objects recalled and the numbers of the first and last open recall.
    recalls: [(u8, u8, u8); CACHES],
    /// For each executed change the number up to which recalls must be over before it is answered,
    /// and the promised objects that it changed for its own mount.
    changes: [(u8, u8); OPERATIONS_MAX],
    /// For each thread the answer to its fast read.
    answers: [Option<Answer>; 4],
}

/// What a mount knows of the promises of one replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Sponsor {
    lease: u8,
    until: u8,
    recalled: Values,
    /// The answer to a renewal that is under way: its lease, and when it was asked for.
    renewed: Option<(u8, u8)>,
}

/// A cached answer: its values, and the number of each replica's promise.
type Known = (Values, [u8; REPLICAS]);

#[derive(Clone, Debug)]
struct State {
    now: u8,
    replicas: [Replica; REPLICAS],
    sponsors: [[Sponsor; REPLICAS]; CACHES],
    /// Cached answers of each mount, by the set of objects read.
    known: [[Option<Known>; 4]; CACHES],
    /// The ordered operations.
    log: Vec<u8>,
    /// For each thread the next operation, and whether it is under way.
    threads: Vec<(u8, bool)>,
    /// For each operation that began: those that were complete before, and its result.
    history: [Option<(u8, Option<Values>)>; OPERATIONS_MAX],
    /// Renewals, restarts and transfers that are left.
    left: [u8; 3],
}

impl State {
    /// Equal for states that differ only in the names of the replicas.
    fn fingerprint(&self) -> u64 {
        let promise = |known: &Option<Known>, id: usize| known.map(|(_, numbers)| numbers[id]);
        let of = |id: usize| {
            let promises = self.known.each_ref().map(|all| all.each_ref().map(|k| promise(k, id)));
            let mut hasher = DefaultHasher::new();
            (self.replicas[id], self.sponsors.map(|of| of[id]), promises).hash(&mut hasher);
            hasher.finish()
        };
        let mut replicas = [0, 1, 2].map(of);
        replicas.sort_unstable();
        let values = self.known.each_ref().map(|all| all.each_ref().map(|k| k.map(|k| k.0)));
        let mut hasher = DefaultHasher::new();
        (replicas, values, self.now, &self.log, &self.threads).hash(&mut hasher);
        (self.history, self.left).hash(&mut hasher);
        hasher.finish()
    }
}

struct Model {
    scene: Scene,
    broken: Broken,
    /// The thread of each operation, and the operation.
    operations: Vec<(usize, Operation)>,
}

impl Model {
    fn new(scene: Scene, broken: Broken) -> Self {
        let of = |(thread, (_, program)): (usize, &(usize, Vec<Operation>))| {
            program.iter().map(move |operation| (thread, *operation)).collect::<Vec<_>>()
        };
        let operations: Vec<_> = scene.threads.iter().enumerate().flat_map(of).collect();
        assert!(operations.len() <= OPERATIONS_MAX && scene.threads.len() <= 4);
        Self { scene, broken, operations }
    }

    fn is(&self, broken: Broken) -> bool {
        self.broken == broken
    }

    /// All leases have begun.
    fn first(&self) -> State {
        let replica = Replica { number: 1, leases: [(1, LEASE, 0); CACHES], ..Replica::default() };
        let sponsor = Sponsor { lease: 1, until: LEASE, ..Sponsor::default() };
        let Scene { threads, renewals, restarts, transfers, begins_cached, .. } = &self.scene;
        let mut state = State {
            now: 0,
            replicas: [replica; REPLICAS],
            sponsors: [[sponsor; REPLICAS]; CACHES],
            known: [[None; 4]; CACHES],
            log: Vec::new(),
            threads: vec![(0, false); threads.len()],
            history: [None; OPERATIONS_MAX],
            left: [*renewals, *restarts, *transfers],
        };
        if *begins_cached {
            state.known[0][usize::from(X)] = Some(([0; 2], [1; REPLICAS]));
            state.replicas.iter_mut().for_each(|replica| replica.leases[0].2 = X);
        }
        state
    }

    /// The number of the next operation of a thread, its mount, and the operation.
    fn next_of(&self, state: &State, thread: usize) -> Option<(usize, usize, Operation)> {
        let (mount, program) = &self.scene.threads[thread];
        let operation = *program.get(usize::from(state.threads[thread].0))?;
        let first = self.operations.iter().position(|(of, _)| *of == thread)?;
        Some((first + usize::from(state.threads[thread].0), *mount, operation))
    }

    fn mount_of(&self, operation: u8) -> usize {
        self.scene.threads[self.operations[usize::from(operation)].0].0
    }

    /// The values and versions after `executed` operations of the log.
    fn values(&self, state: &State, executed: u8) -> (Values, Values) {
        let (mut values, mut versions) = ([0; 2], [0; 2]);
        for (number, operation) in (1..=executed).zip(&state.log) {
            let operation = self.operations[usize::from(*operation)].1;
            operation.apply(&mut values);
            if !matches!(operation, Touch(_)) {
                each(operation.changed()).for_each(|object| versions[object] = number);
            }
        }
        (values, versions)
    }

    fn stands(&self, state: &State, mount: usize, set: u8, known: &Known) -> bool {
        let needed = if self.is(Broken::FewPromises) { ENOUGH - 1 } else { ENOUGH };
        let sponsors = state.sponsors[mount].iter().zip(known.1);
        let stands = |(sponsor, number): &(&Sponsor, u8)| {
            state.now < sponsor.until
                && *number >= sponsor.lease.max(1)
                && each(set).all(|object| sponsor.recalled[object] <= *number)
        };
        sponsors.filter(stands).count() >= needed
    }

    /// Whether an own operation under way may change one of these objects.
    fn is_changing(&self, state: &State, mount: usize, set: u8) -> bool {
        let changes = |thread: &usize| {
            let next = self.next_of(state, *thread).filter(|_| state.threads[*thread].1);
            next.is_some_and(|(_, of, operation)| of == mount && operation.changed() & set != 0)
        };
        (0..state.threads.len()).any(|thread| changes(&thread)) && !self.is(Broken::ServeChanging)
    }

    fn begin(state: &mut State, thread: usize, operation: usize) {
        let done = |(_, known): &(usize, &Option<(u8, Option<Values>)>)| {
            known.is_some_and(|(_, result)| result.is_some())
        };
        let before = state.history.iter().enumerate().filter(done);
        let before = before.fold(0, |before, (done, _)| before | 1 << done);
        state.history[operation] = Some((before, None));
        state.threads[thread].1 = true;
    }

    fn complete(state: &mut State, thread: usize, operation: usize, result: Values) {
        if let Some((_, known)) = &mut state.history[operation] {
            *known = Some(result);
        }
        state.threads[thread] = (state.threads[thread].0 + 1, false);
        state.replicas.iter_mut().for_each(|replica| replica.answers[thread] = None);
    }

    fn successors(&self, state: &State) -> Vec<State> {
        let mut next = Vec::new();
        (0..state.threads.len()).for_each(|thread| self.run(state, thread, &mut next));
        (0..REPLICAS).for_each(|id| self.step_replica(state, id, &mut next));
        if state.now < self.scene.ticks {
            next.push(State { now: state.now + 1, ..state.clone() });
        }
        next.iter_mut().for_each(|state| self.expire(state));
        next
    }

    fn run(&self, state: &State, thread: usize, next: &mut Vec<State>) {
        let Some((number, mount, operation)) = self.next_of(state, thread) else { return };
        let mut new = state.clone();
        if state.threads[thread].1 {
            match operation {
                Read(set) => self.answer_read(state, (thread, number), (mount, set), next),
                Write(..) | CopyXy | Touch(_) => self.answer_change(state, thread, number, next),
            }
            return;
        }
        Self::begin(&mut new, thread, number);
        if let Read(set) = operation {
            let known = state.known.get(mount).and_then(|known| known[usize::from(set)]);
            if let Some(known) = known
                && self.stands(state, mount, set, &known)
                && !self.is_changing(state, mount, set)
            {
                Self::complete(&mut new, thread, number, known.0);
            }
        } else {
            new.log.push(u8::try_from(number).expect("few operations"));
        }
        next.push(new);
    }

    /// Replicas answer a fast read in any state. It is complete when enough answers agree.
    fn answer_read(
        &self,
        state: &State,
        (thread, number): (usize, usize),
        (mount, set): (usize, u8),
        next: &mut Vec<State>,
    ) {
        for id in 0..REPLICAS {
            if state.replicas[id].answers[thread].is_none() {
                let mut new = state.clone();
                let (values, versions) = self.values(state, state.replicas[id].executed);
                let replica = &mut new.replicas[id];
                let mut promise = 0;
                if let Some((lease, _, promised)) = replica.leases.get_mut(mount)
                    && *lease > 0
                {
                    *promised |= set;
                    promise = replica.number;
                }
                let waits = (!self.is(Broken::ReadEarly)).then_some(replica.number);
                let (values, versions) = (of_set(set, values), of_set(set, versions));
                replica.answers[thread] = Some(Answer { values, versions, promise, waits });
                next.push(new);
            }
        }
        let answers = state.replicas.map(|replica| replica.answers[thread]);
        let told = |answer: &Answer| answer.waits.is_none();
        for one in answers.iter().flatten().filter(|answer| told(answer)) {
            let same =
                |other: &Answer| (other.values, other.versions) == (one.values, one.versions);
            if answers.iter().flatten().filter(|other| told(other) && same(other)).count() >= ENOUGH
            {
                let mut new = state.clone();
                if let Some(known) = new.known.get_mut(mount) {
                    // The last answer may come later, but its promise is made.
                    let promise =
                        |answer: Option<Answer>| answer.filter(same).map_or(0, |a| a.promise);
                    known[usize::from(set)] = Some((one.values, answers.map(promise)));
                }
                Self::complete(&mut new, thread, number, one.values);
                next.push(new);
            }
        }
        if answers.iter().all(Option::is_some) {
            // No answers agree, and the mount asks again.
            let mut new = state.clone();
            new.replicas.iter_mut().for_each(|replica| replica.answers[thread] = None);
            next.push(new);
        }
    }

    /// A change is complete when two replicas have answered it.
    fn answer_change(&self, state: &State, thread: usize, number: usize, next: &mut Vec<State>) {
        let place = state.log.iter().position(|of| usize::from(*of) == number);
        let place = place.expect("it is in the log");
        let may = |id: &usize| {
            let replica = &state.replicas[*id];
            usize::from(replica.executed) > place
                && (self.is(Broken::AnswerEarly)
                    || is_over(replica, replica.changes[place].0, state.now))
        };
        for first in (0..REPLICAS).filter(may) {
            for second in (first + 1..REPLICAS).filter(may) {
                let mut new = state.clone();
                for id in [first, second] {
                    let (at, changed) = state.replicas[id].changes[place];
                    let sponsors = new.sponsors.get_mut(self.scene.threads[thread].0);
                    if let Some(sponsors) = sponsors.filter(|_| !self.is(Broken::KeepChanged)) {
                        recall(&mut sponsors[id], changed, at);
                    }
                }
                Self::complete(&mut new, thread, number, [0; 2]);
                next.push(new);
            }
        }
    }

    fn step_replica(&self, state: &State, id: usize, next: &mut Vec<State>) {
        let replica = &state.replicas[id];
        let behind = usize::from(replica.executed) < state.log.len();
        if behind {
            let mut new = state.clone();
            self.execute(&mut new, id);
            next.push(new);
        }
        if behind && state.left[2] > 0 {
            let mut new = state.clone();
            new.left[2] -= 1;
            self.transfer(&mut new, id);
            next.push(new);
        }
        if state.left[1] > 0 {
            let mut new = state.clone();
            new.left[1] -= 1;
            let replica = &mut new.replicas[id];
            (replica.leases, replica.recalls) = Default::default();
            replica.number += 1;
            replica.silent_until = if self.is(Broken::NoGrace) { 0 } else { state.now + LEASE };
            let lost = |answer: &Option<Answer>| answer.is_some_and(|a| a.waits.is_some());
            replica.answers.iter_mut().filter(|a| lost(a)).for_each(|answer| *answer = None);
            next.push(new);
        }
        (0..CACHES).for_each(|mount| self.step_link(state, id, mount, next));
    }

    fn execute(&self, state: &mut State, id: usize) {
        let place = usize::from(state.replicas[id].executed);
        let operation = state.log[place];
        let changed = self.operations[usize::from(operation)].1.changed();
        let (own, replica) = (self.mount_of(operation), &mut state.replicas[id]);
        replica.executed += 1;
        if replica.leases.iter().any(|(.., promised)| promised & changed != 0) {
            replica.number += 1;
        }
        let mut told = 0;
        for mount in 0..CACHES {
            let hit = replica.leases[mount].2 & changed;
            if mount != own || self.is(Broken::ForgetOwn) {
                replica.leases[mount].2 &= !changed;
            }
            if mount == own {
                told = hit;
            } else if hit != 0 {
                open(replica, mount, hit);
            }
        }
        replica.changes[place] = (replica.number, told);
    }

    /// The replica fetches the latest state.
    fn transfer(&self, state: &mut State, id: usize) {
        let (last, replica) = (state.log.len(), &mut state.replicas[id]);
        replica.number += 1;
        let first = usize::from(replica.executed);
        replica.changes[first..last].fill((replica.number, X | Y));
        replica.executed = u8::try_from(last).expect("few operations");
        for mount in 0..CACHES {
            replica.leases[mount].2 = 0;
            if replica.leases[mount].0 > 0 && !self.is(Broken::SilentTransfer) {
                open(replica, mount, X | Y);
            }
        }
    }

    /// A mount handles the open recalls, or renews its lease.
    fn step_link(&self, state: &State, id: usize, mount: usize, next: &mut Vec<State>) {
        let (objects, _, last) = state.replicas[id].recalls[mount];
        if objects != 0 {
            let mut new = state.clone();
            recall(&mut new.sponsors[mount][id], objects, last);
            new.replicas[id].recalls[mount] = (0, 0, 0);
            next.push(new);
        }
        let sponsor = &state.sponsors[mount][id];
        let used = self.scene.threads.iter().any(|(of, _)| *of == mount);
        if used && state.left[0] > 0 && sponsor.renewed.is_none() && state.now > 0 {
            let mut new = state.clone();
            new.left[0] -= 1;
            let (replica, has) = (&mut new.replicas[id], state.now < sponsor.until);
            if !has || replica.leases[mount].0 == 0 {
                replica.number += 1;
                replica.leases[mount] = (replica.number, 0, 0);
                replica.recalls[mount] = (0, 0, 0);
            }
            replica.leases[mount].1 = state.now + LEASE;
            let renewed = Some((replica.leases[mount].0, state.now));
            new.sponsors[mount][id].renewed = renewed;
            next.push(new);
        }
        if let Some((lease, asked)) = sponsor.renewed {
            let mut new = state.clone();
            let from = if self.is(Broken::LateLease) { state.now } else { asked };
            let until = from + LEASE;
            new.sponsors[mount][id] = Sponsor { lease, until, renewed: None, ..*sponsor };
            next.push(new);
        }
    }

    /// Ends leases that are over at replicas, and releases the answers that need not wait.
    fn expire(&self, state: &mut State) {
        let now = state.now;
        for replica in &mut state.replicas {
            for mount in 0..CACHES {
                if replica.leases[mount].1 <= now {
                    replica.leases[mount] = (0, 0, 0);
                    replica.recalls[mount] = (0, 0, 0);
                }
            }
            let seen = *replica;
            for answer in replica.answers.iter_mut().flatten() {
                answer.waits = answer.waits.filter(|number| !is_over(&seen, *number, now));
            }
        }
    }

    /// Whether there is an order of the operations that explains all results (Herlihy & Wing).
    fn is_linearizable(&self, state: &State) -> bool {
        let mut failed = HashSet::new();
        self.explains(state, 0, [0; 2], &mut failed)
    }

    fn explains(
        &self,
        state: &State,
        placed: u8,
        values: Values,
        failed: &mut HashSet<(u8, Values)>,
    ) -> bool {
        let known = |operation: usize| state.history[operation];
        let open = (0..self.operations.len()).filter(|operation| placed & (1 << operation) == 0);
        let open: Vec<usize> = open.filter(|operation| known(*operation).is_some()).collect();
        let is_done = |operation: &usize| known(*operation).is_some_and(|(_, end)| end.is_some());
        if !open.iter().any(is_done) {
            return true;
        }
        if !failed.insert((placed, values)) {
            return false;
        }
        open.iter().any(|number| {
            let Some((before, end)) = known(*number) else { return false };
            let operation = self.operations[*number].1;
            let fits =
                before & !placed == 0 && end.is_none_or(|end| end == operation.result(values));
            let mut after = values;
            operation.apply(&mut after);
            fits && self.explains(state, placed | 1 << number, after, failed)
        })
    }

    fn is_over(&self, state: &State) -> bool {
        (0..state.threads.len()).all(|thread| self.next_of(state, thread).is_none())
    }

    /// Explores all states. Returns how many there are, or a state that is not linearizable.
    fn explore(&self) -> Result<usize, Box<State>> {
        let first = self.first();
        let mut seen = HashSet::from([first.fingerprint()]);
        let mut queue = VecDeque::from([first]);
        while let Some(state) = queue.pop_front() {
            for next in self.successors(&state) {
                if !seen.insert(next.fingerprint()) {
                    continue;
                }
                if next.history != state.history && !self.is_linearizable(&next) {
                    return Err(Box::new(next));
                }
                // Nothing that follows the last operation is seen by anybody.
                if !self.is_over(&next) {
                    queue.push_back(next);
                }
            }
        }
        Ok(seen.len())
    }
}

/// Whether a replica may send answers that wait for recalls up to this number.
fn is_over(replica: &Replica, number: u8, now: u8) -> bool {
    let open = replica.recalls.iter().filter(|(objects, ..)| *objects != 0);
    now >= replica.silent_until && open.map(|(_, first, _)| *first).all(|first| first > number)
}

fn open(replica: &mut Replica, mount: usize, objects: u8) {
    let (before, first, _) = replica.recalls[mount];
    let first = if before == 0 { replica.number } else { first };
    replica.recalls[mount] = (before | objects, first, replica.number);
}

fn recall(sponsor: &mut Sponsor, objects: u8, number: u8) {
    each(objects)
        .for_each(|object| sponsor.recalled[object] = sponsor.recalled[object].max(number));
}

/// The mount without a cache.
const PLAIN: usize = CACHES;

/// A scene that begins when mount 0 has read X.
fn scene(threads: &[(usize, &[Operation])]) -> Scene {
    let threads = threads.iter().map(|(mount, program)| (*mount, program.to_vec())).collect();
    Scene { threads, begins_cached: true, ..Scene::default() }
}

fn sharing() -> Scene {
    scene(&[(0, &[Read(X)]), (1, &[Read(X)]), (PLAIN, &[Write(X, 1)])])
}

/// Mount 0 reads X, and another thread there changes it.
fn own_change() -> Scene {
    let threads = scene(&[(0, &[Read(X), Read(X)]), (0, &[Write(X, 1)])]);
    Scene { begins_cached: false, ..threads }
}

/// What mount 1 reads tells it of the change by mount 0.
fn seen_change() -> Scene {
    scene(&[(0, &[Read(X)]), (0, &[Write(X, 1)]), (1, &[Read(X)])])
}

/// Answers from before and after a change by mount 0 agree. Then another mount changes X.
fn unseen_change() -> Scene {
    let threads = scene(&[(0, &[Read(X), Read(X)]), (0, &[Touch(X)]), (PLAIN, &[Write(X, 1)])]);
    Scene { begins_cached: false, ..threads }
}

fn restart() -> Scene {
    Scene { restarts: 2, ..scene(&[(0, &[Read(X), Read(X)]), (PLAIN, &[Write(X, 1)])]) }
}

fn transfer() -> Scene {
    Scene { transfers: 2, ..scene(&[(0, &[Read(X), Read(X)]), (PLAIN, &[Write(X, 1)])]) }
}

fn time() -> Scene {
    Scene { ticks: 3, renewals: 2, ..scene(&[(0, &[Read(X)]), (PLAIN, &[Write(X, 1)])]) }
}

#[test]
fn no_cached_answer_is_stale_in_any_state() {
    let two = scene(&[(0, &[Read(X)]), (PLAIN, &[Read(X | Y)]), (PLAIN, &[Write(X | Y, 1)])]);
    let copy = scene(&[(0, &[Read(X)]), (PLAIN, &[Write(X, 1), CopyXy, Read(Y)])]);
    let back = scene(&[(0, &[Read(X), Read(X)]), (PLAIN, &[Write(X, 1), Write(X, 0)])]);
    for (name, scene) in [
        ("sharing", sharing()),
        ("own change", own_change()),
        ("seen change", seen_change()),
        ("unseen change", unseen_change()),
        ("restart", restart()),
        ("transfer", transfer()),
        ("time", time()),
        ("two objects", two),
        ("copy", copy),
        ("back and forth", back),
    ] {
        let states = Model::new(scene, Broken::Nothing).explore();
        println!("{name}: {:?} states", states.as_ref().ok());
        assert!(states.as_ref().is_ok_and(|states| *states > 100), "{name}: {states:#?}");
    }
}

#[test]
fn the_model_notices_each_rule_that_is_left_out() {
    for (broken, scene) in [
        (Broken::FewPromises, sharing()),
        (Broken::AnswerEarly, sharing()),
        (Broken::ReadEarly, sharing()),
        (Broken::ServeChanging, seen_change()),
        (Broken::KeepChanged, own_change()),
        (Broken::ForgetOwn, unseen_change()),
        (Broken::NoGrace, restart()),
        (Broken::SilentTransfer, transfer()),
        (Broken::LateLease, time()),
    ] {
        assert!(Model::new(scene, broken).explore().is_err(), "{broken:?}");
    }
}
