//! An exhaustive model of answers that clients get before a batch is known to be decided: every
//! state that the correct replicas can reach, with a faulty one among them.
//!
//! A replica *accepts* a batch, and *prepares* it when q replicas accepted it. A client believes
//! the answer of q replicas that prepared the batch in one view. On the fast path, replicas already
//! answer when they have accepted it, and a client believes that of all of them ([`Answers`]).
//!
//! Checked in every state:
//! - no two batches are believed for one number;
//! - every later view begins with what was believed, so that no replica undoes it;
//! - no client reads a state from before a change that another one believes ([`Scene::Reads`]).
//!
//! Every simplification favours the faulty replica. It is the primary of every view, and may send
//! each replica another proposal and another NEW-VIEW. It votes for everything, and its
//! VIEW-CHANGEs contain anything. Messages arrive at any time or never, and a replica may leave its
//! view at any time. So a state consists of the correct replicas, in any order.
//!
//! Left out is time. Checkpoints, state transfer and changes of the members are in `tests/epochs`.
//! That views can begin at all, with the proofs by which replicas forget batches that were never
//! decided, is checked by `tests/views.rs`. What happens to a number depends on others only where a
//! view begins, and in what an answer follows from. Those scenes have two numbers, and fewer
//! proposals to keep them small.
//!
//! The program's own function `choose` begins the views.
//!
//! With `BFTFS_ALL_STATES=1`, the large scenes are explored, too. That takes two minutes.

mod choice;
mod explore;
mod replica;
#[path = "../said/mod.rs"]
mod said;
#[path = "../search/mod.rs"]
mod search;
mod steps;
#[path = "../said/vote.rs"]
mod vote;

use bftfs_proto::replica::Fault;

use explore::explore;

/// When replicas answer, and whose equal answers a client believes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Answers {
    /// When they have prepared the batch: those of q replicas.
    Prepared,
    /// The fast path: when they have accepted the batch, those of all replicas. Those of q that
    /// have prepared it suffice, too.
    Accepted,
}

/// What is explored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scene {
    /// Two batches are proposed for one number.
    Number,
    /// Replicas also execute the batch, crash, return to the state before it, and answer reads.
    Reads,
    /// Two numbers. Only one batch is proposed for the second.
    Numbers,
    /// Two numbers. In view 0 only the second is proposed, and later only the first.
    Gap,
}

/// A rule that is broken intentionally.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Broken {
    /// Answers count together whatever view they are from.
    AnyView,
    /// Answers count together whatever batches they follow from.
    AnyHistory,
    /// One answer too few is believed.
    OneShort,
    /// A replica may forget in a crash what it accepted. So may a primary whose PRE-PREPARE counts
    /// as its vote.
    ForgetAccepted,
    /// A replica may forget in a crash what it prepared.
    ForgetPrepared,
    /// A rule of the choice with which a view begins.
    Choice(Fault),
    /// Null batches at the end of a choice are treated as free numbers.
    CutNulls,
    /// After a crash, reads are answered at once.
    NoBarrier,
    /// After a crash, reads wait only for what was prepared.
    LowBarrier,
}

/// A cluster and its rules.
#[derive(Clone, Copy, Debug)]
struct Rules {
    replicas: usize,
    views: u8,
    scene: Scene,
    answers: Answers,
    broken: Option<Broken>,
}

impl Rules {
    /// Four replicas, three views, and every rule obeyed.
    const fn new(answers: Answers, scene: Scene) -> Self {
        // A gap needs three views to do harm. Otherwise, two numbers have too many states for that.
        let views = if matches!(scene, Scene::Numbers) { 2 } else { 3 };
        Self { replicas: 4, views, scene, answers, broken: None }
    }

    const fn numbers(&self) -> usize {
        match self.scene {
            Scene::Number | Scene::Reads => 1,
            Scene::Numbers | Scene::Gap => 2,
        }
    }

    fn is_broken(&self, rule: Broken) -> bool {
        self.broken == Some(rule)
    }
}

#[test]
fn what_a_client_believes_is_kept() {
    let is_patient = std::env::var_os("BFTFS_ALL_STATES").is_some();
    let fewer = |rules| Rules { views: 2, ..rules };
    let (prepared, accepted) = (Answers::Prepared, Answers::Accepted);
    let seven = Rules { replicas: 7, ..fewer(Rules::new(accepted, Scene::Number)) };
    // What a client believes of prepared batches, it also believes on the fast path.
    let small = [
        Rules::new(accepted, Scene::Number),
        Rules { replicas: 5, ..seven },
        fewer(Rules::new(prepared, Scene::Reads)),
        fewer(Rules::new(accepted, Scene::Reads)),
    ];
    let large = [Rules::new(accepted, Scene::Numbers), seven];
    for rules in small.into_iter().chain(large.into_iter().filter(|_| is_patient)) {
        let states = explore(rules).unwrap_or_else(|found| panic!("{rules:?}: {found}"));
        println!("{rules:?}: {states} states");
    }
}

/// Negative controls.
#[test]
fn each_broken_rule_is_noticed() {
    let (prepared, accepted) = (Answers::Prepared, Answers::Accepted);
    let two = "number 1 has two batches";
    let undone = "number 1 begins a later view without";
    let old = "a read returns an old state";
    for (answers, scene, broken, expected) in [
        (prepared, Scene::Number, Broken::ForgetAccepted, undone),
        (prepared, Scene::Number, Broken::ForgetPrepared, undone),
        (prepared, Scene::Reads, Broken::NoBarrier, old),
        (accepted, Scene::Number, Broken::AnyView, two),
        (accepted, Scene::Number, Broken::OneShort, undone),
        (accepted, Scene::Number, Broken::ForgetAccepted, undone),
        (accepted, Scene::Number, Broken::ForgetPrepared, undone),
        (accepted, Scene::Number, Broken::Choice(Fault::IgnoreAccepted), undone),
        (accepted, Scene::Number, Broken::Choice(Fault::PreparedFirst), undone),
        (accepted, Scene::Number, Broken::Choice(Fault::SkipPrepared), undone),
        (accepted, Scene::Number, Broken::Choice(Fault::SameView), undone),
        (accepted, Scene::Number, Broken::Choice(Fault::AnyLater), undone),
        (accepted, Scene::Gap, Broken::CutNulls, undone),
        (accepted, Scene::Numbers, Broken::AnyHistory, "number 2 follows from what"),
        (accepted, Scene::Reads, Broken::LowBarrier, old),
    ] {
        let rules = Rules { broken: Some(broken), ..Rules::new(answers, scene) };
        let found = explore(rules).expect_err(&format!("{rules:?}"));
        assert!(found.starts_with(expected), "{rules:?}: {found}");
    }
}
