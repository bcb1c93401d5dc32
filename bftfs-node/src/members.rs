//! Follows replicas that an administrator added, removed, or gave another key or address.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::ensure;
use bftfs_fs::FileSystem;
use bftfs_net::cluster_file::ReplicaMember;
use bftfs_net::{ClusterFile, Identity, Links};
use bftfs_proto::config::weak;
use bftfs_proto::members::Members;
use bftfs_proto::replica::Replica;
use bftfs_proto::types::{Principal, ReplicaId};
use tokio::task::spawn_blocking;
use tracing::{error, info};

/// How long a replica that was removed, replaced or moved shows the proof to others that do not
/// know yet: they dial its former address. It ends sooner when w of them refuse its key: one that
/// is correct has the proof then.
const PARTING: Duration = Duration::from_secs(6);

const UNPROVEN: &str = "\
    the last change of the replicas cannot be proven here, and nothing is ordered until another \
    replica proves it. If all say this, the change named a wrong former key: export the file \
    system and create a new cluster from it";

/// What the links and the cluster file know.
#[derive(Debug)]
pub(crate) struct MemberWatch {
    me: ReplicaId,
    /// The key and address with which this replica was started.
    own: ReplicaMember,
    /// The cluster file.
    file: PathBuf,
    generation: u64,
    /// The replicas that refuse this one's key.
    refusing: BTreeSet<ReplicaId>,
    /// Since when this one knows that it was removed, replaced or moved.
    parting: Option<Instant>,
    /// Whether the log says that the next members are not proven.
    unproven: bool,
}

impl MemberWatch {
    pub(crate) fn new(me: ReplicaId, file: &ClusterFile) -> Self {
        let own = file.replicas[me.0 as usize];
        // Its file may be older.
        let (refusing, parting) = (BTreeSet::new(), None);
        Self { me, own, file: file.path.clone(), generation: 0, refusing, parting, unproven: false }
    }

    /// Another replica reports that this one has another key now. Its own state may never tell,
    /// because the others do not talk to it any more.
    pub(crate) fn refused(&mut self, by: Principal) {
        if let Principal::Replica(id) = by {
            self.refusing.insert(id);
        }
    }

    pub(crate) fn accepted(&mut self, by: Principal) {
        if let Principal::Replica(id) = by {
            self.refusing.remove(&id);
        }
    }

    /// Whether the core has other members than the links.
    pub(crate) fn lags(&self, replica: &Replica<FileSystem>) -> bool {
        replica.members().generation != self.generation
    }

    /// Whether this replica stops soon, because it was removed, replaced or moved.
    pub(crate) fn is_parting(&self) -> bool {
        self.parting.is_some()
    }

    /// Logs once if the next members are not proven.
    ///
    /// # Errors
    /// If this replica has another key or address now, so that it must stop.
    pub(crate) fn check(
        &mut self,
        replica: &Replica<FileSystem>,
        links: &Links,
        identity: &Identity,
    ) -> anyhow::Result<()> {
        let is_known = self.refusing.len() >= weak(links.replicas());
        let parted = self.parting.is_some_and(|since| since.elapsed() >= PARTING);
        ensure!(!(is_known || parted && replica.is_replaced()), identity.replaced(self.me));
        ensure!(
            !parted,
            "an administrator gave this replica the address {}: start it again to use that",
            self.agreed_address(replica.members())
        );
        let was_unproven = std::mem::replace(&mut self.unproven, replica.lacks_proof_of_members());
        if self.unproven && !was_unproven {
            error!("{UNPROVEN}");
        }
        Ok(())
    }

    /// Has the links follow the members of the core, and writes the cluster file anew.
    pub(crate) fn follow(&mut self, replica: &Replica<FileSystem>, links: &Links) {
        let members = replica.members();
        info!("replicas have changed: following generation {}", members.generation);
        self.generation = members.generation;
        if !replica.is_replaced() {
            links.follow(members);
            // A former machine does not speak for its successor.
            self.refusing.clear();
        }
        if replica.is_replaced() || self.agreed_address(members) != self.own.address {
            // The next start finds that there.
            ClusterFile::update(&self.file, members);
            self.parting = Some(Instant::now());
        } else {
            let (file, known) = (self.file.clone(), members.clone());
            spawn_blocking(move || ClusterFile::update(&file, &known));
        }
    }

    /// The address for this machine. That of another key is where its predecessor was.
    fn agreed_address(&self, members: &Members) -> SocketAddr {
        let own = members.replicas.get(&self.me).filter(|own| own.key == Some(self.own.key));
        own.map_or(self.own.address, |own| own.address)
    }
}

#[cfg(test)]
mod tests {
    use bftfs_certs::{ClusterPlan, cluster_path, init};
    use bftfs_proto::members::{Change, Former};
    use bftfs_proto::types::Seq;

    use super::*;

    #[test]
    fn only_the_address_of_its_own_key_moves_a_replica() {
        let dir = tempfile::tempdir().unwrap();
        init(&ClusterPlan::development(dir.path())).unwrap();
        let file = ClusterFile::load(&cluster_path(dir.path())).unwrap();
        let (replica, [.., other, own]) = (ReplicaId(3), &file.replicas[..]) else { panic!() };
        let watch = MemberWatch::new(replica, &file);
        for (key, expected) in [(None, own), (Some(other.key), own), (Some(own.key), other)] {
            let (mut members, former) = (Members::default(), Former { key: None, until: Seq(9) });
            members.change(&Change { replica, key, address: other.address, former });
            assert_eq!(watch.agreed_address(&members), expected.address);
        }
    }
}
