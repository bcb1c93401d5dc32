//! What a replica tells its operator, and what it does for one. `bftfs-ops` serves it on a socket
//! and over HTTP (`docs/operations.md`).

mod approvals;
mod measure;
mod members;
pub(crate) mod organisations;
mod recovery;
mod report;
mod room;
pub(crate) mod stall;
mod verdict;
mod views;
pub(crate) mod watch;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use bftfs_ops::metrics::Metrics;
use bftfs_ops::trace::TraceEvents;
use bftfs_ops::{CommandError, Desk, DeskError, Operated, OperatorCommand};
use bftfs_proto::types::ReplicaId;
use tokio::sync::{mpsc, oneshot};
use tracing::info;

pub use approvals::joint_approvals;
pub use members::Caught;
pub(crate) use members::{Faults, Holder};
pub use report::Purging;
pub(crate) use report::{Agreed, StatusReport, cpu_us};
pub use verdict::{Health, Verdict};
pub use views::view_name;

/// Maximum number of commands that wait for the driver.
const COMMANDS_MAX: usize = 16;

/// Where an operator reaches a replica.
#[derive(Clone, Debug)]
pub(crate) struct Reception {
    /// The socket for commands.
    pub(crate) socket: PathBuf,
    /// The address that serves HTTP, if any does.
    pub(crate) http: Option<SocketAddr>,
    /// Who runs replicas, as far as the operator has said that.
    pub(crate) organisations: BTreeMap<ReplicaId, String>,
}

/// A command on its way to the driver, and where to send the reply.
#[derive(Debug)]
pub(crate) enum Order {
    /// The reply is the report from before the command.
    Perform(OperatorCommand, oneshot::Sender<StatusReport>),
    /// Asks for the events after this time.
    Trace(u64, oneshot::Sender<TraceEvents>),
}

/// The operator's end of the channel to the driver.
struct Commands(mpsc::Sender<Order>);

impl Reception {
    /// Serves operators until the returned value is dropped.
    ///
    /// # Errors
    /// If the socket or the address cannot be used.
    pub(crate) fn open(&self) -> Result<(Desk, mpsc::Receiver<Order>), DeskError> {
        let (sender, orders) = mpsc::channel(COMMANDS_MAX);
        let desk = Desk::open(Commands(sender), Some(&self.socket), self.http)?;
        if let Some(address) = desk.http() {
            info!("metrics, health and status are on http://{address}/");
        }
        Ok((desk, orders))
    }
}

impl Commands {
    async fn ask<R>(
        &self,
        order: impl FnOnce(oneshot::Sender<R>) -> Order,
    ) -> Result<R, CommandError> {
        let (reply, answer) = oneshot::channel();
        self.0.send(order(reply)).await.map_err(|_| CommandError::Stopping)?;
        answer.await.map_err(|_| CommandError::Stopping)
    }
}

impl Operated for Commands {
    type Report = StatusReport;
    const PAGE: Option<&'static str> = Some(include_str!("ops/page.html"));

    async fn perform(&self, command: OperatorCommand) -> Result<StatusReport, CommandError> {
        self.ask(|reply| Order::Perform(command, reply)).await
    }

    async fn trace(&self, after: u64) -> Result<TraceEvents, CommandError> {
        self.ask(|reply| Order::Trace(after, reply)).await
    }

    fn measure(report: &StatusReport, metrics: &mut Metrics) {
        measure::replica(report, metrics);
        measure::process(report, metrics);
        measure::peers(report, metrics);
        measure::capacity(&report.agreed.capacity, metrics);
        measure::history(&report.agreed, metrics);
        measure::reservations(&report.agreed, metrics);
    }

    fn unready(report: &StatusReport) -> Option<String> {
        report.unready.clone()
    }
}
