//! `bftfs-node admin reserve` and `reservations`.

use anyhow::Context as _;
use bftfs_config::input::{parse_count, parse_quota};
use bftfs_fs::history::{BALANCE_MAX, Balance, HistoryChange};
use bftfs_node_server::reservations::ReservationReport;
use bftfs_proto::types::ClientId;
use bytes::Bytes;
use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser as _};
use serde_json::json;

use super::admission::{asked_client, check_reservation};
use super::arguments::name_in_root;
use super::history::change_history;
use crate::tools::admin::connection::Session;
use crate::tools::admin::connection::clients::name_of;

/// The least defaults. A small share of a large cluster would not suffice for one file.
const INODES_MIN: i64 = 64;
const MEMORY_BYTES_MIN: i64 = 64 << 10;
/// Bytes for each byte of memory, if the cluster has no bound of which to take a share.
const BYTES_PER_MEMORY: i64 = 64;
/// What the authors of a log take in a day, with a run for each minute.
const LOG_MEMORY_BYTES: i64 = 120_000;

#[derive(Args)]
#[command(after_help = "It needs that much free room. By default, --inodes is at least 64 and \
    --memory at least 64 KiB; with --bytes 0, both are 0. If the cluster's metadata is \
    unbounded, --memory is a 64th of --bytes.")]
pub(super) struct Reserve {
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
    bounded(parse_quota(text).map_err(anyhow::Error::msg)?)
}

fn count(text: &str) -> anyhow::Result<i64> {
    bounded(parse_count(text).map_err(anyhow::Error::msg)?)
}

pub(super) fn reserve(session: &Session, reserve: Reserve) -> anyhow::Result<()> {
    let client =
        reserve.client.as_ref().map(|it| payer_id(session, it, reserve.remove)).transpose()?;
    let balance =
        reserve.bytes.map(|bytes| share(session, bytes)).transpose()?.map(|share| Balance {
            inodes: reserve.inodes.unwrap_or(share.inodes),
            memory_bytes: reserve.memory.unwrap_or(share.memory_bytes),
            ..share
        });
    let default = balance.filter(|it| it.bytes > 0 && reserve.memory.is_none());
    if let Some(days @ 0..366) = default.map(|it| it.memory_bytes / LOG_MEMORY_BYTES) {
        eprintln!("warning: a busy log uses up the default of --memory in {days} days");
    }
    let change = HistoryChange::Reserve { name: reserve.directory, client, balance };
    check_reservation(session, &change)?;
    change_history(session, &change)
}

/// A reservation can be removed by the id of a client that has left the cluster file.
fn payer_id(session: &Session, which: &str, removes: bool) -> anyhow::Result<ClientId> {
    match which.parse() {
        Ok(id) if removes => Ok(ClientId(id)),
        _ => {
            let asked = asked_client(session, which)?;
            session.find(which).map(|known| known.id).or_else(|unknown| asked.ok_or(unknown))
        }
    }
}

/// So many bytes, and the same share of the cluster's other bounds.
fn share(session: &Session, bytes: i64) -> anyhow::Result<Balance> {
    let capacity = session.read_capacity()?;
    let of = |bound: u64| {
        let share = i128::from(bound) * i128::from(bytes) / i128::from(capacity.bytes.max(1));
        i64::try_from(share).unwrap_or(i64::MAX)
    };
    let within = |share: i64, least| if bytes == 0 { 0 } else { share.clamp(least, BALANCE_MAX) };
    let memory_bytes = match capacity.memory_bytes {
        u64::MAX => bytes / BYTES_PER_MEMORY,
        bound => of(bound),
    };
    let inodes = within(of(capacity.inodes), INODES_MIN);
    Ok(Balance { bytes, inodes, memory_bytes: within(memory_bytes, MEMORY_BYTES_MIN) })
}

pub(super) fn list_reservations(session: &Session, as_json: bool) -> anyhow::Result<()> {
    let clients = session.clients()?;
    let all = match &session.reservations()?[..] {
        // Below level 3 there is no history to ask for.
        [] => Vec::new(),
        all => ReservationReport::all(all, &session.history()?, |id| Some(name_of(&clients, id))),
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
