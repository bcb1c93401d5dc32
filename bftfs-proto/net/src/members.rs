//! The owners of keys, from the cluster file and from the agreed state.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

use bftfs_config::cluster_file::ClusterFile;
use bftfs_config::identity::{Certificate, public_key};
use bftfs_proto::auth::PublicKey;
use bftfs_proto::config::{CHAIN_STEPS_MAX, MESSAGE_STEPS_MAX};
use bftfs_proto::members::Members as Replicas;
use bftfs_proto::message::Succession;
use bftfs_proto::types::{ClientId, Principal, ReplicaId};
use rustls::pki_types::CertificateDer;
use tokio::sync::watch;
use tracing::warn;

const ABSENT: &str = "its organisation was absent at the restore: give its place to a new replica \
                      with `bftfs-node admin replica set`";

/// A client's entry in the agreed state, which takes precedence over the cluster file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Standing {
    /// Its key, if it differs from the one in the cluster file.
    pub key: Option<PublicKey>,
    /// Whether its access was revoked.
    pub revoked: bool,
}

/// Why the owner of a key may not connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unknown {
    /// The key does not belong to any member.
    Stranger,
    /// The client's access was revoked.
    Revoked(ClientId),
    /// The replica has another key now, or was removed.
    Replaced(ReplicaId),
}

#[derive(Debug)]
struct State {
    /// The cluster file, with the replicas that changed since.
    file: ClusterFile,
    /// From the cluster file.
    keys: BTreeMap<PublicKey, Principal>,
    /// From the agreed state.
    standings: BTreeMap<ClientId, Standing>,
    /// They may be older than what this replica has answered before its restart.
    is_behind: bool,
    /// The replicas whose chain begins too late for this node, and what to say about it.
    out_of_reach: BTreeMap<ReplicaId, String>,
    /// The certificate of the CA that each member has shown last.
    seen: BTreeMap<Principal, Certificate>,
}

impl State {
    fn find(&self, key: &PublicKey) -> Result<Principal, Unknown> {
        let listed = self.keys.get(key).copied();
        if let Some(Principal::Replica(_)) = listed {
            return listed.ok_or(Unknown::Stranger);
        }
        let named = self.standings.iter().find(|(_, standing)| standing.key == Some(*key));
        let has_other = |id| self.standings.get(id).is_some_and(|standing| standing.key.is_some());
        let id = match (named, listed) {
            // An administrator must not lock out another by giving its key to somebody else.
            (_, Some(Principal::Client(id))) if !has_other(&id) => id,
            (Some((id, _)), _) => *id,
            (None, Some(Principal::Client(id))) => id,
            _ => {
                return Err(self
                    .file
                    .members
                    .owner_of_former(key)
                    .map_or(Unknown::Stranger, Unknown::Replaced));
            }
        };
        match self.standings.get(&id) {
            Some(Standing { revoked: true, .. }) if self.is_behind => Err(Unknown::Stranger),
            Some(Standing { revoked: true, .. }) => Err(Unknown::Revoked(id)),
            // The client has another key now.
            Some(Standing { key: Some(current), .. }) if current != key => Err(Unknown::Stranger),
            _ => Ok(Principal::Client(id)),
        }
    }
}

/// The members, by key.
#[derive(Debug)]
pub(crate) struct Members {
    state: Mutex<State>,
    count: watch::Sender<usize>,
}

