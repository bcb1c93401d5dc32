//! What other members did wrong.
//!
//! A client that sent an invalid signature is faulty: a correct client never does. Its other
//! requests with unchecked signatures are ignored until the next STATUS period.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};

use crate::auth::Reject;
use crate::config::Cluster;
use crate::engine::Output;
use crate::evidence::Evidence;
use crate::message::Tag;
use crate::types::{ClientId, Principal};

use super::faults::Faults;
use super::outputs::Outputs;
use super::pool::Pool;

/// What this replica holds against other members.
#[derive(Debug, Default)]
pub(super) struct Offences {
    /// Rejected messages by sender, if it is known.
    rejects: BTreeMap<(Option<Principal>, Reject), u64>,
    /// Wrong signatures that each member sent since this replica's last STATUS.
    forgeries: BTreeMap<Principal, u32>,
    /// Clients of whose requests a copy from another replica had a wrong signature since then.
    pub(super) miscopied: BTreeSet<ClientId>,
    /// Members against which evidence was output, and the offences.
    accused: BTreeSet<(Principal, &'static str)>,
}

impl Offences {
    pub(super) fn rejects(&self) -> &BTreeMap<(Option<Principal>, Reject), u64> {
        &self.rejects
    }

    pub(super) fn count_reject(&mut self, from: Option<Principal>, reject: Reject) {
        *self.rejects.entry((from, reject)).or_default() += 1;
    }

    /// How many invalid signatures this member has sent since the last STATUS.
    pub(super) fn forgeries(&self, of: Principal) -> u32 {
        self.forgeries.get(&of).copied().unwrap_or(0)
    }

    pub(super) fn count_forgery(&mut self, of: Principal) {
        *self.forgeries.entry(of).or_default() += 1;
    }

    pub(super) fn forget_forgeries(&mut self) {
        self.forgeries.clear();
        self.miscopied.clear();
    }

    /// A request of this client has an invalid signature. Closes the connection on which it was
    /// sent, and drops the client's other unchecked requests.
    pub(super) fn reject_forger(
        &mut self,
        client: ClientId,
        tag: Tag,
        pool: &mut Pool,
        outputs: &mut Outputs,
        faults: Faults,
    ) {
        self.count_reject(Some(Principal::Client(client)), Reject::Signature);
        outputs.push(Output::Close(client, tag));
        if !faults.checks_all_of_forgers() {
            self.count_forgery(Principal::Client(client));
            pool.discard_unchecked(client);
        }
    }

    /// Outputs evidence, unless there was some for the same offence, or it does not hold.
    pub(super) fn accuse(&mut self, evidence: Evidence, cluster: &Cluster, outputs: &mut Outputs) {
        let Some(accused) = evidence.accused(cluster) else { return };
        let offence = (accused, evidence.name());
        if !self.accused.contains(&offence) && evidence.holds(cluster) {
            self.accused.insert(offence);
            outputs.push(Output::Accuse(accused, Box::new(evidence)));
        }
    }

    /// Another machine has the place of this member, or none.
    pub(super) fn forget(&mut self, who: Principal) {
        self.accused.retain(|(accused, _)| *accused != who);
        self.rejects.retain(|(from, _), _| *from != Some(who));
    }
}
