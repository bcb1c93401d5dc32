//! Frames: how messages travel between two principals.
//!
//! A frame is a MAC under the key of its link, then one or more encoded messages. This module is
//! the only way from bytes of the network to a message that a replica or a client accepts.

use core::ops::Deref;

use bftfs_state::Digest;
use bytes::Bytes;

use crate::auth::{MAC_BYTES, MacKey, Reject};
use crate::codec;
use crate::config::MESSAGE_BYTES_MAX;
use crate::message::Message;
use crate::types::Principal;

/// A value whose sender and shape have been checked. Only this module creates one.
#[derive(Clone, Debug)]
pub struct Verified<T>(T);

impl<T> Verified<T> {
    /// The checked value.
    pub fn into_inner(self) -> T {
        self.0
    }
}

impl<T> Deref for Verified<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

/// The messages of a frame whose MAC is valid. They are decoded one at a time, so many small ones
/// take no more memory than their frame.
#[derive(Debug)]
pub struct Messages<'a> {
    from: Principal,
    /// `None` after the last message, and after an invalid one.
    rest: Option<&'a [u8]>,
    /// The frame, if its first message may share it and is still to come.
    shared: Option<&'a Bytes>,
}

impl Iterator for Messages<'_> {
    /// A message and its size in bytes, or the first rule that it breaks: encoding, shape, or what
    /// its sender may send.
    type Item = Result<(Verified<Message>, usize), Reject>;

    fn next(&mut self) -> Option<Self::Item> {
        let bytes = self.rest.take()?;
        if let Some(only) = self.shared.take().and_then(|it| Message::decode_sharing(it, bytes)) {
            return Some(check(self.from, only).map(|only| (only, bytes.len())));
        }
        let decoded = codec::decode_first::<Message>(bytes).map_err(|_| Reject::Malformed);
        Some(decoded.and_then(|(message, rest)| {
            let message = check(self.from, message)?;
            self.rest = Some(rest).filter(|rest| !rest.is_empty());
            Ok((message, bytes.len() - rest.len()))
        }))
    }
}

/// Checks size and MAC of a frame received from `from` over the link with key `key`.
///
/// Signatures inside the messages are not checked. The core does that: it knows the keys, and when
/// a check is needed.
///
/// # Errors
/// The [`Reject`] of the first rule that the frame breaks. The caller drops and counts it.
pub fn open<'a>(key: &MacKey, from: Principal, frame: &'a [u8]) -> Result<Messages<'a>, Reject> {
    Ok(Messages { from, rest: Some(authenticate(key, frame)?), shared: None })
}

/// As [`open`], but an operation, result or block that is nearly all of a large frame is not
/// copied. It keeps the frame in memory, which should therefore be no part of a larger buffer.
///
/// # Errors
/// As [`open`].
pub fn open_shared<'a>(
    key: &MacKey,
    from: Principal,
    frame: &'a Bytes,
) -> Result<Messages<'a>, Reject> {
    Ok(Messages { shared: Some(frame), ..open(key, from, frame)? })
}

/// As [`open`], for a frame that must contain exactly one message.
///
/// # Errors
/// As [`open`] and [`Messages`].
pub fn verify(key: &MacKey, from: Principal, frame: &[u8]) -> Result<Verified<Message>, Reject> {
    let message = codec::decode(authenticate(key, frame)?).map_err(|_| Reject::Malformed)?;
    check(from, message)
}

fn check(from: Principal, message: Message) -> Result<Verified<Message>, Reject> {
    message.check(from).map(|()| Verified(message))
}

/// Returns what follows the MAC, if that is valid.
fn authenticate<'a>(key: &MacKey, frame: &'a [u8]) -> Result<&'a [u8], Reject> {
    if frame.len() > MAC_BYTES + MESSAGE_BYTES_MAX {
        return Err(Reject::Size);
    }
    let (mac, encoded) = frame.split_at_checked(MAC_BYTES).ok_or(Reject::Size)?;
    // `blake3::Hash` compares in constant time, but only whole hashes. This MAC is half of one.
    let expected = key.tag(&Digest::of(encoded));
    let difference = mac.iter().zip(&expected).fold(0, |all, (a, b)| all | (a ^ b));
    if difference == 0 { Ok(encoded) } else { Err(Reject::Mac) }
}
