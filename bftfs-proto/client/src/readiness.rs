//! Whether a client has a quorum, and what to tell its user if not.

use std::fmt;

use bftfs_net::{LinkError, LinkFailure};
use bftfs_proto::types::ReplicaId;

/// Which replicas can be reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Readiness {
    /// Replicas that answered.
    pub answered: Vec<ReplicaId>,
    /// Replicas that did not answer, with the reason if it is known.
    pub missing: Vec<(ReplicaId, LinkFailure)>,
    /// How many replicas are needed.
    pub quorum: usize,
}

impl Readiness {
    /// Whether enough replicas answered.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.answered.len() >= self.quorum
    }

    /// Whether a quorum says that this client's key was revoked or replaced.
    #[must_use]
    pub fn is_revoked(&self) -> bool {
        self.is_said_by_quorum(&LinkError::Revoked)
    }

    fn is_said_by_quorum(&self, error: &LinkError) -> bool {
        self.missing.iter().filter(|(_, why)| why.error == *error).count() >= self.quorum
    }
}

impl fmt::Display for Readiness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_foreign = self.is_said_by_quorum(&LinkError::OtherCluster);
        match &self.answered[..] {
            [] if is_foreign => f.write_str("the replicas say that they are of another cluster")?,
            [] => f.write_str("no replica answered")?,
            [one] => write!(f, "replica {one} answered")?,
            many => {
                let ids: Vec<_> = many.iter().map(ToString::to_string).collect();
                write!(f, "replicas {} answered", ids.join(", "))?;
            }
        }
        for (id, why) in &self.missing {
            write!(f, "; replica {id} did not ({why})")?;
        }
        write!(f, "; a quorum of {} is needed", self.quorum)?;
        let is_refusal = |(_, why): &(_, LinkFailure)| {
            use LinkError::{Revoked, Stranger, Unsent, WrongId};
            matches!(why.error, Stranger | Revoked | WrongId(_) | Unsent(_))
        };
        let is_unheard =
            self.answered.is_empty() && !is_foreign && !self.missing.iter().any(is_refusal);
        if is_unheard {
            f.write_str(
                ". Firewalls must pass UDP, not TCP. If the replicas have other addresses now, ask \
                 an administrator for a current cluster file",
            )?;
        }
        if is_unheard || is_foreign {
            f.write_str(
                ". If the cluster was restored, give its new file to `bftfs-certs follow`, and \
                 mount again: see docs/restore.md",
            )?;
        }
        Ok(())
    }
}
