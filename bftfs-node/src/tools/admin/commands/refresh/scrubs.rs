//! Before a host is wiped, the other replicas read all that they have. Until then, they may all
//! lack a block without knowing it.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use anyhow::{bail, ensure};
use bftfs_proto::types::ReplicaId;

use super::patience::Patience;
use super::{CONDITION_TIMEOUT, PERIOD, PROGRESS_PERIOD, REPORT_PERIOD, Visit};
use crate::tools::admin::connection::conditions::Said;

/// The pass of one replica.
struct Pass {
    patience: Patience,
    /// What it has said last.
    claimed_bytes: Option<u64>,
    /// By how much its claims have risen. They fall when it restarts and begins anew.
    read_bytes: u64,
}

impl Visit<'_> {
    /// Waits until the other replicas have made a whole pass. Their conditions then have what it
    /// has found.
    pub(super) fn scrub_others(&self, replica: ReplicaId) -> anyhow::Result<()> {
        self.tell(replica, "waits while the others scrub");
        let (file, state_bytes) = (&self.agreed.file, self.state_bytes()?);
        let counts = |id: &ReplicaId| *id != replica && self.options.ignore != Some(id.0);
        let pass = |id| {
            let patience = Patience::for_scrub(self.options.patience, state_bytes);
            (id, Pass { patience, claimed_bytes: None, read_bytes: 0 })
        };
        let mut passes: BTreeMap<_, _> = file.cluster().ids().filter(counts).map(pass).collect();
        // It only has to differ from that of the last time.
        let number = SystemTime::now().duration_since(UNIX_EPOCH)?.as_micros().try_into()?;
        let (started, mut next_report, mut pause) = (Instant::now(), REPORT_PERIOD, PERIOD);
        loop {
            let all =
                self.session.scrubs(file, passes.keys().copied(), number, CONDITION_TIMEOUT)?;
            let now = started.elapsed();
            passes.retain(|id, _| !matches!(all[id], Said::Condition(it) if it.is_done));
            for (&id, pass) in &mut passes {
                match all[&id] {
                    Said::Condition(progress) => pass.note(progress.read_bytes),
                    Said::Nothing => {}
                    Said::CannotTell => bail!(
                        "replica {id} runs a release that cannot scrub for a round, so replica \
                         {replica} may have the last copy of a block. Upgrade all replicas first"
                    ),
                }
                pass.patience.note(now, pass.read_bytes);
                ensure!(
                    !pass.patience.left(now).is_zero(),
                    "the scrub of replica {id} makes no progress, so replica {replica} is not \
                     wiped. See `bftfs-node status` there, and run the round again when that is \
                     mended. If you think that it lies, give `--ignore {id}`"
                );
                if now >= next_report {
                    let (read, of) = (pass.read_bytes >> 20, state_bytes >> 20);
                    self.report(id, &format!("says that it has scrubbed {read} of about {of} MiB"));
                }
            }
            let Some(left) = passes.values().map(|pass| pass.patience.left(now)).min() else {
                return Ok(());
            };
            if now >= next_report {
                next_report = now + REPORT_PERIOD;
            }
            sleep(pause.min(left));
            // Each question opens new connections.
            pause = PROGRESS_PERIOD.min(pause * 3 / 2);
        }
    }
}

impl Pass {
    /// The first claim may be that of an earlier pass, so it does not count.
    fn note(&mut self, claimed_bytes: u64) {
        let before = self.claimed_bytes.replace(claimed_bytes).unwrap_or(claimed_bytes);
        self.read_bytes = self.read_bytes.saturating_add(claimed_bytes.saturating_sub(before));
    }
}
