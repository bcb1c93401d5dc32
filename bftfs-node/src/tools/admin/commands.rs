//! The commands: functions that take the session. A new one gets a variant and an arm in
//! [`dispatch`], and sends its changes through [`change`].

mod admission;
mod approvals;
mod arguments;
mod authors;
mod capacity;
mod change;
mod clients;
mod copies;
mod diff;
pub(crate) mod dispatch;
mod erase;
mod expired;
mod guard;
mod handout;
mod history;
mod level;
mod readmit;
mod receipt;
pub(crate) mod refresh;
mod replicas;
mod reservations;
mod retention;
mod rule;
