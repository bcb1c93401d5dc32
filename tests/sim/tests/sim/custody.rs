//! An exhaustive model of the custody of locks (decision 0030): one exclusive lock in a directory,
//! a mount that may keep it itself, and another that knows of no custody.
//!
//! In no state may two programs be able to write under the lock. And from every state the other
//! mount must be able to get the lock, without the end of a session whose mount lives.
//!
//! The replicas are one correct server. Requests about the custody are late, lose their answers, or
//! are given up and executed afterwards. Other requests take no time, and leases are exact
//! (`caches.rs`). Waits and limits are left out, and of the log all but the name of the file.

use std::collections::HashMap;

/// A rule that is left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Broken {
    Nothing,
    /// The custody ends with a delegation that ends in this way.
    EndsWith(End),
    /// It stays when the session ends in this way.
    Outlives(End),
    /// The mount grants locks although replicas of level 2 have refused.
    IgnoresLevel,
    /// The replicas execute a lock of the mount that arrives during its custody.
    OwnLocksPass,
    /// They delegate during a custody. A holder of release da18de4 grants locks by itself.
    DelegatesMeanwhile,
    /// The mount begins without the locks that it had.
    TakesNothing,
    ReturnsNothing,
    NoFence,
    /// It grants the lock of a file whose name is only in its log.
    IgnoresNames,
    /// It does not repeat a request that has failed.
    NoRetry,
    /// It returns a custody only when it learns that the delegation has ended.
    NeverIdle,
    /// It goes on with a custody in its next session.
    KeepsAfterSession,
}

/// The ways in which a delegation ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    /// By itself or after a recall: for another mount, a full disk, a snapshot or a new policy.
    Return,
    /// After such a recall, which the holder may not have heard.
    Reclaim,
    RefusedEntry,
    /// The client is refused for a while, and its session goes on.
    Revocation,
    /// It is closed or expires.
    Session,
    /// Another cluster begins with this state, and without the mount.
    Restore,
}

const WITHIN_SESSION: [End; 4] = [End::Return, End::Reclaim, End::RefusedEntry, End::Revocation];

