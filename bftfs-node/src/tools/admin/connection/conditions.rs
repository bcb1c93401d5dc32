//! What each replica says of its own store. Nobody can check that, so any one answer may be a lie.

use std::collections::BTreeMap;
use std::time::Duration;

use bftfs_config::ClusterFile;
use bftfs_net::{Event, Links};
use bftfs_proto::engine::To;
use bftfs_proto::message::{Condition, Message, ScrubProgress};
use bftfs_proto::types::{Principal, ReplicaId};
use tokio::time::{interval, timeout};

use super::Session;
use super::replicas::PERIOD;

/// The answer of one replica, about its store or about a scrub.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Said<T = Condition> {
    Nothing,
    /// Its release does not know the question.
    CannotTell,
    Condition(T),
}

impl Session {
    /// Asks these replicas, and waits at most so long for all answers.
    pub(crate) fn conditions(
        &self,
        file: &ClusterFile,
        asked: impl IntoIterator<Item = ReplicaId>,
        patience: Duration,
    ) -> anyhow::Result<BTreeMap<ReplicaId, Said>> {
        self.inquire(file, asked, &Message::AskCondition, patience, |answer| {
            if let Message::Condition(condition) = *answer { Some(condition) } else { None }
        })
    }

    /// Likewise asks how far they are with the scrub of this number. The first question begins it.
    pub(crate) fn scrubs(
        &self,
        file: &ClusterFile,
        asked: impl IntoIterator<Item = ReplicaId>,
        number: u64,
        patience: Duration,
    ) -> anyhow::Result<BTreeMap<ReplicaId, Said<ScrubProgress>>> {
        self.inquire(file, asked, &Message::Scrub(number), patience, |answer| {
            let Message::ScrubProgress(progress) = *answer else { return None };
            (progress.number == number).then_some(progress)
        })
    }

    fn inquire<T>(
        &self,
        file: &ClusterFile,
        asked: impl IntoIterator<Item = ReplicaId>,
        question: &Message,
        patience: Duration,
        pick: impl Fn(&Message) -> Option<T>,
    ) -> anyhow::Result<BTreeMap<ReplicaId, Said<T>>> {
        let mut all: BTreeMap<_, _> = asked.into_iter().map(|id| (id, Said::Nothing)).collect();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let (links, _, mut events) = Links::client(file, &self.identity)?;
            let mut again = interval(PERIOD);
            let all_answer = async {
                while all.values().any(|said| matches!(said, Said::Nothing)) {
                    tokio::select! {
                        event = events.recv() => {
                            if let Event::Message(Principal::Replica(id), message) = event
                                && let Some(condition) = pick(&message)
                            {
                                all.entry(id).and_modify(|it| *it = Said::Condition(condition));
                            }
                        }
                        _ = again.tick() => for (id, said) in &mut all {
                            links.send(To::One(Principal::Replica(*id)), question);
                            if !links.carries(*id, question) {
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
