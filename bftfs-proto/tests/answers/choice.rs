//! How a view begins: with which batch, for one number.

use std::collections::{BTreeMap, HashMap};

use bftfs_proto::Digest;
use bftfs_proto::auth::PublicKey;
use bftfs_proto::config::Cluster;
use bftfs_proto::replica::choose_breaking;
use bftfs_proto::types::ReplicaId;

use super::said::{BATCHES, Batch, Digests, Said, lies};
use super::{Broken, Rules};

pub(super) struct Choice {
    pub(super) cluster: Cluster,
    digests: Digests,
    rules: Rules,
    /// The results for such VIEW-CHANGEs: see [`Choice::findings`].
    known: HashMap<(Vec<Said>, u8, usize), Vec<Option<Batch>>>,
}

impl Choice {
    pub(super) fn new(rules: Rules) -> Self {
        let keys = vec![PublicKey([0; 32]); rules.replicas];
        let mut cluster = Cluster::new(Digest::ZERO, keys, BTreeMap::new());
        cluster.window = 1;
        let digests = Digests::of(&cluster.id);
        Self { cluster, digests, rules, known: HashMap::new() }
    }

    /// All batches with which `view` can begin after these VIEW-CHANGEs and those of so many faulty
    /// replicas. `None`: the number is free.
    pub(super) fn findings(
        &mut self,
        mut said: Vec<Said>,
        view: u8,
        liars: usize,
    ) -> &[Option<Batch>] {
        said.sort_unstable();
        let key = (said, view, liars);
        if !self.known.contains_key(&key) {
            let mut found = Vec::new();
            self.with_lies(&mut key.0.clone(), &lies(view), liars, &mut found);
            found.sort_unstable();
            found.dedup();
            self.known.insert(key.clone(), found);
        }
        &self.known[&key]
    }

    /// Adds each combination of so many lies.
    fn with_lies(
        &self,
        said: &mut Vec<Said>,
        lies: &[Said],
        liars: usize,
        found: &mut Vec<Option<Batch>>,
    ) {
        if liars == 0 {
            found.extend(self.choose(said).filter(|batch| !found.contains(batch)));
            return;
        }
        for (at, lie) in lies.iter().enumerate() {
            said.push(*lie);
            self.with_lies(said, &lies[at..], liars - 1, found);
            said.pop();
        }
    }

    /// The batch that the program chooses, if there is a choice.
    fn choose(&self, said: &[Said]) -> Option<Option<Batch>> {
        let change = |(said, id)| self.digests.change(ReplicaId(id), self.rules.views, said);
        let changes: Vec<_> = said.iter().zip(0..).map(change).collect();
        let has = |fault| self.rules.is_broken(Broken::Choice(fault));
        let choice = choose_breaking(&self.cluster, &changes, has)?;
        let is = |batch: &Batch| choice.chosen.first() == Some(&self.digests.digest(*batch));
        Some(BATCHES.into_iter().find(is))
    }
}
