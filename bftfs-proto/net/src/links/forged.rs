//! Links of a Byzantine replica, for tests. The messages of its core can be intercepted, and frames
//! can be sent that no correct replica would send.

use bftfs_proto::auth::{MAC_BYTES, MacKey};
use bftfs_proto::engine::To;
use bftfs_proto::message::Message;
use bftfs_proto::types::Principal;
use bytes::Bytes;
use tokio::sync::mpsc;

use super::Links;
use crate::frame::{LENGTH_BYTES, OVERHEAD_BYTES, Parcel};

/// Something that no correct replica sends.
#[derive(Clone, Debug)]
pub enum Forged {
    /// Arbitrary bytes with a valid MAC.
    Sealed(Bytes),
    /// An encoded message with an invalid MAC.
    BadMac(Bytes),
    /// A whole frame: these bytes take the place of MAC and message.
    Raw(Bytes),
}

impl Forged {
    fn parcel(&self, key: &MacKey) -> Parcel {
        match self {
            Self::Sealed(bytes) => raw(&key.seal(bytes).into()),
            Self::BadMac(bytes) => {
                let mut frame = key.seal(bytes);
                frame[0] ^= 1;
                raw(&frame.into())
            }
            Self::Raw(bytes) => raw(bytes),
        }
    }
}

/// Splits a frame where the MAC would end. The length covers only `bytes`, so the padding of a
/// shorter one is not part of the frame.
fn raw(bytes: &Bytes) -> Parcel {
    let mut header = [0; OVERHEAD_BYTES];
    let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
    header[..LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
    let mac = bytes.len().min(MAC_BYTES);
    header[LENGTH_BYTES..][..mac].copy_from_slice(&bytes[..mac]);
    Parcel { header: Some(header), encoded: bytes.slice(mac..), rest: Vec::new(), saved: 0 }
}

impl Links {
    /// Returns a handle to the same links whose messages go to the receiver instead of to the
    /// peers.
    #[must_use]
    pub fn diverted(&self) -> (Self, mpsc::UnboundedReceiver<(To, Message)>) {
        let (diversion, messages) = mpsc::unbounded_channel();
        (Self { diversion: Some(diversion), ..self.clone() }, messages)
    }

    /// Queues something that is not a message.
    pub fn send_forged(&self, to: Principal, forged: &Forged) {
        self.enqueue(To::One(to), None, "forged", |connection| {
            Some(connection.enqueue_parcel(forged.parcel(&connection.key_out), false))
        });
    }

    /// Intercepts a message if this handle is diverted.
    pub(super) fn divert(&self, to: To, message: &Message) -> bool {
        let Some(diversion) = &self.diversion else { return false };
        // The receiver may have ended with the process.
        let _ = diversion.send((to, message.clone()));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::Decoder;

    #[test]
    fn a_raw_frame_arrives_unchanged() {
        for length in [0, 1, MAC_BYTES - 1, MAC_BYTES, MAC_BYTES + 1, 1000] {
            let bytes: Bytes = (0..=255).cycle().take(length).collect::<Vec<u8>>().into();
            let frame = raw(&bytes);
            let wire = [&frame.header.unwrap()[..], &frame.encoded].concat();
            assert_eq!(Decoder::default().next(&mut &wire[..]), Ok(Some(bytes)), "{length} bytes");
        }
    }
}
