//! A running replica. [`startup`] recovers it from its data directory, and [`driver`] runs it.

pub(crate) mod block_socket;
#[cfg(feature = "byzantine")]
pub(crate) mod byzantine;
pub mod disk_space;
pub mod driver;
pub(crate) mod evidence;
mod members;
pub mod ops;
mod parting;
mod relaunch;
pub mod startup;
pub mod storage;
mod writer;
