//! What each replica says of its own store. Nobody can check that, so any one answer may be a lie.

use std::collections::BTreeMap;
use std::time::Duration;

use bftfs_net::{ClusterFile, Event, Links};
use bftfs_proto::engine::To;
use bftfs_proto::message::{Condition, Message};
use bftfs_proto::types::{Principal, ReplicaId};
use tokio::time::{interval, timeout};

use super::Session;
use super::replicas::PERIOD;

/// The answer of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Said {
    Nothing,
    /// Its release does not know the question.
    CannotTell,
    Condition(Condition),
}

impl Session {
    /// Asks these replicas, and waits at most so long for all answers.
    pub(crate) fn conditions(
        &self,
        file: &ClusterFile,
        asked: impl IntoIterator<Item = ReplicaId>,
        patience: Duration,
    ) -> anyhow::Result<BTreeMap<ReplicaId, Said>> {
        let mut all: BTreeMap<_, _> = asked.into_iter().map(|id| (id, Said::Nothing)).collect();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let (links, _, mut events) = Links::client(file, &self.identity)?;
            let mut again = interval(PERIOD);
            let all_answer = async {
                while all.values().any(|said| *said == Said::Nothing) {
                    tokio::select! {
                        event = events.recv() => {
                            if let Event::Message(Principal::Replica(id), message) = event
                                && let Message::Condition(condition) = *message
                            {
                                all.entry(id).and_modify(|it| *it = Said::Condition(condition));
                            }
                        }
                        _ = again.tick() => for (id, said) in &mut all {
                            links.send(To::One(Principal::Replica(*id)), &Message::AskCondition);
                            // The question belongs to the same wire version as offers.
                            if !links.has_offers(*id) {
                                *said = Said::CannotTell;
                            }
                        },
                    }
                }
            };
            // Who is silent then has said nothing.
            let _ = timeout(patience, all_answer).await;
            links.close().await;
            Ok(all)
        })
    }
}
