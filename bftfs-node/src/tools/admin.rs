//! `bftfs-node admin` and `refresh`, in layers: [`commands`] use [`wording`], and both use
//! [`connection`]. Tidy refuses a circle among the modules of a file that only lists them.

pub(crate) mod commands;
mod connection;
mod wording;
