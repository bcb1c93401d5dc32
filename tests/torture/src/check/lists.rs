//! Lists that only grow. The last read shows the order of the appends, and every other read must be
//! a prefix of it. That gives each call a position, and positions must follow real time.

use std::collections::BTreeMap;

use super::excuses::Excuses;
use super::{Breach, Verdict};
use crate::history::{Call, Outcome};

pub(super) fn check(calls: &[&Call], excuses: &Excuses<'_>, verdict: &mut Verdict) {
    let appends: BTreeMap<u32, &Call> = calls.iter().filter_map(|c| Some((c.id()?, *c))).collect();
    let mut reads = Vec::new();
    for call in calls {
        if let Outcome::List(ids) = &call.outcome {
            reads.push((*call, ids));
        }
    }
    let Some(latest) = appends.values().max_by_key(|append| append.span.end) else { return };
    let Some((last, order)) = reads.last().filter(|(read, _)| read.span.start >= latest.span.end)
    else {
        return verdict.add(Breach::Error, latest, format!("it cannot be read after {latest}"));
    };
    // Append number n has position 2n - 1, and a read of n entries 2n.
    let mut placed = Vec::new();
    let mut absent = appends.clone();
    for (at, id) in order.iter().enumerate() {
        let Some(append) = absent.remove(id) else {
            let text = format!("{last} shows {id} more often than it was appended");
            return verdict.add(Breach::Garbled, last, text);
        };
        placed.push((2 * at + 1, append));
    }
    absent.retain(|_, lost| {
        // What a mount loses is the end of its changes: one that is there vouches for earlier ones.
        let later = placed.iter().map(|(_, kept)| kept);
        let later = later.filter(|k| k.mount == lost.mount && k.span.start >= lost.effective());
        let by = later.map(|kept| kept.effective()).fold(last.span.end, u64::min);
        let excused = excuses.may_lose(lost, by);
        if lost.succeeded() && excused {
            verdict.excused_losses += 1;
        } else if lost.succeeded() {
            verdict.add(Breach::Lost, lost, format!("{lost} is missing at the {last}"));
        }
        excused || lost.succeeded()
    });
    for (read, ids) in &reads {
        // A mount shows its own changes before it loses them.
        let own_loss = |id: &u32| absent.get(id).is_some_and(|lost| lost.mount == read.mount);
        let ids: Vec<u32> = ids.iter().copied().filter(|id| !own_loss(id)).collect();
        let at = ids.iter().zip(order.iter()).take_while(|(id, last)| id == last).count();
        let is_early = |id| appends.get(id).is_some_and(|append| excuses.may_precede(read, append));
        if !ids[at..].iter().all(is_early) {
            let text = format!("{read} has {} as entry {at}, but the {last} has not", ids[at]);
            return verdict.add(Breach::NotLinearizable, read, text);
        }
        placed.push((2 * at, read));
    }
    follows_real_time(placed, verdict);
}

fn follows_real_time(mut placed: Vec<(usize, &Call)>, verdict: &mut Verdict) {
    // Reads of one position are in the order of their start.
    placed.sort_by_key(|(position, call)| (*position, call.span.start));
    let Some(mut begun_last) = placed.first().copied() else { return };
    for (position, call) in placed {
        let (earlier, other) = begun_last;
        if call.effective() < other.span.start {
            let text = format!(
                "{call} has {} entries, but the later {other} only {}",
                position.div_ceil(2),
                earlier.div_ceil(2)
            );
            return verdict.add(Breach::NotLinearizable, call, text);
        }
        if call.span.start > other.span.start {
            begun_last = (position, call);
        }
    }
}
