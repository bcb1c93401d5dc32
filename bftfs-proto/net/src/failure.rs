//! Why there is no link to a replica.

use std::fmt;
use std::net::SocketAddr;

/// Both ends read this.
pub(crate) const OTHER_ID: &str =
    "its cluster has another id: one of the two has an old cluster file";

/// Why there is no link.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LinkError {
    /// No attempt has ended yet.
    #[error("no answer yet")]
    Pending,
    /// The packets of a handshake have left this machine, and none has come back.
    #[error("no answer over UDP")]
    Unanswered,
    /// The peer of a connection has fallen silent.
    #[error("no answer")]
    TimedOut,
    /// The own kernel sends no packet, for this reason.
    #[error("this machine cannot send to it: {0}")]
    Unsent(String),
    /// The replica refuses a certificate that is valid.
    #[error("it does not know our key: if no replica does, an administrator has to admit it")]
    Stranger,
    /// The replica has known our key.
    #[error("it says that our key was revoked or replaced")]
    Revoked,
    /// The replica finds our MACs wrong, in these words.
    #[error("the peer closed it: {0}")]
    WrongId(String),
    /// The two ends have different cluster ids.
    #[error("{OTHER_ID}")]
    OtherCluster,
    /// Anything on which no decision depends.
    #[error("{0}")]
    Other(String),
}

impl LinkError {
    /// Whether nothing is known but that the peer does not answer.
    #[must_use]
    pub const fn is_silence(&self) -> bool {
        matches!(self, Self::Pending | Self::Unanswered | Self::TimedOut)
    }
}

/// How the last attempt at a link to a replica has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkFailure {
    /// The address that was dialled, if any was.
    pub address: Option<SocketAddr>,
    /// The cause.
    pub error: LinkError,
    /// What is wrong with the replica's host name, if anything.
    pub name_trouble: Option<String>,
}

impl From<LinkError> for LinkFailure {
    fn from(error: LinkError) -> Self {
        Self { address: None, error, name_trouble: None }
    }
}

impl fmt::Display for LinkFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.address.iter().try_for_each(|address| write!(f, "{address}: "))?;
        write!(f, "{}", self.error)?;
        self.name_trouble.iter().try_for_each(|trouble| write!(f, "; {trouble}"))
    }
}
