//! The connections of one client: one for each of its mounts.
//!
//! The queues of all connections of a client share one limit, and a reply is sent only to the mount
//! that asked. Memory and traffic therefore do not grow with the number of mounts.

use std::sync::Arc;

use bftfs_proto::message::{Message, Tag};
use bftfs_proto::types::SessionId;

use super::connection::Connection;

/// Bytes that may be queued for one client. It asks again for replies that were dropped.
const CLIENT_QUEUE_BYTES: usize = 32 << 20;

/// The subject of a message between a client and a replica. A mount has one session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Topic {
    /// The opening of a session, by its nonce.
    Opening(u64),
    /// Requests and replies of a session.
    Session(SessionId),
    /// A nudge or recall, which may concern a session that has not sent anything on this connection
    /// yet.
    Nudge(SessionId),
}

impl Topic {
    /// Returns the topic of a message between a client and a replica, `None` for messages between
    /// replicas.
    pub(super) fn of(message: &Message) -> Option<Self> {
        match message {
            Message::Request(request) => Some(request.tag().into()),
            Message::Reply(reply) => Some(reply.tag.into()),
            Message::Complaint(complaint) => Some(complaint.tag.into()),
            Message::Ask(tag)
            | Message::Offer(tag, _)
            | Message::Want(tag)
            | Message::Lacks(tag, _) => Some((*tag).into()),
            Message::Read(read) => Some(Self::Session(read.session)),
            Message::Renew(session, _)
            | Message::Renewed(session, _)
            | Message::Dropped(session, _) => Some(Self::Session(*session)),
            Message::Nudge(session, _) | Message::Recall(session, ..) => {
                Some(Self::Nudge(*session))
            }
            // Only replicas exchange these.
            Message::PrePrepare(_)
            | Message::Prepare(_)
            | Message::Commit(_)
            | Message::Checkpoint(_)
            | Message::ViewChange(_)
            | Message::NewView(_)
            | Message::Status(_)
            | Message::Decided(_)
            | Message::Fetch(_)
            | Message::Data(_)
            | Message::Introduction { .. }
            | Message::Vitals { .. }
            // A replica sends no client these.
            | Message::Offers(_)
            // These concern every mount of a client.
            | Message::AskCondition
            | Message::Condition(_)
            | Message::Scrub(_)
            | Message::ScrubProgress(_)
            | Message::AskMembers(_)
            | Message::Members(_) => None,
        }
    }
}

impl From<Tag> for Topic {
    fn from(tag: Tag) -> Self {
        match tag {
            Tag::Open(nonce) => Self::Opening(nonce),
            Tag::Ordered(session, ..) | Tag::Read(session, _) => Self::Session(session),
        }
    }
}

/// The last topics on a connection, each with its turn in the sequence of all messages of clients.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LastTopics {
    opening: Option<(u64, u64)>,
    session: Option<(SessionId, u64)>,
}

impl LastTopics {
    pub(super) fn note(&mut self, topic: Topic, turn: u64) {
        match topic {
            Topic::Opening(nonce) => self.opening = Some((nonce, turn)),
            Topic::Session(session) | Topic::Nudge(session) => self.session = Some((session, turn)),
        }
    }

    fn of(&self, topic: Topic) -> Option<u64> {
        match topic {
            Topic::Opening(nonce) => self.opening.filter(|(of, _)| *of == nonce).map(|at| at.1),
            Topic::Session(session) | Topic::Nudge(session) => {
                self.session.filter(|(of, _)| *of == session).map(|at| at.1)
            }
        }
    }
}

/// Selects the connections of a client for a message about `topic`: the one on which the topic was
/// mentioned last, since only the mount there waits for the reply. A nudge also goes to connections
/// that have not mentioned any session: its mount may have lost its connection and sent nothing
/// since.
pub(super) fn recipients(
    connections: &[Arc<Connection>],
    topic: Option<Topic>,
) -> impl Iterator<Item = &Arc<Connection>> {
    let turn = move |connection: &Arc<Connection>| connection.last_topics().of(topic?);
    let last = connections.iter().filter_map(turn).max();
    connections.iter().filter(move |connection| match topic {
        Some(Topic::Nudge(_)) if connection.last_topics().session.is_none() => true,
        Some(_) => last.is_some() && turn(connection) == last,
        None => true,
    })
}

/// Drops the oldest messages of the fullest connection until the client is within its limit.
/// Returns how many were dropped.
pub(super) fn shed(connections: &[Arc<Connection>]) -> u64 {
    let mut dropped = 0;
    while connections.iter().map(|connection| connection.waiting()).sum::<usize>()
        > CLIENT_QUEUE_BYTES
        && let Some(most) = connections.iter().max_by_key(|connection| connection.waiting())
    {
        dropped += most.shed();
    }
    dropped
}
