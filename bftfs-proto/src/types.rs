//! Identifiers, numbers and times of the protocol. Each has a type of its own, so that the compiler
//! catches a mix-up.

use core::fmt;

use serde::{Deserialize, Serialize};

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty), $prefix:literal) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
        )]
        pub struct $name(pub $inner);

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{}"), self.0)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }
    };
}

number!(
    /// A replica's index in the cluster, `0..n`.
    ReplicaId(u32),
    "R"
);
number!(
    /// A client's number in the cluster file. Each certificate has one number; many mounts may
    /// share it.
    ClientId(u32),
    "C"
);
number!(
    /// A view. Its primary is replica `v mod n`.
    View(u64),
    "v"
);
number!(
    /// A sequence number: the position of a batch in the total order. The first batch is 1.
    Seq(u64),
    "s"
);
number!(
    /// A client session. Numbered in the agreed order in which sessions are opened; 0 is no
    /// session.
    SessionId(u64),
    "session "
);
number!(
    /// A part of the service's state that clients cache and that changes as a whole. The service
    /// numbers them.
    Object(u64),
    "object "
);

impl Object {
    /// A service notes it as changed to have all cached answers dropped.
    pub const ALL: Self = Self(u64::MAX);
}

number!(
    /// A slot of a session. At most one ordered request is outstanding in each.
    SlotIndex(u16),
    "slot "
);
number!(
    /// Monotonic local time in nanoseconds since an arbitrary start. Used only for timers.
    Mono(u64),
    "mono "
);
number!(
    /// Wall-clock or agreed time in nanoseconds since the epoch.
    Wall(u64),
    "wall "
);
number!(
    /// The position of a record in a replica's journal, counted from 1 since the replica's last
    /// start.
    Lsn(u64),
    "lsn "
);

/// The lowest client number that belongs to a replica.
const REPLICAS_AS_CLIENTS: u32 = u32::MAX - 255;

impl ReplicaId {
    /// The client identity under which this replica sends requests of its own. It uses the
    /// replica's key.
    #[must_use]
    pub const fn as_client(self) -> ClientId {
        ClientId(REPLICAS_AS_CLIENTS.saturating_add(self.0))
    }
}

impl ClientId {
    /// The replica that this client identity belongs to, if any.
    #[must_use]
    pub const fn as_replica(self) -> Option<ReplicaId> {
        match self.0.checked_sub(REPLICAS_AS_CLIENTS) {
            Some(id) => Some(ReplicaId(id)),
            None => None,
        }
    }
}

impl Seq {
    /// The sequence number after this one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl View {
    /// The view after this one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl Mono {
    /// Returns this time plus `nanos`.
    #[must_use]
    pub const fn after(self, nanos: u64) -> Self {
        Self(self.0.saturating_add(nanos))
    }
}

/// Both clocks, read once by the driver of the core.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// For timers.
    pub mono: Mono,
    /// For agreed time: the primary proposes it and the backups check it.
    pub wall: Wall,
}

/// A holder of a key: a replica or a client.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Principal {
    /// One of the n replicas.
    Replica(ReplicaId),
    /// A client named in the cluster file.
    Client(ClientId),
}

impl fmt::Debug for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Replica(id) => fmt::Debug::fmt(id, f),
            Self::Client(id) => fmt::Debug::fmt(id, f),
        }
    }
}

impl Principal {
    /// Reads what [`fmt::Display`] has written, as in the JSON of a status.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        match text.split_once(' ')? {
            ("replica", id) => Some(Self::Replica(ReplicaId(id.parse().ok()?))),
            ("client", id) => Some(Self::Client(ClientId(id.parse().ok()?))),
            _ => None,
        }
    }

    /// Whether it is no replica.
    #[must_use]
    pub const fn is_client(self) -> bool {
        matches!(self, Self::Client(_))
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Replica(id) => write!(f, "replica {id}"),
            Self::Client(id) => write!(f, "client {id}"),
        }
    }
}
