//! Eight years of an archive on virtual time, with the periods and the routine of the manual.

use std::collections::VecDeque;

use bftfs_fs::history::{
    Balance, HistoryChange, HistoryQuestion, MARGIN_SECS, Searched, reservations,
};
use bftfs_fs::{FileType, Ino, Operation, ROOT, RenameMode, Response, agreed_capacity, check};
use bftfs_proto::types::ClientId;

use super::rig::*;
use crate::harness::*;

const YEAR_DAYS: u64 = 366;
const PERIOD: u64 = 7 * YEAR_DAYS * DAY;
/// The replicas report at least this often, or the age would fall behind.
const REPORT_SECS: u64 = 900;
/// Enough that contents outweigh the records which snapshots keep of removed files for 30 days.
const FILE_BYTES: usize = 1000;
const LINE: &[u8] = &[b'x'; 100];
/// The client of [`Host::order`]. [`GUEST`] stores the cases.
const LOGGER: ClientId = ClientId(1);
const HELD: &str = "cases/0-a";

/// A day's log or a case.
struct Stored {
    name: String,
    files: &'static [&'static str],
    /// When it last changed, in seconds.
    changed: u64,
}

struct Site {
    host: Host,
    /// `logs` and `cases`, each with what it should have, the oldest first.
    tops: [(Ino, VecDeque<Stored>); 2],
    /// Room for the logger, for about three years.
    balance: Balance,
    renewals: u32,
}

impl Site {
    fn new(line_secs: u64) -> Self {
        let mut host = unchecked();
        host.order_as(ADMIN, &capacity(8 << 30, 2 << 30));
        let tops = [("logs", 0), ("cases", HOUR)].map(|(top, grace_secs)| {
            let change = HistoryChange::RetainWith {
                name: name(top),
                period_secs: PERIOD,
                owner: None,
                is_append_only: Some(true),
                grace_secs: Some(grace_secs),
            };
            host.order_as(ADMIN, &Operation::ChangeHistory(change));
            (host.ino(lookup(ROOT, top)), VecDeque::new())
        });
        host.order_as(ADMIN, &schedule("daily", DAY, 30 * DAY));
        host.order_as(ADMIN, &Operation::SetApprovals { needed: 2 });
        let days = 3 * YEAR_DAYS.cast_signed();
        let room = days * (1000 + 100 * (DAY / line_secs).cast_signed());
        let balance = Balance { bytes: 2 * room, inodes: 2 * days, memory_bytes: room };
        Self { host, tops, balance, renewals: 0 }
    }

    fn secs(&self) -> u64 {
        self.host.time / SECOND_NANOS
    }

    #[track_caller]
    fn agree(&mut self, change: &Operation) {
        let waits = Ok(Response::Requested { asked: 1, needed: 2 });
        assert_eq!(self.host.by(ADMIN, change.clone()), waits, "{change:?}");
        assert_eq!(self.host.by(DEPUTY, change.clone()), DONE, "{change:?}");
    }

    /// `status` warns when less than a fifth is left.
    fn renew_if_low(&mut self) {
        let set = self.balance.parts();
        let is_ample = |left: [i64; 3]| left.iter().zip(set).all(|(left, set)| left * 5 >= set);
        if !reservations(&self.host.tree).first().is_some_and(|it| is_ample(it.left.parts())) {
            let (client, balance) = (Some(LOGGER), Some(self.balance));
            let change = HistoryChange::Reserve { name: name("logs"), client, balance };
            self.agree(&Operation::ChangeHistory(change));
            self.renewals += 1;
        }
    }

    /// As rsync does, with a temporary name for each file.
    fn store_case(&mut self, name: String) {
        let (host, files) = (&mut self.host, &["report", "photo"][..]);
        let case = attributes(host.by(GUEST, mkdir(self.tops[1].0, &name, 0o755))).ino;
        for file in files {
            let ino = attributes(host.by(GUEST, create(case, ".part", 0o600))).ino;
            host.order_as(GUEST, &write(ino, 0, format!("{name:FILE_BYTES$}")));
            host.order_as(GUEST, &chmod(ino, 0o444));
            host.order_as(GUEST, &rename((case, ".part"), (case, file), RenameMode::Replace));
        }
        self.agree(&close(&format!("cases/{name}")));
        assert!(self.host.by(GUEST, unlink(case, files[0])).is_err(), "{name} has a grace");
        let changed = self.secs();
        self.tops[1].1.push_back(Stored { name, files, changed });
    }

    /// Takes a day.
    fn write_log(&mut self, name: String, line_secs: u64) {
        let directory = self.host.ino(mkdir(self.tops[0].0, &name, 0o755));
        let (ino, mut changed) =
            (self.host.ino(mknod(directory, "east.log", FileType::Regular)), 0);
        let step = line_secs.min(REPORT_SECS);
        for secs in (0..DAY).step_by(step.try_into().unwrap()) {
            if secs % line_secs == 0 {
                self.host.must(Operation::Write {
                    ino,
                    offset: 0,
                    append: true,
                    data: LINE.into(),
                });
                changed = self.secs();
            }
            self.host.time += step * SECOND_NANOS;
            if (secs + step).is_multiple_of(REPORT_SECS) {
                self.host.order_as(replica(0), &REPORT);
            }
        }
        self.tops[0].1.push_back(Stored { name, files: &["east.log"], changed });
    }

