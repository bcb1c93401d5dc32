//! Encodes a long reply with one copy of its result. Serde takes bytes only in one piece, so it
//! would have the blocks joined first.

use alloc::vec::Vec;
use core::mem;

use super::{Answer, Message};
use crate::codec;
use crate::contents::PIECE_BYTES;

/// Those of the message, of the option and of the answer, which come before the result.
const DISCRIMINANT_BYTES: usize = 3;

/// The same bytes as [`codec::encode`]. `None` unless the message is a long reply.
pub(super) fn encode(message: &Message) -> Option<Vec<u8>> {
    let Message::Reply(reply) = message else { return None };
    let mut reply = (reply.answer.as_ref()?.bytes() >= PIECE_BYTES).then(|| reply.clone())?;
    let (Answer::Result(result) | Answer::Read(result, ..)) = reply.answer.as_mut()? else {
        return None;
    };
    let result = mem::take(result);
    let at = DISCRIMINANT_BYTES + codec::size(&(reply.tag, reply.basis, reply.digest));
    let (empty, length) = (codec::encode(&Message::Reply(reply)), codec::encode(&result.len()));
    let (before, rest) = empty.split_at_checked(at)?;
    let after = rest.strip_prefix(&[0])?;
    let mut bytes = Vec::with_capacity(before.len() + length.len() + result.len() + after.len());
    bytes.extend_from_slice(before);
    bytes.extend_from_slice(&length);
    result.append_to(&mut bytes);
    bytes.extend_from_slice(after);
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use bftfs_state::Digest;

    use super::*;
    use crate::contents::{Contents, WholePiece};
    use crate::message::{Basis, Phase, Promise, Reply, Tag};
    use crate::types::{Object, SessionId, SlotIndex, View, Wall};

    #[test]
    fn a_long_reply_has_the_usual_encoding() {
        for (start, pieces, number) in [(0, 1, 0), (2, 32, 300), (PIECE_BYTES + 5, 0, u64::MAX)] {
            let pieces = (0..pieces).map(|at: u8| WholePiece::Made(vec![at; PIECE_BYTES].into()));
            let result = Contents::with_pieces(vec![9; start], pieces.collect());
            let (session, objects) = (SessionId(number), vec![Object(number)]);
            let read = Answer::Read(result.clone(), Wall(number), objects.clone());
            let early = Basis { phase: Phase::Prepared(View(number)), ..Basis::DECIDED };
            for (tag, basis, answer) in [
                (Tag::Read(session, number), Basis::DECIDED, read),
                (Tag::Ordered(session, SlotIndex(1), number), early, Answer::Result(result)),
            ] {
                let (digest, size) = (answer.digest(&Digest::ZERO), answer.size());
                let promise = Promise { number, known: objects.clone(), ..Promise::default() };
                let reply = Reply { tag, basis, digest, answer: Some(answer), size, promise };
                let message = Message::Reply(reply);
                assert_eq!(encode(&message), Some(codec::encode(&message)));
            }
        }
    }
}
