//! How the replica of a faulty organisation lies about the large requests that it has.

use bftfs_proto::types::{Principal, ReplicaId};
use fastrand::Rng;

/// Its lies with offers.
#[derive(Clone, Copy, Debug)]
pub(super) struct OfferLies {
    /// Whether it offers at once what anybody else offers or announces, although it lacks that.
    pub(super) echoes: bool,
    audience: Audience,
}

/// Who gets its offers.
#[derive(Clone, Copy, Debug)]
enum Audience {
    All,
    Nobody,
    Primary,
    Backups,
}

impl OfferLies {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        use Audience::{All, Backups, Nobody, Primary};
        let audience = rng.choice([All, All, Nobody, Primary, Backups]).unwrap_or(All);
        Self { echoes: rng.bool(), audience }
    }

    pub(super) fn reaches(self, to: Principal, primary: ReplicaId) -> bool {
        match self.audience {
            Audience::All => true,
            Audience::Nobody => false,
            Audience::Primary => to == Principal::Replica(primary),
            Audience::Backups => to != Principal::Replica(primary),
        }
    }
}
