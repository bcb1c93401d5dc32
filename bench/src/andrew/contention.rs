//! The CPU time that other processes and the hypervisor take while the benchmark runs.

use std::fs;

use procfs::process::all_processes;
use rustix::thread::{CpuSet, sched_getaffinity};
use serde::Serialize;

use crate::stats::Summary;

/// From this share of the CPU time on, the machine is busy. Four replicas lose more by that than
/// one server, in every round alike, so the rounds do not show the error.
const BUSY_PERCENT_MIN: f64 = 10.0;

/// Clock ticks of the CPUs that the benchmark may use.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct CpuTicks {
    /// All ticks, also the idle ones.
    pub all: f64,
    /// The ticks of processes that the benchmark did not start. The kernel samples and rounds, so a
    /// short measurement may be below zero.
    pub foreign: f64,
    /// The ticks in which the hypervisor ran something else.
    pub stolen: f64,
}

impl CpuTicks {
    /// Reads the kernel's counters; `None` if `/proc` does not have them.
    pub(crate) fn now() -> Option<Self> {
        let processes = all_processes().ok()?.filter_map(|process| {
            let stat = process.ok()?.stat().ok()?;
            let ticks = (stat.utime + stat.stime) as f64 + (stat.cutime + stat.cstime) as f64;
            Some(ProcessTicks { pid: stat.pid, parent: stat.ppid, ticks })
        });
        let own = family_ticks(std::process::id().try_into().ok()?, processes.collect());
        Self::parse(&fs::read_to_string("/proc/stat").ok()?, &sched_getaffinity(None).ok()?, own)
    }

    /// Sums the lines of `cpus` in `stat` (`proc_stat(5)`). The benchmark has used `own` ticks.
    fn parse(stat: &str, cpus: &CpuSet, own: f64) -> Option<Self> {
        let mut sum = Self { foreign: -own, ..Self::default() };
        for (cpu, fields) in stat.lines().filter_map(|it| it.strip_prefix("cpu")?.split_once(' ')) {
            if !cpu.parse().is_ok_and(|cpu| cpu < CpuSet::MAX_CPU && cpus.is_set(cpu)) {
                continue;
            }
            let fields: Vec<f64> = fields.split(' ').map_while(|it| it.parse().ok()).collect();
            let [user, nice, system, idle, iowait, irq, softirq, steal] = fields.first_chunk()?;
            sum.all += user + nice + system + idle + iowait + irq + softirq + steal;
            // Interrupts are not foreign: most deliver the packets of the replicas.
            sum.foreign += user + nice + system;
            sum.stolen += steal;
        }
        Some(sum)
    }

    /// Returns the ticks between `before` and these.
    pub(crate) fn since(self, before: Self) -> Self {
        Self {
            all: self.all - before.all,
            foreign: self.foreign - before.foreign,
            stolen: self.stolen - before.stolen,
        }
    }
}

/// The CPU time of a process, with that of the children that it has waited for.
struct ProcessTicks {
    pid: i32,
    parent: i32,
    ticks: f64,
}

/// Returns the ticks of `root` and of all its descendants.
fn family_ticks(root: i32, mut processes: Vec<ProcessTicks>) -> f64 {
    let (mut parents, mut ticks) = (vec![root], 0.0);
    while let Some(parent) = parents.pop() {
        for member in processes.extract_if(.., |it| it.pid == root || it.parent == parent) {
            ticks += member.ticks;
            parents.push(member.pid);
        }
    }
    ticks
}

/// What others took, in whole percent of the time of the CPUs.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Contention {
    /// Whether they took so much that times give no conclusion.
    pub busy: bool,
    /// The share of other processes.
    foreign_percent: f64,
    /// The share of the hypervisor.
    stolen_percent: f64,
    /// Both together, in single runs of a column.
    runs_percent: Summary,
}

impl Contention {
    /// Summarizes `runs`; returns `None` if none lasted for a tick.
    pub(crate) fn of(runs: &[CpuTicks]) -> Option<Self> {
        let share =
            |part: f64, all: f64| if part > 0.0 { (part / all * 100.0).round() } else { 0.0 };
        let each = runs.iter().filter(|run| run.all > 0.0);
        let each = each.map(|run| share(run.foreign, run.all) + share(run.stolen, run.all));
        let runs_percent = Summary::of(&Vec::from_iter(each))?;
        let all = runs.iter().map(|run| run.all).sum();
        let foreign_percent = share(runs.iter().map(|run| run.foreign).sum(), all);
        let stolen_percent = share(runs.iter().map(|run| run.stolen).sum(), all);
        let busy = foreign_percent + stolen_percent >= BUSY_PERCENT_MIN;
        Some(Self { busy, foreign_percent, stolen_percent, runs_percent })
    }

    /// Describes the contention for the report.
    pub(crate) fn describe(self) -> String {
        let Self { busy, foreign_percent, stolen_percent, runs_percent } = self;
        let state = if busy { "busy" } else { "quiet" };
        format!(
            "The machine was {state}: other processes took {foreign_percent} % of the CPUs, the \
             hypervisor {stolen_percent} % (sum: {} to {} %).",
            runs_percent.min, runs_percent.max
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_work_of_others_on_the_allowed_cpus_is_foreign() {
        let stat = "cpu  999 999 999 999 9 9 9 9 0 0\ncpu0 500 0 0 0 0 0 0 0 0 0\n\
                    cpu2 100 20 30 300 10 1 32 7 50 0\nctxt 12\n";
        let mut cpus = CpuSet::new();
        cpus.set(2);
        let wanted = CpuTicks { all: 500.0, foreign: 40.0, stolen: 7.0 };
        assert_eq!(CpuTicks::parse(stat, &cpus, 110.0), Some(wanted));
        assert_eq!(CpuTicks::parse("cpu2 1 2 3 4\n", &cpus, 0.0), None);
    }

    #[test]
    fn grandchildren_belong_to_the_benchmark_and_siblings_do_not() {
        let all = [(3, 9, 1.0), (1, 0, 2.0), (7, 1, 4.0), (8, 1, 8.0), (9, 7, 16.0)];
        let all = all.map(|(pid, parent, ticks)| ProcessTicks { pid, parent, ticks });
        assert_eq!(family_ticks(7, all.into()), 21.0);
    }

    #[test]
    fn processes_and_the_hypervisor_together_make_a_machine_busy() {
        let of = |runs: [(f64, f64); 2]| {
            let runs = runs.map(|(foreign, stolen)| CpuTicks { all: 100.0, foreign, stolen });
            Contention::of(&runs).expect("two runs")
        };
        assert!(!of([(-2.0, 1.0), (12.0, 1.0)]).busy);
        assert!(of([(-9.0, 12.0); 2]).busy);
        assert_eq!(
            of([(-2.0, 4.0), (14.0, 4.0)]).describe(),
            "The machine was busy: other processes took 6 % of the CPUs, the hypervisor 4 % \
             (sum: 4 to 18 %)."
        );
        assert!(Contention::of(&[CpuTicks::default()]).is_none());
    }
}
