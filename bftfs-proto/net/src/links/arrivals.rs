//! When bulk last arrived on a connection.
//!
//! After a lost packet, a stream yields nothing until that is sent again, which takes seconds on a
//! slow link. So full datagrams count, too.

use std::time::{Duration, Instant};

/// Datagrams of this mean size carry more than acknowledgements and digests.
const FULL_BYTES: u64 = 600;
/// Datagrams count as if they had arrived at most this long after the previous look.
const LOOK_PAUSE: Duration = Duration::from_millis(500);

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Arrivals {
    last: Option<Instant>,
    /// The previous look, with the datagrams and bytes until then.
    looked: Option<(Instant, u64, u64)>,
    /// The bytes that the other stream has yielded since then.
    small: u64,
}

impl Arrivals {
    /// The stream for bulk has yielded bytes.
    pub(super) fn note(&mut self, now: Instant) {
        self.last = Some(now);
    }

    /// The other stream has yielded so many bytes. Small answers fill datagrams, too.
    pub(super) fn note_small(&mut self, bytes: usize) {
        self.small += bytes as u64;
    }

    /// When bulk last arrived, if the connection has received so many datagrams and bytes by now.
    pub(super) fn look(&mut self, now: Instant, datagrams: u64, bytes: u64) -> Option<Instant> {
        let small = std::mem::take(&mut self.small);
        if let Some((at, old_datagrams, old_bytes)) = self.looked.replace((now, datagrams, bytes))
            && bytes - old_bytes > small + FULL_BYTES * (datagrams - old_datagrams)
        {
            self.last = self.last.max(Some(now.min(at + LOOK_PAUSE)));
        }
        self.last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_datagrams_count_although_the_stream_yields_nothing() {
        let (mut arrivals, start) = (Arrivals::default(), Instant::now());
        let at = |millis| start + Duration::from_millis(millis);
        assert_eq!(arrivals.look(at(0), 10, 12_000), None, "the handshake");
        arrivals.note(at(100));
        assert_eq!(arrivals.look(at(200), 10, 12_000), Some(at(100)));
        assert_eq!(arrivals.look(at(400), 110, 22_000), Some(at(100)), "small ones");
        assert_eq!(arrivals.look(at(800), 112, 24_400), Some(at(800)));
        assert_eq!(arrivals.look(at(9000), 114, 26_800), Some(at(1300)), "they may be old");
        arrivals.note_small(8192);
        assert_eq!(arrivals.look(at(9200), 121, 35_200), Some(at(1300)), "a small answer");
    }
}
