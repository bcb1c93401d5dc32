//! Names of earlier releases (`docs/upgrading.md`). Each module here is exported by the one whose
//! name it has.

use crate::replica::Replica;
use crate::service::Service;

pub(crate) mod auth {
    #[doc(hidden)]
    pub use crate::frame::verify;

    /// The former path of [`frame::Verified`](crate::frame::Verified).
    #[deprecated(note = "use `frame::Verified` and `frame::verify`")]
    pub type Verified<T> = crate::frame::Verified<T>;
}

pub(crate) mod config {
    use crate::types::View;

    /// A former limit on the digests that a replica remembered for one sequence number.
    #[deprecated(note = "it limits nothing any more")]
    pub const ACCEPTED_PER_SEQ_MAX: usize = 4;
    /// A former limit on the entries of a VIEW-CHANGE.
    #[deprecated(note = "it limits nothing any more")]
    pub const VIEW_CHANGE_ACCEPTED_MAX: usize = 1024;
    /// A former limit on views.
    #[deprecated(note = "it limits nothing any more")]
    pub const VIEW_MAX: View = View(1 << 62);
}

pub(crate) mod replica {
    /// The former path of [`engine::Recovery`](crate::engine::Recovery).
    #[deprecated(note = "use `engine::Recovery`")]
    pub type Recovery = crate::engine::Recovery;
}

impl<S: Service> Replica<S> {
    /// The former name of [`Self::is_recovering`].
    #[deprecated(note = "use `is_recovering`")]
    #[must_use]
    pub fn is_listening(&self) -> bool {
        self.is_recovering()
    }

    /// The former name of [`Self::accepts_damage_reports`].
    #[deprecated(note = "use `accepts_damage_reports`")]
    #[must_use]
    pub fn takes_damage(&self) -> bool {
        self.accepts_damage_reports()
    }
}
