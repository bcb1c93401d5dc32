//! Follows replicas that an administrator added, removed, or gave another key or address.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{bail, ensure};
use bftfs_config::cluster_file::ReplicaMember;
use bftfs_config::{ClusterFile, Identity};
use bftfs_fs::FileSystem;
use bftfs_host::{Departure, ReplicaHost};
use bftfs_net::Links;
use bftfs_proto::members::{Changed, Members};
use bftfs_proto::replica::Replica;
use bftfs_proto::service::Service as _;
use bftfs_proto::types::{Mono, ReplicaId};
use tokio::task::spawn_blocking;
use tracing::{error, info};

use crate::parting;

const UNHEARD: &str = "\
    The other replicas have not confirmed that they know this. If the cluster waits, start this \
    replica again as it is: it may have the only proof";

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
    /// The cluster file, with the last members that this replica is one of.
    file: ClusterFile,
    /// The data directory.
    data: PathBuf,
    has_kept_file: bool,
    generation: u64,
    /// Whether the log says that the next members are not proven.
    unproven: bool,
}

impl MemberWatch {
    pub(crate) fn new(me: ReplicaId, file: &ClusterFile, data: &Path) -> Self {
        let own = file.replicas[me.0 as usize];
        let (file, data) = (file.clone(), data.to_owned());
        Self { me, own, file, data, has_kept_file: false, generation: 0, unproven: false }
    }

    /// It has the replicas as the links know them.
    pub(crate) fn file(&self) -> &ClusterFile {
        &self.file
    }

    /// Keeps the cluster file if this replica was replaced. Call it before the proof is written:
    /// from then on others may learn it, and write that file anew.
    pub(crate) fn prepare_to_part(&mut self, replica: &Replica<FileSystem>) {
        if replica.is_replaced() && !std::mem::replace(&mut self.has_kept_file, true) {
            parting::keep(&self.data, &self.file);
        }
    }

    /// Has the links also dial the address to which a replica is being moved. It may be there
    /// already, with the only proof.
    pub(crate) fn expect_moves(&self, replica: &Replica<FileSystem>, links: &Links) {
        let next = FileSystem::new(0, 0).members(replica.tree(), self.generation);
        let changed = next.into_iter().flat_map(|next| next.replicas);
        let moves = |(id, next): &(ReplicaId, Changed)| {
            let now = self.file.replicas.get(id.0 as usize);
            now.is_some_and(|now| next.key == Some(now.key) && next.address != now.address)
        };
        links.expect(changed.filter(moves).map(|(id, next)| (id, next.address)).collect());
    }

    /// Logs once if the next members are not proven.
    ///
    /// # Errors
    /// If this replica has another key or address now, so that it must stop.
    pub(crate) fn check(
        &mut self,
        replica: &Replica<FileSystem>,
        departure: Option<Departure>,
        identity: &Identity,
    ) -> anyhow::Result<()> {
        let parted = departure.is_some();
        if departure == Some(Departure::Confirmed) {
            parting::remove(&self.data);
            bail!(identity.replaced(self.me));
        }
        ensure!(!(parted && replica.is_replaced()), "{}. {UNHEARD}", identity.replaced(self.me));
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

    /// Has the links follow the members of the core, and writes the cluster file anew. Returns the
    /// replicas whose keys have ended.
    pub(crate) fn follow(
        &mut self,
        replica: &mut ReplicaHost<FileSystem>,
        links: &Links,
        now: Mono,
    ) -> Vec<ReplicaId> {
        let (members, before) = (replica.members(), self.file.cluster().replicas);
        info!("replicas have changed: following generation {}", members.generation);
        self.generation = members.generation;
        if !replica.is_replaced() {
            parting::remove(&self.data);
            links.follow(members);
            self.file.follow(members);
        }
        if replica.is_replaced() || self.agreed_address(members) != self.own.address {
            // The next start finds that there.
            ClusterFile::update_of(self.file.id, &self.file.path, members);
            replica.parting.begin(now);
        } else {
            let (id, file, known) = (self.file.id, self.file.path.clone(), members.clone());
            spawn_blocking(move || ClusterFile::update_of(id, &file, &known));
        }
        let keys = self.file.cluster().replicas;
        let ended = (0..).map(ReplicaId).zip(before).filter(|(_, key)| !keys.contains(key));
        ended.map(|(id, _)| id).collect()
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
        let watch = MemberWatch::new(replica, &file, dir.path());
        for (key, expected) in [(None, own), (Some(other.key), own), (Some(own.key), other)] {
            let (mut members, former) = (Members::default(), Former { key: None, until: Seq(9) });
            members.change(&Change { replica, key, address: other.address, former });
            assert_eq!(watch.agreed_address(&members), expected.address);
        }
    }
}
