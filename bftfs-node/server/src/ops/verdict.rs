//! An operator's first questions: how many more faults can the cluster take, and what is to be
//! done? The command `status`, the page and the metrics all show this one answer.

use bftfs_config::identity::RENEWAL_DAYS;
use bftfs_config::input::printable;
use bftfs_fs::DiskSpace;
use bftfs_fs::history::HOLDS_MAX;
use bftfs_proto::config::quorum;
use bftfs_proto::replica::SlowPrimary;
use bftfs_proto::types::Principal;
use serde::{Deserialize, Serialize};

use super::Holder;
use super::room::LowRoom;
use crate::history::NO_DELEGATIONS;

/// The part of the capacity, in percent, above which it is nearly used up.
const FULL_PERCENT: u64 = 90;
/// A primary stands out with so many more slow views than any other. In a cluster that is merely
/// slow, all take turns.
const SLOW_VIEWS_AHEAD: u64 = 2;
/// For how long after its last slow view it needs attention, in seconds.
const SLOW_SECONDS: u64 = 3600;
/// So far ahead of a clock, in seconds, agreed time needs attention. Correct clocks allow for 2 s.
const TIME_AHEAD_SECONDS: u64 = 10;
const KEPT_FROM_VOTING: &str = "this replica cannot vote until enough others have told it how far \
    they are. If they all run and this lasts, one keeps it from voting: give it a new key with \
    `bftfs-certs replica` and `bftfs-node admin replica set`";
const STATE_LOST: &str = "most replicas have lost their data. If they do not catch up, restore a \
    backup (docs/restore.md)";

/// How urgent it is to act.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    /// Nothing is to be done.
    #[default]
    Good,
    /// The cluster works, and something needs attention.
    Warning,
    /// A member lies, or the cluster does not work or cannot be trusted.
    Bad,
}

/// Why a replica cannot be counted on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Trouble {
    /// There is a proof against it.
    Proven,
    /// It sent this replica what no correct one sends.
    Caught,
    Down,
    /// There is no link to it, for this reason.
    Unlinked(String),
    /// It is this replica, and waits for others to begin a view.
    Waiting(String),
    /// It runs, and does not take part yet, for this reason.
    Unready(String),
    /// Most clients do not reach it: those with these ids.
    Unreached(Vec<u32>),
}

/// What is known of one replica.
#[derive(Clone, Debug)]
pub(crate) struct Seat {
    pub(crate) trouble: Option<Trouble>,
    pub(crate) disk: DiskSpace,
}

/// What a verdict follows from.
#[derive(Clone, Debug, Default)]
pub(crate) struct Facts {
    /// By the ids of the replicas.
    pub(crate) seats: Vec<Seat>,
    pub(crate) organisations: Vec<Option<String>>,
    /// The replicas that this one hears, including itself.
    pub(crate) heard: usize,
    pub(crate) short_of_files: Vec<u32>,
    pub(crate) low_room: LowRoom,
    pub(crate) faulty_clients: Vec<Principal>,
    pub(crate) slow_primaries: Vec<SlowPrimary>,
    /// The ids of the clients that make others wait here, with their names.
    pub(crate) delaying_clients: Vec<(u32, Option<String>)>,
    /// This replica recovers without its state, and does not know yet from when it may vote.
    pub(crate) lacks_recovery_bounds: bool,
    /// The replicas that recover without their state, which may include this one.
    pub(crate) recovering: usize,
    /// What execution waits for.
    pub(crate) stall: Option<String>,
    pub(crate) damaged_blocks: usize,
    pub(crate) refused_blocks: usize,
    pub(crate) cold_problem: Option<String>,
    pub(crate) certificate_days: Option<i64>,
    /// The owners of the other certificates, with the days left.
    pub(crate) certificates: Vec<(Holder, Option<String>, i64)>,
    /// The largest part of the bytes, inodes or memory that is in use, in percent.
    pub(crate) used_percent: u64,
    pub(crate) waiting_approvals: usize,
    pub(crate) time_ahead_secs: u64,
    /// What to do if approvals bind too few administrators.
    pub(crate) weak_approvals: Option<String>,
    pub(crate) late_schedules: Vec<String>,
    pub(crate) holds: usize,
    pub(crate) low_reservations: Vec<String>,
    pub(crate) snapshots_stop_delegations: bool,
}

