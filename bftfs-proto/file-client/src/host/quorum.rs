//! Tells whether requests wait because there is no quorum.
//!
//! A request may also be late because it is large, or needs a cold block. So after some silence the
//! host has something small ordered, the *probe*. Only if that is late too, a quorum is missing. A
//! call that waits for a lock or a delegation has its requests answered, and so never counts.

use alloc::collections::BTreeMap;

use bftfs_proto::client::Failure;
use bftfs_proto::types::Mono;

/// The ticket of the probe.
pub(super) const PROBE: u64 = super::FILE_TICKETS - 1;
/// The silence before a probe, and the time that it gets, in nanoseconds.
const PATIENCE_NANOS: u64 = 3_000_000_000;

#[derive(Debug, Default)]
pub(super) struct QuorumWatch {
    /// When each request without a result was submitted, and whether as an ordered one. Tickets
    /// grow, so the first is the oldest.
    requests: BTreeMap<u64, (Mono, bool)>,
    /// The last ordered answer. Replicas that cannot order anything may still answer reads.
    heard: Mono,
    /// A probe has no result yet.
    is_probing: bool,
    silence: Option<Silence>,
}

/// A time without ordered answers that was long enough for a probe.
#[derive(Clone, Copy, Debug)]
struct Silence {
    since: Mono,
    /// When the probe is late. `None` once it is.
    due: Option<Mono>,
}

impl QuorumWatch {
    pub(super) fn submitted(&mut self, now: Mono, ticket: u64, is_ordered: bool) {
        self.requests.insert(ticket, (now, is_ordered));
    }

    pub(super) fn completed(&mut self, now: Mono, ticket: u64, failure: Option<Failure>) {
        let is_heard = if ticket == PROBE {
            self.is_probing = false;
            // It has no deadline, so even its failure is the word of a quorum.
            true
        } else {
            let request = self.requests.remove(&ticket);
            failure.is_none() && request.is_some_and(|(_, is_ordered)| is_ordered)
        };
        if is_heard {
            (self.heard, self.silence) = (now, None);
        }
    }

    /// Since when no quorum has answered, if one is missing.
    pub(super) fn missing_since(&self) -> Option<Mono> {
        self.silence.filter(|silence| silence.due.is_none()).map(|silence| silence.since)
    }

    pub(super) fn due(&self) -> Option<Mono> {
        match self.silence {
            Some(silence) => silence.due,
            None => Some(self.silent_since()?.after(PATIENCE_NANOS)),
        }
    }

    /// The time of [`Self::due`] has come. Returns whether to send a probe.
    pub(super) fn on_timeout(&mut self, now: Mono) -> bool {
        if let Some(silence) = &mut self.silence {
            silence.due = None;
            return false;
        }
        // It counts from now: this machine may have slept.
        let due = Some(now.after(PATIENCE_NANOS));
        self.silence = self.silent_since().map(|since| Silence { since, due });
        !core::mem::replace(&mut self.is_probing, true)
    }

    fn silent_since(&self) -> Option<Mono> {
        self.requests.values().next().map(|(since, _)| self.heard.max(*since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(seconds: u64) -> Mono {
        Mono(seconds * 1_000_000_000)
    }

    /// Runs the timer up to this second. Returns the number of probes.
    fn run(watch: &mut QuorumWatch, until: u64) -> usize {
        let mut probes = 0;
        while let Some(due) = watch.due().filter(|due| *due <= at(until)) {
            probes += usize::from(watch.on_timeout(due));
        }
        probes
    }

    #[test]
    fn a_quorum_is_missing_from_a_late_probe_until_an_ordered_answer() {
        let mut watch = QuorumWatch::default();
        assert_eq!(watch.due(), None, "an idle client asks nothing");
        watch.submitted(at(10), 1, true);
        assert_eq!((run(&mut watch, 15), watch.missing_since()), (1, None));
        assert_eq!((run(&mut watch, 1000), watch.missing_since()), (0, Some(at(10))));
        watch.submitted(at(1000), 2, false);
        watch.completed(at(1000), 2, None);
        watch.completed(at(1000), 1, Some(Failure::Deadline));
        assert_eq!(watch.missing_since(), Some(at(10)), "neither shows that replicas order");
        watch.completed(at(1001), PROBE, None);
        assert_eq!((watch.missing_since(), watch.due()), (None, None));
    }

    #[test]
    fn a_slow_request_is_no_missing_quorum_while_probes_are_answered() {
        let mut watch = QuorumWatch::default();
        watch.submitted(at(0), 1, true);
        for second in (5..100).step_by(5) {
            assert_eq!((run(&mut watch, second), watch.missing_since()), (1, None));
            watch.completed(at(second), PROBE, None);
        }
    }

    #[test]
    fn a_client_that_has_slept_gives_its_probe_the_whole_time() {
        let mut watch = QuorumWatch::default();
        watch.submitted(at(0), 1, true);
        assert!(watch.on_timeout(at(500)));
        assert_eq!((run(&mut watch, 502), watch.missing_since()), (0, None));
    }

    #[test]
    fn one_probe_is_under_way_at_a_time() {
        let mut watch = QuorumWatch::default();
        [1, 2].into_iter().for_each(|ticket| watch.submitted(at(0), ticket, true));
        assert_eq!(run(&mut watch, 10), 1);
        watch.completed(at(10), 1, None);
        assert_eq!(watch.missing_since(), None);
        assert_eq!((run(&mut watch, 20), watch.missing_since()), (0, Some(at(10))));
    }
}