    /// The next directory in `top` that has expired with all its files.
    fn next_expired(&mut self, top: Ino, mut after: u64) -> Option<(Searched, Vec<Searched>)> {
        loop {
            let question = HistoryQuestion::Expired { directory: top, after, older_than_secs: 0 };
            let answer = self.host.by(ADMIN, Operation::AskHistory(question));
            let Ok(Response::Expired(found)) = answer else { panic!("{answer:?}") };
            let mut found = found.into_iter();
            // Each name is followed by those below it, and by `None`. An answer may end anywhere.
            'answer: while let Some(next) = found.next() {
                let (directory, mut files) = (next?, Vec::new());
                loop {
                    match found.next() {
                        Some(Some(file)) => files.push(file),
                        Some(None) => break,
                        None => break 'answer,
                    }
                    found.next();
                }
                if directory.is_expired && files.iter().all(|it| it.is_expired) {
                    return Some((directory, files));
                }
                after = directory.cookie;
            }
        }
    }

    /// Removes what the replicas call expired, which must be what has by the test's own record.
    fn remove_expired(&mut self) {
        for side in [0, 1] {
            let (top, now, mut after) = (self.tops[side].0, self.secs(), 0);
            let is_due = |it: &Stored| it.changed + PERIOD + MARGIN_SECS <= now;
            while let Some((directory, files)) = self.next_expired(top, after) {
                let oldest = self.tops[side].1.pop_front().expect("something is stored");
                assert!(is_due(&oldest), "{} has expired early", oldest.name);
                assert_eq!(
                    (&directory.name, files.len()),
                    (&name(&oldest.name), oldest.files.len())
                );
                oldest.files.iter().for_each(|file| self.host.must(unlink(directory.ino, file)));
                self.host.must(rmdir(top, &oldest.name));
                after = directory.cookie;
            }
            assert!(!self.tops[side].1.front().is_some_and(is_due), "an old one stays");
        }
    }

    fn used(&self) -> [u64; 3] {
        let it = agreed_capacity(&self.host.tree);
        [it.used_bytes, it.used_inodes, it.used_memory_bytes]
    }
}

/// The log gets a line every `line_secs`, and expired files go every `removal_days`.
fn live(line_secs: u64, removal_days: u64) {
    let (mut site, mut last_year) = (Site::new(line_secs), Vec::new());
    let cases = site.tops[1].0;
    let wrong = site.host.ino(create(cases, "wrong", 0o644));
    site.agree(&erase("cases/wrong", wrong));
    for day in 0..8 * YEAR_DAYS {
        site.renew_if_low();
        ["a", "b"].into_iter().for_each(|case| site.store_case(format!("{day}-{case}")));
        if day == 0 {
            site.agree(&hold(HELD));
            site.tops[1].1.pop_front();
        }
        site.write_log(day.to_string(), line_secs);
        if day % removal_days == 0 {
            site.remove_expired();
        }
        if day >= 7 * YEAR_DAYS {
            last_year.push(site.used());
        }
        if (day + 1) % YEAR_DAYS == 0 {
            assert_eq!(check(&site.host.tree), []);
            assert_eq!(site.host.snapshots().len(), 30);
            println!("day {day}: {:?} bytes, inodes and memory", site.used());
        }
    }
    for part in 0..3 {
        let used = last_year.iter().map(|it| it[part]);
        let (least, most) = (used.clone().min().unwrap(), used.max().unwrap());
        println!("year eight: from {least} to {most}");
        assert!(most * 100 <= least * 105, "part {part} went from {least} to {most}");
        // Once the snapshots have their share of removed files, nothing adds up any more.
        let (spring, autumn) = (last_year[90][part], last_year[360][part]);
        assert!(autumn * 1000 <= spring * 1005, "part {part} went from {spring} to {autumn}");
    }
    assert!((3..6).contains(&site.renewals), "{} reservations", site.renewals);

    let held = site.host.ino(lookup(cases, "0-a"));
    let report = site.host.ino(lookup(held, "report"));
    assert_eq!(site.host.read(report, 0, 4), "0-a ");
    site.host.refuses([unlink(held, "report")]);
    site.agree(&hold("cases/2900-b"));
    let log = site.host.by(ADMIN, Operation::AdminLog { after: 0 });
    let Ok(Response::AdminLog { entries, .. }) = log else { panic!("{log:?}") };
    assert!(entries.iter().any(|it| it.change == erase("cases/wrong", wrong)));
}

#[test]
fn a_quiet_archive_lives_for_eight_years() {
    live(6 * HOUR, 30);
}

mod long {
    #[test]
    fn an_archive_with_a_line_a_minute_lives_for_eight_years() {
        super::live(60, 1);
    }
}
