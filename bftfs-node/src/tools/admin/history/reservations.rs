//! `bftfs-node admin reserve` and `reservations`.

use anyhow::{Context as _, bail};
use bftfs_fs::history::{
    BALANCE_MAX, Balance, HistoryChange, HistoryQuestion, RESERVATIONS_MAX, Reservation,
};
use bftfs_fs::{Errno, Operation, Response};
use bftfs_net::input::{parse_bytes, parse_count};
use bftfs_node_server::history::quoted_path;
use bftfs_node_server::reservations::{ReservationReport, payer, size};
use bftfs_proto::types::ClientId;
use bytes::Bytes;
use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser as _};
use serde_json::json;

use super::arguments::name_in_root;
use crate::tools::admin::Session;
use crate::tools::admin::clients::name_of;

const SEE: &str = "see `bftfs-node admin reservations`";
/// The least defaults. A small share of a large cluster would not suffice for one file.
const INODES_MIN: i64 = 64;
const MEMORY_BYTES_MIN: i64 = 64 << 10;
/// Bytes for each byte of memory, if the cluster has no bound of which to take a share.
const BYTES_PER_MEMORY: i64 = 64;

#[derive(Args)]
pub(in crate::tools::admin) struct Reserve {
    /// The retained directory, such as audit or /audit
    #[arg(value_parser = OsStringValueParser::new().try_map(|path| name_in_root(&path)))]
    directory: Bytes,
    /// The client's id or name. Without it: all clients together that have no reservation there
    #[arg(long)]
    client: Option<String>,
    /// How much it can store from now on, such as 100G, or 0
    #[arg(long, value_parser = bytes, required_unless_present = "remove")]
    bytes: Option<i64>,
    /// How many files it can make; by default the same share of the capacity as --bytes
    #[arg(long, value_parser = count)]
    inodes: Option<i64>,
    /// How much metadata it can add; by default the same share of the capacity as --bytes
    #[arg(long, value_parser = bytes)]
    memory: Option<i64>,
    /// Remove the reservation
    #[arg(long, conflicts_with_all = ["bytes", "inodes", "memory"])]
    remove: bool,
}

fn bounded(amount: u64) -> anyhow::Result<i64> {
    let amount = i64::try_from(amount).ok().filter(|amount| *amount <= BALANCE_MAX);
    amount.with_context(|| format!("at most {BALANCE_MAX} can be reserved"))
}

fn bytes(text: &str) -> anyhow::Result<i64> {
    bounded(parse_bytes(text).map_err(anyhow::Error::msg)?)
}

fn count(text: &str) -> anyhow::Result<i64> {
    bounded(parse_count(text).map_err(anyhow::Error::msg)?)
}

/// Says what an administrator approves.
pub(super) fn describe(name: &[u8], client: Option<ClientId>, balance: Option<Balance>) -> String {
    let which = format!("the reservation of {} in {}", payer(client), quoted_path(name));
    let Some(Balance { bytes, inodes, memory_bytes }) = balance else {
        return format!("REMOVE {which}");
    };
    let stops = if bytes == 0 || memory_bytes == 0 { "; this STOPS their writes" } else { "" };
    format!(
        "set {which} to {}, {inodes} inodes and {} memory{stops}",
        size(bytes),
        size(memory_bytes)
    )
}

/// What an error of the replicas means, and what to do.
pub(super) fn refusal(name: &[u8], client: Option<ClientId>, errno: Errno) -> String {
    let (path, payer) = (quoted_path(name), payer(client));
    match errno {
        Errno::EOPNOTSUPP => "reservations need a cluster of level 4: upgrade the replicas that \
                              `bftfs-node status` names"
            .into(),
        Errno::ENOENT => {
            format!("{path} is no retained directory: see `bftfs-node admin retained`")
        }
        Errno::ENODATA => format!("there is no reservation of {payer} in {path}: {SEE}"),
        Errno::ERANGE => format!("there can be {RESERVATIONS_MAX} reservations: remove one; {SEE}"),
        Errno::ENOSPC => format!(
            "the cluster has not that many bytes, inodes or memory free and unreserved: reserve \
             less, or raise `bftfs-node admin capacity`; {SEE}"
        ),
        _ => format!("cannot reserve room for {payer} in {path}: {errno}"),
    }
}

impl Session {
    pub(in crate::tools::admin) fn reserve(&self, reserve: Reserve) -> anyhow::Result<()> {
        let client =
            reserve.client.as_ref().map(|it| self.payer_id(it, reserve.remove)).transpose()?;
        let balance =
            reserve.bytes.map(|bytes| self.share(bytes)).transpose()?.map(|share| Balance {
                inodes: reserve.inodes.unwrap_or(share.inodes),
                memory_bytes: reserve.memory.unwrap_or(share.memory_bytes),
                ..share
            });
        self.change_history(&HistoryChange::Reserve { name: reserve.directory, client, balance })
    }

    /// A reservation can be removed by the id of a client that has left the cluster file.
    fn payer_id(&self, which: &str, removes: bool) -> anyhow::Result<ClientId> {
        match which.parse() {
            Ok(id) if removes => Ok(ClientId(id)),
            _ => Ok(self.find(which)?.id),
        }
    }

    /// So many bytes, and the same share of the cluster's other bounds.
    fn share(&self, bytes: i64) -> anyhow::Result<Balance> {
        let capacity = self.read_capacity()?;
        let of = |bound: u64| {
            let share = i128::from(bound) * i128::from(bytes) / i128::from(capacity.bytes.max(1));
            i64::try_from(share).unwrap_or(i64::MAX)
        };
        let within =
            |share: i64, least| if bytes == 0 { 0 } else { share.clamp(least, BALANCE_MAX) };
        let memory_bytes = match capacity.memory_bytes {
            u64::MAX => bytes / BYTES_PER_MEMORY,
            bound => of(bound),
        };
        let inodes = within(of(capacity.inodes), INODES_MIN);
        Ok(Balance { bytes, inodes, memory_bytes: within(memory_bytes, MEMORY_BYTES_MIN) })
    }

    fn reservations(&self) -> anyhow::Result<Vec<Reservation>> {
        match self.send(Operation::AskHistory(HistoryQuestion::Reservations))? {
            Ok(Response::Reservations(all)) => Ok(all),
            Err(Errno::EOPNOTSUPP) => Ok(Vec::new()),
            Err(errno) => bail!("cannot list the reservations: {errno}"),
            Ok(_) => bail!("the replicas sent an unexpected reply"),
        }
    }

    /// The bytes, inodes and memory that are left of all reservations. They only serve as advice,
    /// so a failure to read them, as from replicas of earlier releases, counts as none.
    pub(in crate::tools::admin) fn reserved(&self) -> [u64; 3] {
        let all = self.reservations().unwrap_or_default();
        std::array::from_fn(|part| {
            all.iter().map(|it| it.left.parts()[part].max(0).unsigned_abs()).sum()
        })
    }

    pub(in crate::tools::admin) fn list_reservations(&self, as_json: bool) -> anyhow::Result<()> {
        let clients = self.clients()?;
        let all = match &self.reservations()?[..] {
            // Below level 3 there is no history to ask for.
            [] => Vec::new(),
            all => ReservationReport::all(all, &self.history()?, |id| Some(name_of(&clients, id))),
        };
        if as_json {
            println!("{}", json!({ "reservations": all }));
        } else if all.is_empty() {
            println!("there are no reservations");
        } else {
            all.iter().for_each(|reservation| println!("{reservation}"));
        }
        Ok(())
    }
}