/// The state of the cluster, as one replica sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    /// How urgent the advice is.
    pub health: Health,
    /// How many more replicas may fail in any way.
    pub faults_tolerated: usize,
    /// The state in one line.
    pub summary: String,
    /// What to do, the most urgent first.
    pub advice: Vec<String>,
}

impl Facts {
    pub(crate) fn verdict(&self) -> Verdict {
        let (n, heard) = (self.seats.len(), self.heard);
        let (f, needed) = (n.saturating_sub(1) / 3, quorum(n));
        let faults = self.seats.iter().filter(|seat| seat.trouble.is_some()).count();
        let faults_tolerated = if heard < needed { 0 } else { f.saturating_sub(faults) };
        let mut advice = self.advice();
        advice.extend(self.expiring());
        advice.extend(self.weak_approvals.clone().map(|text| (Health::Warning, text)));
        advice.sort_by_key(|(health, _)| std::cmp::Reverse(*health));
        let worst = advice.first().map_or(Health::Good, |(health, _)| *health);
        let margin = match faults_tolerated {
            0 if f == 0 => "With fewer than 4 replicas, no fault is tolerated".to_owned(),
            0 => "No further fault is tolerated".to_owned(),
            1 => "1 replica may fail".to_owned(),
            more => format!("{more} replicas may fail"),
        };
        let (health, summary) = match worst {
            _ if heard < needed => {
                (Health::Bad, format!("No quorum: it hears {heard} of {n} replicas, not {needed}"))
            }
            _ if let Some(why) = &self.stall => (Health::Bad, format!("Stalled: {why}")),
            _ if faults > f && f > 0 => {
                let what = format!("{faults} replicas are faulty or away, and it tolerates {f}");
                (Health::Bad, format!("At risk: {what}"))
            }
            Health::Bad => (worst, format!("A member is faulty. {margin}")),
            Health::Warning => (worst, format!("Needs attention. {margin}")),
            Health::Good => (worst, format!("Healthy. {margin}")),
        };
        let advice = advice.into_iter().map(|(_, text)| text).collect();
        Verdict { health, faults_tolerated, summary, advice }
    }

    fn replica(&self, id: u32) -> String {
        match self.organisations.get(id as usize) {
            Some(Some(name)) => format!("replica {id} ({name})"),
            _ => format!("replica {id}"),
        }
    }

    fn slowest_primary(&self) -> Option<&SlowPrimary> {
        self.slow_primaries.iter().find(|slow| {
            let others = self.slow_primaries.iter().filter(|other| other.id != slow.id);
            let usual = others.map(|other| other.views).max().unwrap_or(0);
            slow.views >= usual + SLOW_VIEWS_AHEAD && slow.seconds_ago < SLOW_SECONDS
        })
    }

    /// The replicas that are near a limit of their machine.
    fn shortages(&self) -> impl Iterator<Item = String> {
        let files = self.short_of_files.iter().map(|id| {
            format!(
                "{} stops at its limit of open files, which is near: raise it",
                self.replica(*id)
            )
        });
        let disks = (0_u32..).zip(&self.seats).filter_map(|(id, seat)| match seat.disk {
            DiskSpace::Enough => None,
            DiskSpace::Low | DiskSpace::Scarce => Some(format!(
                "the disk of {} is nearly full: enlarge it, or remove files",
                self.replica(id)
            )),
        });
        // The early warning adds nothing once delegations have ended.
        let mut low = self.low_room;
        low.delegations &= !self.snapshots_stop_delegations;
        files.chain(disks).chain(low.advice())
    }

