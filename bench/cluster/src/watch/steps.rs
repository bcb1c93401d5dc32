//! Joins equal messages to steps, and puts these into words.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::fmt;

use bftfs_ops::trace::{Answered, Party, TraceEvent, Traced, TracedBatch, TracedCall};

/// The titles of the columns.
pub(super) const HEADER: &str = "      ms  message      from       to";
/// So many of the latest requests and proposals are remembered.
const RECENT_MAX: usize = 1024;

/// Equal messages, or an event at some replicas: a line of the output.
#[derive(Debug)]
pub(super) struct Step {
    /// The time of the first, in nanoseconds. Once taken, since the first step.
    pub at: u64,
    pub kind: &'static str,
    pub text: String,
    /// Senders and receivers. They are the same for an event that is no message.
    pub arrows: Arrows,
}

type Arrows = BTreeSet<(Party, Party)>;

/// The steps that have not been shown.
#[derive(Debug, Default)]
pub(super) struct Steps {
    open: HashMap<Traced, (u64, Arrows)>,
    notes: Vec<Step>,
    origin: Option<u64>,
    /// A reply does not name its operation.
    calls: VecDeque<TracedCall>,
    proposals: VecDeque<(Party, TracedBatch)>,
}

impl Steps {
    pub(super) fn add(&mut self, TraceEvent { at, from, to, what }: TraceEvent) {
        let (first, arrows) = self.open.entry(what).or_insert((at, Arrows::new()));
        *first = at.min(*first);
        arrows.insert((from, to));
    }

    /// Adds a remark about a replica.
    pub(super) fn note(&mut self, at: u64, replica: u32, kind: &'static str, text: &str) {
        self.notes.push(remark(at, Party::Replica(replica), kind, text.to_owned()));
    }

    /// Takes the steps that began up to this time, in their order.
    pub(super) fn take(&mut self, until: u64) -> Vec<Step> {
        let mut due: Vec<_> = self.open.extract_if(|_, (at, _)| *at <= until).collect();
        due.sort_by_key(|(_, (at, _))| *at);
        let mut steps: Vec<_> = self.notes.extract_if(.., |note| note.at <= until).collect();
        for run in due.chunk_by(|(a, (_, one)), (b, (_, other))| one == other && follows(a, b)) {
            let (what, (at, arrows)) = run[0].clone();
            let (kind, mut text) = self.describe(&what);
            if let Traced::Prepare(TracedBatch { view, seq, .. })
            | Traced::Commit(TracedBatch { view, seq, .. }) = &what
                && run.len() > 1
            {
                text = format!("view {view}, batches {seq}-{}", seq + (run.len() as u64 - 1));
            }
            let senders: BTreeSet<_> = arrows.iter().map(|(from, _)| *from).collect();
            steps.push(Step { at, kind, text, arrows });
            if let Traced::PrePrepare { batch, .. } = what {
                steps.extend(senders.into_iter().filter_map(|from| self.judge(at, from, &batch)));
            }
        }
        steps.sort_by_key(|step| step.at);
        for step in &mut steps {
            step.at = step.at.saturating_sub(*self.origin.get_or_insert(step.at));
        }
        steps
    }

    /// Compares a proposal with the earlier ones of its sender.
    fn judge(&mut self, at: u64, from: Party, batch: &TracedBatch) -> Option<Step> {
        let proposal = (from, batch.clone());
        if self.proposals.contains(&proposal) {
            return None;
        }
        let TracedBatch { view, seq, digest } = batch;
        let mut earlier = self.proposals.iter();
        let rival = earlier.find(|(by, it)| (*by, &it.view, it.seq) == (from, view, *seq));
        let text =
            rival.map(|(_, it)| format!("proposed {} and {digest} as batch {seq}", it.digest));
        remember(&mut self.proposals, proposal);
        Some(remark(at, from, "EQUIVOCATION", text?))
    }

    fn describe(&mut self, what: &Traced) -> (&'static str, String) {
        let mut requested = |kind, call: &TracedCall| {
            remember(&mut self.calls, call.clone());
            (kind, call.operation.clone())
        };
        match what {
            Traced::Request(call) => requested("request", call),
            Traced::ReadOnly(call) => requested("read-only", call),
            Traced::Relay(call) => requested("relay", call),
            Traced::PrePrepare { batch, requests } => {
                let plural = if *requests == 1 { "" } else { "s" };
                ("pre-prepare", format!("{}: {requests} request{plural}", named(batch)))
            }
            Traced::Prepare(batch) => ("prepare", named(batch)),
            Traced::Commit(batch) => ("commit", named(batch)),
            Traced::Reply { tag, answered } => {
                let call = self.calls.iter().rfind(|call| call.tag == *tag);
                let operation = call.map_or("an earlier request", |call| &call.operation);
                let when = match answered {
                    Answered::Unordered => "not ordered",
                    Answered::Accepted => "tentative, after pre-prepare",
                    Answered::Prepared => "tentative, after prepare",
                    Answered::Committed => "after commit",
                };
                ("reply", format!("{operation} ({when})"))
            }
            Traced::Decided { seq, digest } => ("decided", format!("batch {seq} ({digest})")),
            Traced::Checkpoint { seq, state } => {
                ("checkpoint", format!("state {state} after batch {seq}"))
            }
            Traced::Stable { seq, state, signers } => {
                ("stable", format!("state {state} after batch {seq}, signed by {}", list(signers)))
            }
            Traced::Suspect { view } => ("suspect", format!("the primary of view {view}")),
            Traced::ViewChange { view, stable, prepared } => {
                let prepared = batches(prepared);
                ("view-change", format!("to view {view}: checkpoint {stable}, prepared {prepared}"))
            }
            Traced::NewView { view, senders, stable, carried, null } => {
                let (senders, carried) = (list(senders), batches(carried));
                let mut text =
                    format!("view {view} from {senders}: checkpoint {stable}, carries {carried}");
                if !null.is_empty() {
                    text += &format!(", null {}", batches(null));
                }
                ("new-view", text)
            }
        }
    }
}

