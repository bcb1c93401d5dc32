//! `bftfs-node admin reserve` and `reservations`.

use anyhow::Context as _;
use bftfs_config::input::{parse_count, parse_quota};
use bftfs_fs::Capacity;
use bftfs_fs::history::{BALANCE_MAX, Balance, HistoryChange};
use bftfs_node_server::reservations::ReservationReport;
use bftfs_proto::types::ClientId;
use bytes::Bytes;
use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser as _};
use serde_json::json;

use super::admission::{asked_client, check_reservation, has_or_will_have_grace};
use super::arguments::name_in_root;
use super::history::change_history;
use crate::tools::admin::connection::Session;
use crate::tools::admin::connection::clients::name_of;

/// The least defaults. A small share of a large cluster would not suffice for one file.
const INODES_MIN: i64 = 64;
const MEMORY_BYTES_MIN: i64 = 64 << 10;
/// Bytes for each byte of memory, if the cluster has no bound of which to take a share.
const BYTES_PER_MEMORY: i64 = 64;
/// Seven years of a log with a line each minute and a directory each day, and a quarter more.
const LOG_INODES: i64 = 6400;
const LOG_MEMORY_BYTES: i64 = 420 << 20;
/// A log fills a file and its directory with at least so many bytes for each of them.
const LOG_BYTES_PER_INODE: i64 = 1 << 10;
/// The author of one short line takes about twice as much as the line.
const LOG_MEMORY_PER_BYTE: i64 = 2;
/// Room for a log takes at most this part of a bound, so that a small cluster has some left.
const LOG_PARTS: u64 = 16;

#[derive(Args)]
#[command(after_help = "It needs that much free room. By default, --inodes and --memory are the \
    same share of the capacity as --bytes, but at least 64 and 64 KiB; with --bytes 0, both are 0. \
    If the cluster's metadata is unbounded, --memory is a 64th of --bytes.\n\n\
    In a directory without a grace, the defaults are raised to what a log takes in seven years: \
    6400 inodes and 420M. That stops at one inode for each KiB, at twice --bytes, and at a 16th of \
    the capacity.")]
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
    /// How many files it can make [default: see below]
    #[arg(long, value_parser = count)]
    inodes: Option<i64>,
    /// How much metadata it can add [default: see below]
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
    let balance = reserve.bytes.map(|bytes| {
        let is_for_logs = !has_or_will_have_grace(session, &reserve.directory)?;
        let default = defaults(&session.read_capacity()?, bytes, is_for_logs);
        let inodes = reserve.inodes.unwrap_or(default.inodes);
        let memory_bytes = reserve.memory.unwrap_or(default.memory_bytes);
        anyhow::Ok(Balance { bytes, inodes, memory_bytes })
    });
    let balance = balance.transpose()?;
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

/// So many bytes, and the same share of the cluster's other bounds, or what a log needs. It does
/// not depend on what is free, since each administrator has to ask for the same.
fn defaults(capacity: &Capacity, bytes: i64, is_for_logs: bool) -> Balance {
    let of = |bound: u64| {
        let share = i128::from(bound) * i128::from(bytes) / i128::from(capacity.bytes.max(1));
        i64::try_from(share).unwrap_or(i64::MAX)
    };
    let within = |share: i64, least| if bytes == 0 { 0 } else { share.clamp(least, BALANCE_MAX) };
    let mut inodes = of(capacity.inodes);
    let mut memory_bytes = match capacity.memory_bytes {
        u64::MAX => bytes / BYTES_PER_MEMORY,
        bound => of(bound),
    };
    if is_for_logs {
        let part = |bound: u64| (bound / LOG_PARTS).cast_signed();
        inodes = inodes.max(LOG_INODES.min(bytes / LOG_BYTES_PER_INODE).min(part(capacity.inodes)));
        let authors = LOG_MEMORY_BYTES.min(bytes * LOG_MEMORY_PER_BYTE);
        memory_bytes = memory_bytes.max(authors.min(part(capacity.memory_bytes)));
    }
    let inodes = within(inodes, INODES_MIN);
    Balance { bytes, inodes, memory_bytes: within(memory_bytes, MEMORY_BYTES_MIN) }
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