    /// The certificates of others that expire soon. A client can go on showing an old one, so that
    /// leaves the cluster healthy.
    fn expiring(&self) -> impl Iterator<Item = (Health, String)> {
        self.certificates.iter().filter(|(.., days)| *days < RENEWAL_DAYS).map(
            |(who, name, days)| {
                let (health, cure) = match who {
                    Holder::Ca => (Health::Warning, "new-ca"),
                    Holder::Member(Principal::Replica(_)) => (Health::Warning, "renew"),
                    Holder::Member(Principal::Client(_)) => (Health::Good, "renew"),
                };
                let who =
                    name.as_ref().map_or_else(|| who.to_string(), |it| format!("{who} ({it})"));
                (
                    health,
                    format!("the certificate of {who} has {days} days left: `bftfs-certs {cure}`"),
                )
            },
        )
    }

    fn recovery(&self) -> Option<&'static str> {
        if 2 * self.recovering > self.seats.len() {
            return Some(STATE_LOST);
        }
        self.lacks_recovery_bounds.then_some(KEPT_FROM_VOTING)
    }

    fn time_ahead(&self) -> Option<String> {
        (self.time_ahead_secs >= TIME_AHEAD_SECONDS).then(|| {
            format!(
                "the cluster's time is {} s ahead of the clock here: check this clock. If it is \
                 right, the times of files stand still for so long, or until a restore",
                self.time_ahead_secs
            )
        })
    }

    fn advice(&self) -> Vec<(Health, String)> {
        let seats = (0_u32..).zip(&self.seats);
        let troubles =
            seats.filter_map(|(id, seat)| Some(seat.trouble.as_ref()?.advice(&self.replica(id))));
        let clients = self.faulty_clients.iter().map(|who| {
            (
                Health::Bad,
                format!("{who} sent what no correct one sends: `bftfs-node admin revoke`"),
            )
        });
        let Self { damaged_blocks: damaged, used_percent: used, waiting_approvals: asked, .. } =
            *self;
        let others = [
            self.recovery().map(str::to_owned),
            self.time_ahead(),
            self.slowest_primary().map(|SlowPrimary { id, views, .. }| {
                format!(
                    "calls were slow in {views} views of {}: check its machine and its links, or \
                     replace it",
                    self.replica(*id)
                )
            }),
            (damaged > 0).then(|| {
                format!(
                    "{damaged} blocks here are damaged: check the disk or bucket that the log \
                     names. If no replica has them, see docs/repair.md"
                )
            }),
            (self.refused_blocks > 0).then(|| {
                format!(
                    "the bucket refuses {} blocks, which may be intact: when it serves them, run \
                     `bftfs-node scrub`",
                    self.refused_blocks
                )
            }),
            self.cold_problem.as_ref().map(|why| format!("check the place of cold packs: {why}")),
            (used >= FULL_PERCENT).then(|| {
                format!("{used} % of the capacity is used: see `bftfs-node admin capacity`")
            }),
            self.certificate_days.filter(|days| *days < RENEWAL_DAYS).map(|days| {
                format!("a certificate here has {days} days left: `bftfs-certs renew`")
            }),
            (asked > 0).then(|| "a change waits for approval: `bftfs-node admin approvals`".into()),
            self.snapshots_stop_delegations.then(|| NO_DELEGATIONS.into()),
            (self.holds >= HOLDS_MAX / 4 * 3).then(|| {
                format!(
                    "{} of {HOLDS_MAX} holds are taken: `bftfs-node admin retained`",
                    self.holds
                )
            }),
        ];
        let late = self.late_schedules.iter().map(|name| {
            format!(
                "the schedule {name} is late: check the clocks of the replicas, and see \
                 `bftfs-node admin snapshot list`"
            )
        });
        let low = self.low_reservations.iter().map(|whose| {
            format!("the reservation of {whose} is low: renew it with `bftfs-node admin reserve`")
        });
        let delaying = self.delaying_clients.iter().map(|(id, name)| {
            let name = name.as_ref().map(|name| format!(" ({})", printable(name)));
            format!(
                "client {id}{} delays others here: check its machine and its links. If other \
                 replicas name it too, `bftfs-node admin revoke {id}` stops it",
                name.unwrap_or_default()
            )
        });
        let warnings = delaying.chain(self.shortages()).chain(late).chain(low);
        let warnings = warnings.chain(others.into_iter().flatten());
        troubles.chain(clients).chain(warnings.map(|text| (Health::Warning, text))).collect()
    }
}

