//! What one client does to a logger on another mount, by accident or on purpose.
//!
//! A test whose name begins with `control_` runs a scene without its decisive step.

mod accomplices;
mod cancelling;
mod credit;
mod crowds;
mod delaying;
mod floods;
mod innocent;
mod mishaps;
mod offers;
pub(crate) mod revoked;
mod rogue;
mod safety;
mod scene;
mod sites;
#[cfg(feature = "faults")]
mod unequal;
mod withholding;
