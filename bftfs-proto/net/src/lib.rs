//! Network access for the agreement: QUIC links with mutual TLS, and the cluster file.
//!
//! [`ClusterFile`] lists the members, [`Identity`] is the own certificate and key, [`Links`]
//! carries messages between members, and [`ClientHandle`] drives the client core over links.

pub mod client;
pub mod clock;
pub mod cluster_file;
pub mod compression;
pub mod counters;
#[cfg(feature = "clap")]
pub mod dir_option;
mod failure;
mod frame;
pub mod hosts;
pub mod identity;
pub mod input;
pub mod links;
pub mod log;
mod members;
pub mod nofollow;
mod presented;
mod reread;
mod roots;
pub mod text;
pub mod tls;
mod version;

pub use client::{AnswerCache, ClientHandle};
pub use clock::Clock;
pub use cluster_file::{ClusterFile, Durability};
pub use failure::{LinkError, LinkFailure};
pub use identity::Identity;
#[cfg(feature = "byzantine")]
pub use links::Forged;
pub use links::{Event, Events, Links};
pub use members::Standing;
pub use version::VERSION;