impl Trouble {
    fn advice(&self, replica: &str) -> (Health, String) {
        let (health, what) = match self {
            Self::Proven => (
                Health::Bad,
                "is proven faulty: replace it, then move the proof that `bftfs-node evidence` \
                 names elsewhere",
            ),
            Self::Caught => (
                Health::Bad,
                "sent what no correct one sends: ask what the others have seen, and replace it",
            ),
            Self::Down => {
                (Health::Warning, "is not connected: start it, or check the network (UDP)")
            }
            Self::Unlinked(why) => {
                return (Health::Warning, format!("{replica} is not connected: {why}"));
            }
            Self::Unreached(ids) => (
                Health::Warning,
                &*format!("is out of reach of the clients {ids:?}: open its UDP port for them"),
            ),
            Self::Waiting(why) => return (Health::Warning, why.clone()),
            Self::Unready(why) => {
                return (Health::Warning, format!("{replica} does not take part: {why}"));
            }
        };
        (health, format!("{replica} {what}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// n replicas, of which the first have these troubles.
    fn cluster(n: usize, troubles: &[Trouble]) -> Facts {
        let seat = |id| Seat { trouble: troubles.get(id).cloned(), disk: DiskSpace::Enough };
        let heard = n - troubles.iter().filter(|trouble| **trouble == Trouble::Down).count();
        Facts { seats: (0..n).map(seat).collect(), heard, ..Facts::default() }
    }

    #[test]
    fn holds_are_named_when_a_quarter_is_left() {
        let advice = |holds| Facts { holds, ..cluster(4, &[]) }.verdict().advice.concat();
        assert!(advice(767).is_empty() && advice(768).starts_with("768 of 1024 holds"));
    }

    #[test]
    fn a_time_that_is_further_ahead_than_clocks_differ_needs_attention() {
        let verdict = |time_ahead_secs| Facts { time_ahead_secs, ..cluster(4, &[]) }.verdict();
        assert_eq!([9, 10].map(|secs| verdict(secs).health), [Health::Good, Health::Warning]);
        assert!(verdict(10).advice[0].starts_with("the cluster's time is 10 s ahead"));
    }

    #[test]
    fn refused_blocks_are_neither_called_damaged_nor_given_up() {
        let Verdict { health, advice, .. } =
            Facts { refused_blocks: 3, ..cluster(4, &[]) }.verdict();
        assert!(health == Health::Warning && advice[0].contains("3 blocks, which may be intact"));
        assert!(!advice.concat().contains("damaged") && !advice.concat().contains("lost"));
    }

    #[test]
    fn the_summary_says_how_many_more_faults_are_tolerated() {
        use Health::{Bad, Good, Warning};
        use Trouble::{Caught, Down, Proven};
        for (n, troubles, health, tolerated, summary) in [
            (1, &[][..], Good, 0, "Healthy. With fewer than 4 replicas, no fault is tolerated"),
            (4, &[], Good, 1, "Healthy. 1 replica may fail"),
            (7, &[], Good, 2, "Healthy. 2 replicas may fail"),
            (7, &[Down], Warning, 1, "Needs attention. 1 replica may fail"),
            (4, &[Down], Warning, 0, "Needs attention. No further fault is tolerated"),
            (4, &[Proven], Bad, 0, "A member is faulty. No further fault is tolerated"),
            (
                4,
                &[Caught, Down],
                Bad,
                0,
                "At risk: 2 replicas are faulty or away, and it tolerates 1",
            ),
            (4, &[Down, Down], Bad, 0, "No quorum: it hears 2 of 4 replicas, not 3"),
        ] {
            let verdict = cluster(n, troubles).verdict();
            assert_eq!(verdict.summary, summary);
            assert_eq!(
                (verdict.health, verdict.faults_tolerated),
                (health, tolerated),
                "{summary}"
            );
            assert_eq!(verdict.advice.len(), troubles.len());
        }
    }

    #[test]
    fn a_slow_primary_is_named_only_if_it_stands_out() {
        let advice = |views: [u64; 2], seconds_ago: u64| {
            let slow = |(id, views): (u32, u64)| {
                let it = serde_json::json!({
                    "id": id, "views": views, "stalled_views": 0, "seconds_ago": seconds_ago,
                });
                serde_json::from_value(it).unwrap()
            };
            let slow_primaries = (0..).zip(views).map(slow).collect();
            Facts { slow_primaries, ..cluster(4, &[]) }.verdict().advice.concat()
        };
        assert!(advice([1, 3], 60).starts_with("calls were slow in 3 views of replica 1:"));
        assert_eq!([advice([8, 9], 60), advice([1, 3], 3600)], ["", ""]);
    }

    #[test]
    fn a_client_that_delays_others_is_a_warning_with_the_command_that_revokes_it() {
        let delaying_clients = vec![(7, Some("carol".into()))];
        let Verdict { health, advice, .. } =
            Facts { delaying_clients, ..cluster(4, &[]) }.verdict();
        let expected = "client 7 (carol) delays others here: check its machine and its links. If \
            other replicas name it too, `bftfs-node admin revoke 7` stops it";
        assert_eq!((health, advice), (Health::Warning, vec![expected.to_owned()]));
    }

    #[test]
    fn a_replica_that_is_kept_from_voting_is_advised_a_new_key_unless_most_are() {
        for (recovering, advice) in [(1, KEPT_FROM_VOTING), (3, STATE_LOST)] {
            let facts = Facts { lacks_recovery_bounds: true, recovering, ..cluster(4, &[]) };
            assert_eq!(facts.verdict().advice, [advice]);
        }
    }

    #[test]
    fn certificates_are_named_and_those_of_clients_leave_the_cluster_healthy() {
        let member = |text| Holder::Member(Principal::parse(text).unwrap());
        for (holder, name, who, health, cure) in [
            (member("client 5"), Some("alice"), "client 5 (alice)", Health::Good, "renew"),
            (member("replica 1"), None, "replica 1", Health::Warning, "renew"),
            (Holder::Ca, None, "CA", Health::Warning, "new-ca"),
        ] {
            let certificates =
                vec![(member("replica 2"), None, 30), (holder, name.map(Into::into), 29)];
            let verdict = Facts { certificates, ..cluster(4, &[]) }.verdict();
            let advice = format!("the certificate of {who} has 29 days left: `bftfs-certs {cure}`");
            assert_eq!((verdict.health, verdict.advice), (health, vec![advice]));
        }
    }

    #[test]
    fn the_most_urgent_advice_comes_first() {
        let mut facts = cluster(7, &[Trouble::Down, Trouble::Proven]);
        facts.seats[5].disk = DiskSpace::Scarce;
        (facts.certificate_days, facts.used_percent, facts.waiting_approvals) = (Some(3), 95, 1);
        facts.late_schedules.push("hourly".into());
        let begins = [
            "replica 1 is proven",
            "replica 0 is not connected",
            "the disk of replica 5",
            "the schedule hourly is late",
            "95 % of the capacity",
            "a certificate here has 3 days",
            "a change waits",
        ];
        let advice = facts.verdict().advice;
        assert_eq!(advice.len(), begins.len());
        assert!(advice.iter().zip(begins).all(|(text, of)| text.starts_with(of)), "{advice:?}");
    }
}