/// Whether these are votes of one kind and view, for a batch and the next.
fn follows(first: &Traced, next: &Traced) -> bool {
    let ((Traced::Prepare(a), Traced::Prepare(b)) | (Traced::Commit(a), Traced::Commit(b))) =
        (first, next)
    else {
        return false;
    };
    a.view == b.view && a.seq.checked_add(1) == Some(b.seq)
}

fn remark(at: u64, about: Party, kind: &'static str, text: String) -> Step {
    Step { at, kind, text, arrows: [(about, about)].into() }
}

fn remember<T>(recent: &mut VecDeque<T>, item: T) {
    if recent.len() == RECENT_MAX {
        recent.pop_front();
    }
    recent.push_back(item);
}

fn named(TracedBatch { view, seq, digest }: &TracedBatch) -> String {
    format!("view {view}, batch {seq} ({digest})")
}

fn list(items: impl IntoIterator<Item: ToString>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(" ")
}

/// Sequence numbers, with runs shortened: `batches 1-3 5`.
fn batches(numbers: &[u64]) -> String {
    let runs = numbers.chunk_by(|a, b| a.checked_add(1) == Some(*b)).map(|run| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => list(run),
    });
    match numbers {
        [] => "no batch".to_owned(),
        [one] => format!("batch {one}"),
        _ => format!("batches {}", list(runs)),
    }
}

impl Step {
    /// Its time in milliseconds.
    pub(super) fn millis(&self) -> String {
        format!("{}.{}", self.at / 1_000_000, self.at / 100_000 % 10)
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = |parties: BTreeSet<Party>| {
            list(parties.into_iter().map(|party| match party {
                Party::Client(id) => format!("client {id}"),
                Party::Replica(id) => id.to_string(),
            }))
        };
        let from = names(self.arrows.iter().map(|(from, _)| *from).collect());
        let to = names(self.arrows.iter().filter(|(a, b)| a != b).map(|(_, to)| *to).collect());
        write!(f, "{:>8}  {:<12} {from:<10} {to:<10} {}", self.millis(), self.kind, self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(proposals: &[(u64, u32, &str, &str)]) -> Vec<String> {
        let mut steps = Steps::default();
        for &(millis, to, view, digest) in proposals {
            let batch = TracedBatch { view: view.into(), seq: 7, digest: digest.into() };
            let (from, to) = (Party::Replica(0), Party::Replica(to));
            let what = Traced::PrePrepare { batch, requests: 1 };
            steps.add(TraceEvent { at: millis * 1_000_000, from, to, what });
        }
        assert!(steps.take(0).is_empty());
        steps.take(u64::MAX).iter().map(Step::to_string).collect()
    }

    #[test]
    fn equal_messages_are_one_line_and_unequal_proposals_accuse_their_sender() {
        let wanted = [
            "     0.0  pre-prepare  0          2 3        view 0, batch 7 (bb): 1 request",
            "     1.0  pre-prepare  0          1          view 0, batch 7 (aa): 1 request",
            "     1.0  EQUIVOCATION 0                     proposed bb and aa as batch 7",
        ];
        assert_eq!(lines(&[(6, 1, "0", "aa"), (9, 2, "0", "bb"), (5, 3, "0", "bb")]), wanted);
    }

    #[test]
    fn a_later_view_may_propose_another_batch() {
        assert_eq!(lines(&[(1, 1, "0", "aa"), (2, 1, "4", "bb")]).len(), 2);
    }

    #[test]
    fn runs_of_numbers_are_shortened() {
        let mut steps = Steps::default();
        for (seq, to) in [(1, 1), (2, 1), (3, 2), (5, 2)] {
            let what = Traced::Commit(TracedBatch { view: "1".into(), seq, digest: "aa".into() });
            steps.add(TraceEvent {
                at: seq,
                from: Party::Replica(0),
                to: Party::Replica(to),
                what,
            });
        }
        let texts: Vec<_> = steps.take(u64::MAX).into_iter().map(|step| step.text).collect();
        assert_eq!(texts, ["view 1, batches 1-2", "view 1, batch 3 (aa)", "view 1, batch 5 (aa)"]);
        assert_eq!(batches(&[1, 2, 3, 5, u64::MAX]), format!("batches 1-3 5 {}", u64::MAX));
    }
}
