//! Which operations are ordered, and which a quorum answers without ordering.

use std::fmt;

/// How a mount carries out lookups and reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// Ordered with all other operations; reads update atime as POSIX says (`strictatime`).
    Strict,
    /// Answered by a quorum without ordering, except the first read after a change and one read a
    /// day, which update atime (`relatime`).
    #[default]
    Relatime,
    /// Answered by a quorum without ordering; atime is never updated (`noatime`).
    RoLookup,
}

impl Mode {
    /// The mount option that selects this mode.
    #[must_use]
    pub const fn option(self) -> &'static str {
        match self {
            Self::Strict => "strictatime",
            Self::Relatime => "relatime",
            Self::RoLookup => "noatime",
        }
    }

    /// What the mode means, for the log.
    #[must_use]
    pub const fn description(self) -> &'static str {
        match self {
            Self::Strict => "lookups and reads are ordered operations; reads update atime",
            Self::Relatime => {
                "lookups and reads are answered by a quorum without ordering, except the first \
                 read after a change and one read a day, which update atime"
            }
            Self::RoLookup => {
                "lookups and reads are answered by a quorum without ordering; atime is never \
                 updated"
            }
        }
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Strict => "strict",
            Self::Relatime => "relatime",
            Self::RoLookup => "ro-lookup",
        })
    }
}