impl Members {
    pub(crate) fn new(file: &ClusterFile) -> Self {
        let replicas = (0_u32..).zip(&file.replicas);
        let replicas = replicas.map(|(id, member)| (member.key, Principal::Replica(ReplicaId(id))));
        let clients = file.clients.iter().map(|(id, member)| (member.key, Principal::Client(*id)));
        let keys = replicas.chain(clients).collect();
        let standings = BTreeMap::new();
        let (file, count) = (file.clone(), watch::Sender::new(file.replicas.len()));
        let (out_of_reach, seen, is_behind) = (BTreeMap::new(), BTreeMap::new(), false);
        let state = State { file, keys, standings, is_behind, out_of_reach, seen };
        Self { state: Mutex::new(state), count }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes over later keys and addresses of replicas. Returns the replicas that differ.
    pub(crate) fn follow(&self, members: &Replicas) -> Vec<ReplicaId> {
        let mut state = self.state();
        if members.generation > state.file.members.generation {
            state.out_of_reach.clear();
        }
        let changed = state.file.follow(members);
        for &id in &changed {
            let owner = Principal::Replica(id);
            state.keys.retain(|_, other| *other != owner);
            let key = state.file.replicas.get(id.0 as usize).map(|member| member.key);
            state.keys.extend(key.map(|key| (key, owner)));
        }
        self.count.send_replace(state.file.replicas.len());
        changed
    }

    /// The number of replicas, which changes when some are added or removed.
    pub(crate) fn count(&self) -> &watch::Sender<usize> {
        &self.count
    }

    /// The generation of the members that are known.
    pub(crate) fn generation(&self) -> u64 {
        self.state().file.members.generation
    }

    /// A replica shows changes of the members. Warns if those that lead there are forgotten, since
    /// only a person can help then. A single step is news, and no answer to a question.
    pub(crate) fn note_chain(&self, from: ReplicaId, steps: &[Succession]) {
        let mut state = self.state();
        let known = state.file.members.generation;
        let first = steps.first().map_or(0, |step| step.generation);
        if steps.len() < MESSAGE_STEPS_MAX || first <= known + 1 {
            return;
        }
        let why = format!(
            "it says that the replicas have changed more than {CHAIN_STEPS_MAX} times since {} was \
             written, so that it cannot prove who they are now: ask an administrator for a \
             current file, and start again",
            state.file.path.display()
        );
        if state.out_of_reach.insert(from, why.clone()).is_none() {
            warn!("replica {from} cannot be followed: {why}");
        }
    }

    /// The replicas that cannot be followed or do not exist yet, each with the reason.
    pub(crate) fn out_of_reach(&self) -> BTreeMap<ReplicaId, String> {
        let State { file, out_of_reach, .. } = &*self.state();
        let absent = (0..).map(ReplicaId).take(file.count()).filter(|id| file.is_absent(*id));
        absent.map(|id| (id, ABSENT.to_owned())).chain(out_of_reach.clone()).collect()
    }

    /// Returns the address of a replica, if it is a member.
    pub(crate) fn address(&self, replica: ReplicaId) -> Option<SocketAddr> {
        self.state().file.replicas.get(replica.0 as usize).map(|member| member.address)
    }

    /// Whether this certificate still lets a member in.
    pub(crate) fn is_of(&self, certificate: &CertificateDer<'_>, member: Principal) -> bool {
        self.find(certificate) == Ok(member)
    }

    /// Returns the member that owns the key of this certificate.
    pub(crate) fn find(&self, certificate: &CertificateDer<'_>) -> Result<Principal, Unknown> {
        let key = public_key(certificate).ok_or(Unknown::Stranger)?;
        self.state().find(&key)
    }

    /// Notes the certificate with which a member has completed a handshake.
    pub(crate) fn see(&self, certificate: Option<Certificate>) {
        let mut state = self.state();
        if let Some(dated) = certificate.filter(|_| !state.file.is_joint())
            && let Ok(member) = state.find(&dated.key)
        {
            state.seen.insert(member, dated);
        }
    }

    /// The whole days that the noted certificates have left, if their keys still let anybody in.
    pub(crate) fn days_left(&self) -> BTreeMap<Principal, i64> {
        let State { seen, keys, standings, .. } = &*self.state();
        let counts = |(member, Certificate { key, .. }): &(&Principal, &Certificate)| match member {
            Principal::Client(id) if standings.get(id).is_some_and(|it| it.revoked) => false,
            Principal::Client(id) if let Some(own) = standings.get(id).and_then(|it| it.key) => {
                own == *key
            }
            _ => keys.get(key) == Some(member),
        };
        let now = SystemTime::now();
        seen.iter().filter(counts).map(|(who, it)| (*who, it.validity.days_left(now))).collect()
    }

    /// Whether the client's access was revoked.
    pub(crate) fn is_revoked(&self, client: ClientId) -> bool {
        self.state().standings.get(&client).is_some_and(|standing| standing.revoked)
    }

    pub(crate) fn is_behind(&self) -> bool {
        self.state().is_behind
    }

    pub(crate) fn set_behind(&self, is_behind: bool) {
        self.state().is_behind = is_behind;
    }

    /// Replaces the entries of the agreed state. Returns the clients whose access was revoked, and
    /// those whose entry has another key. The first may be the key of the cluster file.
    pub(crate) fn set_standings(&self, new: BTreeMap<ClientId, Standing>) -> Vec<ClientId> {
        let mut state = self.state();
        let old = std::mem::replace(&mut state.standings, new);
        let changed = state.standings.iter().filter(|(id, standing)| {
            standing.revoked || old.get(id).and_then(|before| before.key) != standing.key
        });
        changed.map(|(id, _)| *id).collect()
    }
}
