//! Network access for the agreement: QUIC links with mutual TLS.
//!
//! [`Links`] carries messages between members.

pub mod clock;
pub mod compression;
pub mod counters;
mod failure;
mod frame;
pub mod links;
pub mod log;
mod members;
mod presented;
mod roots;
pub mod tls;
mod version;

pub use clock::Clock;
pub use failure::{LinkError, LinkFailure};
#[cfg(feature = "byzantine")]
pub use links::Forged;
pub use links::{Event, Events, Links};
pub use members::Standing;
