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
    format!("{}{}", if bytes < 0 { "-" } else { "" }, with_unit(bytes.unsigned_abs()))
}

/// Bytes, for people. What rounds to 1024 of a unit is given in the next one.
pub fn with_unit(bytes: u64) -> String {
    let text = BinaryBytes(bytes).to_string();
    if text.starts_with("1024.") {
        BinaryBytes(bytes.next_power_of_two()).to_string()
    } else {
        text
    }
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

#[cfg(test)]
mod tests {
    #[test]
    fn a_size_is_never_1024_of_a_unit() {
        let sizes = [1023, (1 << 20) - 1, (1 << 30) - 9000, (1 << 30) - 65, 65 - (1 << 40)];
        let shown = ["1023 B", "1.00 MiB", "1023.99 MiB", "1.00 GiB", "-1.00 TiB"];
        assert_eq!(sizes.map(super::size), shown);
    }
}
