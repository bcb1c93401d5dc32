//! What the state keeps for sessions: locks, open files without a name, and delegations.

pub(crate) mod delegation;
pub(crate) mod entitlement;
pub(crate) mod home;
pub(crate) mod limbo;
pub(crate) mod locks;
pub(crate) mod new_files;
pub(crate) mod ranges;
pub(crate) mod records;
