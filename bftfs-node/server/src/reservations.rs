//! Reservations, as the status, the metrics and `admin reservations` show them.

use std::fmt;

use bftfs_fs::history::{Balance, History, Reservation};
use bftfs_proto::types::ClientId;
use indicatif::BinaryBytes;
use serde::{Deserialize, Serialize};

use crate::history::quoted_path;

/// One reservation.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReservationReport {
    /// The path, with escapes.
    pub(crate) directory: String,
    /// `None` for all other clients together.
    pub(crate) client: Option<u32>,
    /// That of the client.
    name: Option<String>,
    pub(crate) set: Balance,
    pub(crate) left: Balance,
    /// Less than a fifth of some part is left.
    pub(crate) low: bool,
}

impl ReservationReport {
    /// Those of the directories that `history` retains.
    pub fn all(
        reservations: &[Reservation],
        history: &History,
        name_of: impl Fn(ClientId) -> Option<String>,
    ) -> Vec<Self> {
        let report = |&Reservation { top, client, set, left, .. }| {
            let quoted = quoted_path(&history.retained.iter().find(|it| it.ino == top)?.name);
            let is_low = |(left, set): (i64, i64)| set > 0 && left.saturating_mul(5) < set;
            Some(Self {
                directory: quoted[1..quoted.len() - 1].into(),
                client: client.map(|id| id.0),
                name: client.and_then(&name_of),
                set,
                left,
                low: left.parts().into_iter().zip(set.parts()).any(is_low),
            })
        };
        reservations.iter().filter_map(report).collect()
    }

    /// Whose it is, and where.
    pub(crate) fn title(&self) -> String {
        let name = self.name.as_ref().map(|name| format!(" {name:?}")).unwrap_or_default();
        format!("{}{name} in \"{}\"", payer(self.client.map(ClientId)), self.directory)
    }
}

/// Who has a reservation.
pub fn payer(client: Option<ClientId>) -> String {
    client.map_or_else(|| "all other clients".into(), |id| format!("client {id}"))
}

/// Bytes of a balance, for people.
pub fn size(bytes: i64) -> String {
    format!("{}{}", if bytes < 0 { "-" } else { "" }, BinaryBytes(bytes.unsigned_abs()))
}

impl fmt::Display for ReservationReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { set, left, .. } = self;
        write!(f, "{}: {} of {} left, ", self.title(), size(left.bytes), size(set.bytes))?;
        write!(f, "{} of {} inodes, ", left.inodes, set.inodes)?;
        write!(f, "{} of {} memory", size(left.memory_bytes), size(set.memory_bytes))?;
        f.write_str(if self.low { ", LOW" } else { "" })
    }
}
