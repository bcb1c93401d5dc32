//! Logs each way in which the adversary departs from what the core does, the first time. Tests read
//! that, because many roles behave correctly until they have an occasion.

use std::collections::HashSet;
use std::mem::{Discriminant, discriminant};

use bftfs_adversary::{Outgoing, Payload};
use bftfs_proto::message::Message;
use tracing::warn;

/// The lies that are logged already.
#[derive(Debug, Default)]
pub(super) struct Confession(HashSet<(&'static str, Option<Discriminant<Message>>)>);

impl Confession {
    /// The core did not get this message.
    pub(super) fn ignored(&mut self, message: &Message) {
        self.log("ignores", Some(message));
    }

    /// The core sent `message` to so many `receivers`, and `outgoing` took its place.
    pub(super) fn sent(&mut self, message: &Message, receivers: usize, outgoing: &[Outgoing]) {
        let is_true =
            |out: &&Outgoing| matches!(&out.payload, Payload::Message(sent) if sent == message);
        let (copies, others): (Vec<_>, Vec<_>) = outgoing.iter().partition(is_true);
        if copies.len() < receivers {
            self.log("withholds", Some(message));
        }
        if copies.iter().any(|copy| copy.delay_nanos > 0) {
            self.log("delays", Some(message));
        }
        self.invented(others);
    }

    /// The core did not send these.
    pub(super) fn invented<'a>(&mut self, outgoing: impl IntoIterator<Item = &'a Outgoing>) {
        for out in outgoing {
            match &out.payload {
                Payload::Message(message) => self.log("invents", Some(message)),
                Payload::BadMac(_) | Payload::Sealed(_) | Payload::Raw(_) => {
                    self.log("invents", None);
                }
            }
        }
    }

    fn log(&mut self, verb: &'static str, message: Option<&Message>) {
        if self.0.insert((verb, message.map(discriminant))) {
            let text = message.map_or_else(|| "frames".to_owned(), |it| format!("{it:?}"));
            let kind = text.split_once('(').map_or(text.as_str(), |(kind, _)| kind);
            warn!("this replica lies: it {verb} {kind}");
        }
    }
}
