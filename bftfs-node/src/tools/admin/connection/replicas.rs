//! Which replicas the cluster has, and which take part in the agreement, as a client can see it.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use bftfs_config::ClusterFile;
use bftfs_fs::{Call, Credentials, Errno, Operation, Response};
use bftfs_net::{Event, Links};
use bftfs_proto::config::quorum;
use bftfs_proto::engine::To;
use bftfs_proto::members::Members;
use bftfs_proto::message::{Message, Read, Tag};
use bftfs_proto::types::{Principal, ReplicaId};
use tokio::time::{interval, timeout};

use super::{NO_ADMINISTRATOR, Session};

/// How long the replicas have to answer.
const PATIENCE: Duration = Duration::from_secs(10);
/// How often to ask again.
pub(super) const PERIOD: Duration = Duration::from_millis(200);
/// A client numbers its reads from 1.
const NUMBER: u64 = 0;

/// The replicas as the cluster has agreed on them.
pub(crate) struct Agreed {
    pub(crate) file: ClusterFile,
    /// The one that was changed last, until it votes again.
    pub(crate) awaited: Option<ReplicaId>,
}

impl Session {
    pub(crate) fn agreed(&self) -> anyhow::Result<Agreed> {
        let (members, awaited): (Members, _) = match self.send(Operation::ListReplicas)? {
            Ok(Response::Replicas { members, awaited }) => (members, awaited),
            Err(Errno::EPERM) => bail!(NO_ADMINISTRATOR),
            Err(errno) => bail!("cannot list the replicas: {errno}"),
            Ok(_) => bail!("the replicas sent an unexpected reply"),
        };
        let mut file = self.file.clone();
        file.follow(&members);
        if file.is_joint() {
            // An administrator may share the file with a replica that waits for its place.
            let agreed = file.cluster().replicas;
            file.replicas.truncate(agreed.len());
            file.replicas.iter_mut().zip(agreed).for_each(|(replica, key)| replica.key = key);
            file.replaces.clear();
            file.joins = false;
        }
        Ok(Agreed { file, awaited })
    }

    /// Checks that all replicas except `excused` take part in the agreement.
    pub(crate) fn check_presence(
        &self,
        file: &ClusterFile,
        excused: Option<ReplicaId>,
    ) -> anyhow::Result<()> {
        let others = file.cluster().ids().filter(|id| Some(*id) != excused).collect();
        let absent = self.absent(file, others, None, 0)?;
        ensure!(
            absent.is_empty(),
            "{}. One replica may be away only if all others work: repair or replace those first",
            absent.join("; ")
        );
        Ok(())
    }

    /// Checks that the replicas of `next` have a quorum once `changed` is changed. What has its
    /// place now has no say. It counts only if it already answers with its next key at its next
    /// address: without a quorum, nobody can correct those.
    pub(crate) fn check_quorum(
        &self,
        next: &ClusterFile,
        changed: ReplicaId,
    ) -> anyhow::Result<()> {
        let n = next.replicas.len();
        let all: BTreeSet<_> = (0..).map(ReplicaId).take(n).collect();
        // A single replica refuses its change by itself, and says why.
        let spare = if n == 1 { 1 } else { n - quorum(n) };
        let absent = self.absent(next, all, Some(changed), spare)?;
        ensure!(
            absent.len() <= spare,
            "the change of replica {changed} would leave no quorum ({} of {n}), and then it could \
             not be undone: {}. Check the replica's number, and repair or replace the others \
             first. Nothing was changed; --unchecked omits this check",
            quorum(n),
            absent.join("; ")
        );
        Ok(())
    }

    /// Waits until at most `spare` of these replicas are silent, and says why each is. They are
    /// asked to read something in this session, which was opened just now. One that listens,
    /// fetches its state or lags does not answer that. One that votes and declines the read takes
    /// part. A `newcomer` only has to show its key.
    fn absent(
        &self,
        file: &ClusterFile,
        mut silent: BTreeSet<ReplicaId>,
        newcomer: Option<ReplicaId>,
        spare: usize,
    ) -> anyhow::Result<Vec<String>> {
        let session = self.client.session().context("the replicas have closed the session")?;
        let call = Call { credentials: Credentials::default(), operation: Operation::ListReplicas };
        let question = |replier| {
            Message::Read(Read { session, number: NUMBER, operation: call.encode(), replier })
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let (links, _, mut events) = Links::client(file, &self.identity)?;
            let mut again = interval(PERIOD);
            let enough_answer = async {
                while silent.len() > spare {
                    tokio::select! {
                        event = events.recv() => {
                            if let Event::Message(Principal::Replica(id), message) = event
                                && let Message::Reply(reply) = message.into_inner()
                                && reply.tag == Tag::Read(session, NUMBER)
                            {
                                silent.remove(&id);
                            }
                        }
                        _ = again.tick() => silent.iter().for_each(|id| {
                            links.send(To::One(Principal::Replica(*id)), &question(*id));
                        }),
                    }
                    silent.retain(|id| Some(*id) != newcomer || !links.has_reached(*id));
                }
            };
            // Who is silent then is reported.
            let _ = timeout(PATIENCE, enough_answer).await;
            let failures = links.failures();
            links.close().await;
            let reason = |id: &ReplicaId| match failures.get(id) {
                _ if Some(*id) == newcomer => {
                    format!("replica {id} does not answer with its next key and address yet")
                }
                Some(why) => format!("replica {id} does not answer ({why})"),
                None => format!("replica {id} does not take part: it may still be catching up"),
            };
            Ok(silent.iter().map(reason).collect())
        })
    }
}