/// Who has the lock or the delegation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Who {
    Mount,
    Other,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Request {
    Take,
    Return(Option<Who>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Message {
    Request(Request),
    Taken(Option<Who>),
    /// The custody was refused or returned.
    Ended,
}

/// What the mount knows of its custody, and of the lock in it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Custody {
    #[default]
    None,
    Taking,
    Taken(Option<Who>),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Replicas {
    has_level_3: bool,
    delegation: Option<Who>,
    has_custody: bool,
    lock: Option<Who>,
    is_revoked: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Session {
    #[default]
    Open,
    /// The mount has not heard of it. The replicas execute none of its writes.
    Closed,
    /// The mount has died, and its session has not expired yet.
    Orphaned,
    Gone,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    replicas: Replicas,
    session: Session,
    custody: Custody,
    is_returning: bool,
    /// The mount has put another file under the name, which the replicas do not know yet.
    has_new_name: bool,
    under_way: Option<Message>,
    given_up: Option<Request>,
    /// Whether the program of each mount was told that it has the lock.
    relies: [bool; 2],
}

/// The states that follow one, each with its step and whether that is sure to happen some time.
struct Steps {
    from: State,
    broken: Broken,
    next: Vec<(State, &'static str, bool)>,
}

impl State {
    fn execute(&mut self, request: Request, broken: Broken) -> Message {
        let replicas = &mut self.replicas;
        let is_holder = replicas.delegation == Some(Who::Mount);
        match request {
            Request::Take if replicas.has_custody || is_holder && replicas.has_level_3 => {
                replicas.has_custody = true;
                Message::Taken(replicas.lock.filter(|_| broken != Broken::TakesNothing))
            }
            Request::Take if is_holder && broken == Broken::IgnoresLevel => Message::Taken(None),
            Request::Return(lock) if replicas.has_custody => {
                (replicas.has_custody, replicas.lock) = (false, lock);
                Message::Ended
            }
            Request::Take | Request::Return(_) => Message::Ended,
        }
    }

    fn end(&mut self, end: End, broken: Broken) {
        self.replicas.delegation.take_if(|who| *who == Who::Mount);
        self.replicas.has_custody &= broken != Broken::EndsWith(end);
        // With the log, the name is lost. It leads to the former file, which has no lock.
        if std::mem::take(&mut self.has_new_name)
            && end != End::Return
            && let Custody::Taken(lock) = &mut self.custody
        {
            *lock = None;
        }
        match end {
            End::Return | End::RefusedEntry => self.give_back(),
            End::Reclaim => {}
            End::Revocation => self.replicas.is_revoked = true,
            End::Session | End::Restore => {
                self.replicas.has_custody &= broken == Broken::Outlives(end);
                self.replicas.lock.take_if(|who| *who == Who::Mount);
                (self.relies[0], self.given_up) = (false, None);
                if end == End::Session && self.session == Session::Open {
                    self.session = Session::Closed;
                } else {
                    self.lose_mount(Session::Gone);
                }
            }
        }
    }

    fn lose_mount(&mut self, session: Session) {
        let (replicas, relies) = (self.replicas, [false, self.relies[1]]);
        *self = Self { replicas, session, relies, ..Self::default() };
    }

    fn give_back(&mut self) {
        self.is_returning = self.custody != Custody::None;
    }

    /// A program takes the lock if it is free, or releases its own. Returns who has it then.
    fn toggle(&mut self, who: Who, lock: Option<Who>) -> Option<Who> {
        let relies = &mut self.relies[who as usize];
        *relies = !*relies && lock.is_none();
        if *relies { Some(who) } else { lock.filter(|holder| *holder != who) }
    }

    fn is_connected(&self) -> bool {
        self.session == Session::Open && !self.replicas.is_revoked
    }
}

impl Steps {
    fn add(&mut self, (name, is_sure): (&'static str, bool), change: impl FnOnce(&mut State)) {
        let mut next = self.from;
        change(&mut next);
        self.next.push((next, name, is_sure));
    }

    fn will(&mut self, name: &'static str, can: bool, change: impl FnOnce(&mut State)) {
        if can {
            self.add((name, true), change);
        }
    }

    fn may(&mut self, name: &'static str, can: bool, change: impl FnOnce(&mut State)) {
        if can {
            self.add((name, false), change);
        }
    }

    /// A program that has the lock releases it some time.
    fn of_programs(&mut self) {
        let (now @ State { replicas, relies, .. }, broken) = (self.from, self.broken);
        let is_holder = |who| replicas.delegation == Some(who);
        let may_replace = is_holder(Who::Mount) && now.is_connected() && !relies[0];
        self.may("the mount replaces the file", may_replace, |it| it.has_new_name = true);
        self.will("its log arrives", now.is_connected(), |it| it.has_new_name = false);
        if let Custody::Taken(lock) = now.custody
            && (!now.has_new_name || broken == Broken::IgnoresNames)
            && !now.is_returning
            && is_holder(Who::Mount)
        {
            self.add(("the mount locks or unlocks by itself", relies[0]), |it| {
                it.custody = Custody::Taken(it.toggle(Who::Mount, lock));
            });
        }
        // Such a request may have been sent at any earlier time.
        let passes = !replicas.has_custody || broken == Broken::OwnLocksPass;
        if now.is_connected() && !now.has_new_name && !is_holder(Who::Other) && passes {
            self.add(("the mount locks or unlocks at the replicas", relies[0]), |it| {
                it.replicas.lock = it.toggle(Who::Mount, replicas.lock);
            });
        }
        let passes = is_holder(Who::Other) || !is_holder(Who::Mount) && !replicas.has_custody;
        self.will("the other locks or unlocks", passes, |it| {
            it.replicas.lock = it.toggle(Who::Other, replicas.lock);
        });
    }

    fn of_mount(&mut self) {
        let (now, broken) = (self.from, self.broken);
        let lives = matches!(now.session, Session::Open | Session::Closed);
        self.may("it wants custody", lives && now.custody == Custody::None, |it| {
            it.custody = Custody::Taking;
        });
        self.add(("it gives custody up", broken != Broken::NeverIdle), State::give_back);
        let request = match now.custody {
            Custody::Taking => Some(Request::Take),
            Custody::Taken(lock) if now.is_returning => {
                Some(Request::Return(lock.filter(|_| broken != Broken::ReturnsNothing)))
            }
            Custody::None | Custody::Taken(_) => None,
        };
        let is_clear = now.given_up.is_none() || broken == Broken::NoFence;
        self.will("it asks", now.under_way.is_none() && is_clear, |it| {
            it.under_way = request.map(Message::Request);
        });
        self.will("its request goes on", now.is_connected(), |it| match it.under_way.take() {
            Some(Message::Request(request)) => it.under_way = Some(it.execute(request, broken)),
            Some(Message::Taken(lock)) => it.custody = Custody::Taken(lock),
            Some(Message::Ended) => (it.custody, it.is_returning) = (Custody::None, false),
            None => {}
        });
        self.may("its request fails", now.under_way.is_some(), |it| {
            if let Some(Message::Request(request)) = it.under_way.take() {
                it.given_up = Some(request);
            }
            if broken == Broken::NoRetry {
                (it.custody, it.is_returning) = (Custody::None, false);
            }
        });
        self.will("one that has failed is executed", now.is_connected(), |it| {
            if let Some(request) = it.given_up.take() {
                it.execute(request, broken);
            }
        });
        // What it had queued is sent in the new one.
        self.will("it opens a new session", now.session == Session::Closed, |it| {
            it.session = Session::Open;
            if broken != Broken::KeepsAfterSession {
                it.give_back();
            }
        });
        self.may("it dies", now.session == Session::Open, |it| it.lose_mount(Session::Orphaned));
    }

    fn of_replicas(&mut self) {
        let (now @ State { replicas, .. }, broken) = (self.from, self.broken);
        self.may("the level rises", true, |it| it.replicas.has_level_3 = true);
        let is_vacant = replicas.delegation.is_none()
            && (!replicas.has_custody || broken == Broken::DelegatesMeanwhile);
        for (who, asks) in [(Who::Mount, now.is_connected()), (Who::Other, true)] {
            let is_granted = asks && is_vacant && replicas.lock.is_none_or(|holder| holder == who);
            self.may("a delegation begins", is_granted, |it| it.replicas.delegation = Some(who));
        }
        self.will("that of the other ends", replicas.delegation == Some(Who::Other), |it| {
            it.replicas.delegation = None;
        });
        for end in WITHIN_SESSION.into_iter().filter(|_| replicas.delegation == Some(Who::Mount)) {
            self.add(("that of the mount ends", end == End::Reclaim), |it| it.end(end, broken));
        }
        // Otherwise the mount is as good as dead.
        self.will("its access is restored", true, |it| it.replicas.is_revoked = false);
        if let Session::Open | Session::Orphaned = now.session {
            let expires = now.session == Session::Orphaned;
            self.add(("its session ends", expires), |it| it.end(End::Session, broken));
            self.may("a backup is restored", true, |it| it.end(End::Restore, broken));
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Harm {
    TwoWriters,
    Blocked,
}

/// The number of states, or what goes wrong after which steps.
fn explore(broken: Broken) -> Result<usize, (Harm, Vec<&'static str>)> {
    let mut states = vec![(State::default(), Vec::new())];
    let mut indexes = HashMap::from([(State::default(), 0)]);
    let (mut sure_from, mut at) = (HashMap::<usize, Vec<usize>>::new(), 0);
    while let Some((from, way)) = states.get(at).cloned() {
        if from.relies == [true; 2] {
            return Err((Harm::TwoWriters, way));
        }
        let mut steps = Steps { from, broken, next: Vec::new() };
        steps.of_programs();
        steps.of_mount();
        steps.of_replicas();
        for (next, name, is_sure) in steps.next {
            let index = *indexes.entry(next).or_insert_with(|| {
                states.push((next, [&way[..], &[name]].concat()));
                states.len() - 1
            });
            sure_from.entry(index).or_default().extend(is_sure.then_some(at));
        }
        at += 1;
    }
    let mut is_live = vec![false; states.len()];
    let mut open: Vec<usize> = (0..states.len()).filter(|at| states[*at].0.relies[1]).collect();
    while let Some(at) = open.pop() {
        is_live[at] = true;
        open.extend(sure_from.remove(&at).unwrap_or_default());
    }
    let blocked = is_live.iter().position(|is_live| !is_live);
    blocked.map_or(Ok(states.len()), |at| Err((Harm::Blocked, states[at].1.clone())))
}

#[test]
fn no_state_has_two_writers_or_blocks_the_lock_for_good() {
    let states = explore(Broken::Nothing);
    println!("{states:?}");
    assert!(states.as_ref().is_ok_and(|states| *states > 500), "{states:#?}");
}

#[test]
fn the_model_notices_each_rule_of_custody_that_is_left_out() {
    let harm = |broken| explore(broken).map_err(|(harm, _)| harm);
    let others = [
        Broken::IgnoresLevel,
        Broken::OwnLocksPass,
        Broken::DelegatesMeanwhile,
        Broken::TakesNothing,
        Broken::ReturnsNothing,
        Broken::NoFence,
        Broken::IgnoresNames,
        Broken::KeepsAfterSession,
    ];
    for broken in WITHIN_SESSION.map(Broken::EndsWith).into_iter().chain(others) {
        assert_eq!(harm(broken), Err(Harm::TwoWriters), "{broken:?}");
    }
    for broken in [Broken::Outlives(End::Restore), Broken::NeverIdle] {
        assert_eq!(harm(broken), Err(Harm::Blocked), "{broken:?}");
    }
    for broken in [Broken::Outlives(End::Session), Broken::NoRetry] {
        assert!(harm(broken).is_err(), "{broken:?}");
    }
}
