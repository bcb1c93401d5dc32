//! A checkpoint with the proof that a cluster agreed on it. Whoever has a cluster file can check
//! that, without trusting whoever shows it.

use std::collections::BTreeSet;

use bftfs_config::ClusterFile;
use bftfs_proto::Digest;
use bftfs_proto::config::{CHAIN_STEPS_MAX, Cluster};
use bftfs_proto::members::FORMER_KEYS_MAX;
use bftfs_proto::message::{Checkpoint, StateRoot, Succession};
use serde::{Deserialize, Serialize};

/// A stable checkpoint, its certificate, and the chain of members that leads to the signers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certified {
    /// The id of the cluster.
    pub cluster: Digest,
    /// The state that is certified.
    pub root: StateRoot,
    /// The signatures of a quorum.
    pub certificate: Vec<Checkpoint>,
    /// The changes of the members before the checkpoint, the oldest first. The first ones may be
    /// missing.
    pub chain: Vec<Succession>,
}

/// Who has signed a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Signers {
    /// The ids of the replicas.
    pub signers: BTreeSet<u32>,
    /// Too few of them still have these keys to rule out a forgery: whoever has collected former
    /// keys can sign any past.
    pub former_keys: bool,
}

/// Why a cluster file does not prove a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum Unproven {
    #[error(
        "it is of the cluster with the id {found}, and the cluster file has the id {expected}: use \
         a cluster file with the first id, and name it with --signed-by. If a restore has replaced \
         that file, it is kept as cluster-{found:?}.toml"
    )]
    Foreign { found: Digest, expected: Digest },
    #[error(
        "the cluster file knows {known} changes of the replicas, and the proofs of later ones \
         begin after change {first}, since replicas keep only the last {CHAIN_STEPS_MAX}: use a \
         newer cluster file"
    )]
    TooOld { known: u64, first: u64 },
    #[error("change {0} of the replicas is not signed by a quorum of those before: it is forged")]
    Step(u64),
    #[error(
        "it is not signed by a quorum of the replicas that the cluster file names for its time. \
         Either it is forged, or the cluster has gone back to a state before these replicas: then \
         use a cluster file from the time of the backup"
    )]
    Unsigned,
    #[error(
        "it is unproven, since the cluster file does not know which keys its signers had. They \
         have changed too often since, or the cluster has gone back to an earlier state. Keep it, \
         and use an older cluster file, from before the backup, with --signed-by"
    )]
    Forgotten,
}

impl Certified {
    /// What the replicas have signed.
    pub fn digest(&self) -> Digest {
        self.root.digest(&self.cluster)
    }

    /// Checks the signatures with the keys in `file`, or with those that provably follow them.
    pub fn check(&self, file: &ClusterFile) -> Result<Signers, Unproven> {
        if self.cluster != file.id {
            return Err(Unproven::Foreign { found: self.cluster, expected: file.id });
        }
        let cluster = self.follow(file.cluster())?;
        let (seq, state) = (self.root.seq, self.digest());
        let signers: BTreeSet<u32> = self.certificate.iter().map(|claim| claim.replica.0).collect();
        if signers.len() != self.certificate.len()
            || self.certificate.iter().any(|claim| (claim.seq, claim.state) != (seq, state))
        {
            return Err(Unproven::Unsigned);
        }
        let mut invalid = self.certificate.clone();
        invalid.retain(|claim| cluster.verify_checkpoint(claim).is_err());
        if !invalid.is_empty() && invalid.iter().all(|claim| may_be_true(&cluster, claim)) {
            return Err(Unproven::Forgotten);
        }
        if !invalid.is_empty() || signers.len() < cluster.quorum_at(seq) {
            return Err(Unproven::Unsigned);
        }
        let is_present = |claim: &&Checkpoint| {
            cluster.key_at(claim.replica, seq) == cluster.replicas.get(claim.replica.0 as usize)
        };
        let present = self.certificate.iter().filter(is_present).count();
        Ok(Signers { signers, former_keys: present < cluster.weak() })
    }

    /// Takes the steps of the chain that `cluster` does not know.
    fn follow(&self, mut cluster: Cluster) -> Result<Cluster, Unproven> {
        let known = cluster.members.generation;
        for step in self.chain.iter().skip_while(|step| step.generation <= known) {
            let mut members = cluster.members.clone();
            if members.generation == known && step.generation > known + 1 {
                return Err(Unproven::TooOld { known, first: step.generation - 1 });
            }
            if (step.generation, step.before) != (members.generation + 1, members.history)
                || step.check(&cluster, &cluster.replicas).is_err()
            {
                return Err(Unproven::Step(step.generation));
            }
            members.change(&step.change);
            cluster.follow(members);
        }
        Ok(cluster)
    }

    /// Takes over the steps from an earlier checkpoint that the replicas have forgotten since, as
    /// far as they lead to the known ones: `earlier` may be forged.
    pub fn inherit_chain(&mut self, earlier: &Self) {
        let Some(mut first) = self.chain.first() else { return };
        let mut inherited = Vec::new();
        for step in earlier.chain.iter().rev() {
            if first.generation.checked_sub(1) == Some(step.generation)
                && step.change.history(&step.before) == first.before
            {
                inherited.push(step.clone());
                first = step;
            }
        }
        self.chain.splice(..0, inherited.into_iter().rev());
    }
}

/// Whether the key of a claim's time may be missing, or the claim bears an earlier one of its
/// signer. A full list of former keys loses its second entry, and a cluster that has gone back
/// reaches the same batch again with later keys.
fn may_be_true(cluster: &Cluster, claim: &Checkpoint) -> bool {
    let changed = cluster.members.replicas.get(&claim.replica);
    let former = changed.map_or(&[][..], |changed| &changed.former);
    let is_forgotten = former.len() == FORMER_KEYS_MAX
        && cluster.in_effect(former[0].until) < claim.seq
        && claim.seq <= cluster.in_effect(former[1].until);
    is_forgotten
        || former.iter().filter_map(|it| it.key).any(|key| claim.verify(cluster, &key).is_ok())
}
