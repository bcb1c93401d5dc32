//! Reads the journal at startup and decides whether any durable record is lost.
//!
//! Each group is written only after the previous one is durable. A damaged group was therefore
//! never acknowledged, unless something proves that it was durable: the header of a later group, or
//! the file `kept`. Without such proof a crash has cut its write short.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::path::PathBuf;

use tracing::warn;

use super::entry::Keep;
use super::group::{self, Hash, Header};
use super::segment::{PAGE, Segment};
use crate::device::StoreDefect;
use crate::disk::{Disk, Seal};
use crate::error::DataError;
use crate::options::DataOptions;

/// A journal as it was read, before any change.
#[derive(Debug)]
pub(crate) struct Found {
    disk: Disk,
    /// The segments with live groups, oldest first.
    live: Vec<LiveSegment>,
    /// The other segments, each with the highest group number in it.
    free: Vec<(u64, u64)>,
    /// Segments that a crash left unfinished.
    leftovers: Vec<String>,
    pub(super) next_id: u64,
    /// The number of the next group.
    pub(super) number: u64,
    /// The hash of the previous group.
    pub(super) previous: Hash,
    /// The oldest live group.
    pub(super) oldest: u64,
    pub(super) latest: BTreeMap<u8, Vec<u8>>,
    /// The records, oldest first. If some are lost, the remaining ones.
    pub(crate) records: Vec<Vec<u8>>,
    /// Groups that were durable and cannot be read.
    pub(crate) lost: Vec<Gap>,
    /// A group that a crash cut short. It was never acknowledged and is dropped.
    pub(crate) torn: Option<Gap>,
}

/// A place where a file does not contain what was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The file.
    pub path: PathBuf,
    /// The offset in bytes, if known.
    pub at: Option<u64>,
    /// What is wrong there.
    pub what: String,
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.path.display())?;
        if let Some(at) = self.at {
            write!(f, " at byte {at}")?;
        }
        write!(f, ": {}", self.what)
    }
}

/// What is missing at the end of a journal.
#[derive(Debug)]
pub struct Gaps {
    /// Groups that were durable.
    pub lost: Vec<Gap>,
    /// A group that a crash cut short.
    pub torn: Option<Gap>,
}

#[derive(Debug)]
struct LiveSegment {
    id: u64,
    run: Run,
    ceiling: u64,
}

/// A journal that is ready to be written.
pub(super) struct Recovered {
    /// The segments with live groups, oldest first. The last one is written next.
    pub(super) live: VecDeque<Segment>,
    pub(super) free: VecDeque<Segment>,
    pub(super) found: Found,
}

/// The contents of a segment.
struct Scan {
    id: u64,
    path: PathBuf,
    run: Option<Run>,
    /// The highest number in a readable group header.
    highest: u64,
    end: End,
    foreign: bool,
}

/// The consecutive groups from the start of a segment.
#[derive(Clone, Copy, Debug)]
struct Run {
    first: Header,
    last: Header,
    /// The offset of the last group.
    last_at: usize,
    /// The offset behind the last group.
    end: usize,
}

/// What follows the consecutive groups of a segment.
#[derive(Clone, Copy)]
enum End {
    Nothing,
    /// The header of a group that was cut short, or of an older one from an earlier use of the
    /// segment.
    Group(Header),
    /// Something else than a readable header.
    Unknown,
}

/// Reads the journal in `disk`. Group `marked` and all earlier ones were durable.
pub(crate) fn read(disk: &Disk, seal: &Seal, marked: u64) -> Result<Found, DataError> {
    let (ids, leftovers) = segments(disk)?;
    let next_id = ids.last().map_or(0, |id| id + 1);
    let scans = ids.iter().map(|id| scan(disk, *id, seal));
    let scans = scans.collect::<Result<Vec<Scan>, DataError>>()?;

    let mut found = Found {
        disk: disk.clone(),
        live: Vec::new(),
        free: Vec::new(),
        leftovers,
        next_id,
        number: 1,
        previous: [0; 32],
        oldest: 1,
        latest: BTreeMap::new(),
        records: Vec::new(),
        lost: Vec::new(),
        torn: None,
    };
    match chain(disk, &scans, marked) {
        Ok(chain) => found.load_chain(&scans, &chain, marked, seal)?,
        Err(lost) => found.salvage(&scans, lost, marked, seal),
    }
    Ok(found)
}

/// Returns the indices of the segments with live groups, oldest first; or what is lost.
fn chain(disk: &Disk, scans: &[Scan], marked: u64) -> Result<Vec<usize>, Vec<Gap>> {
    let run = |at: usize| scans[at].run.as_ref().expect("only segments with groups are chained");
    let missing = |number| {
        let gaps: Vec<Gap> = scans.iter().filter_map(|scan| scan.gap_before(number)).collect();
        if !gaps.is_empty() {
            return gaps;
        }
        let what = format!("group {number} was durable and is lost");
        vec![Gap { path: disk.dir().to_owned(), at: None, what }]
    };
    let with_run = || (0..scans.len()).filter(|at| scans[*at].run.is_some());
    let last = with_run().map(|at| run(at).last.number).max().unwrap_or_default();
    let written = scans.iter().map(|scan| scan.highest).max().unwrap_or_default();
    let durable = marked.max(written.saturating_sub(1));
    if durable > last && !disk.has_defect(StoreDefect::DropTail) {
        return Err(missing(last + 1));
    }
    // A misdirected write can duplicate a page in another segment. The run that it begins is
    // shorter.
    let length = |at: &usize| run(*at).last.number - run(*at).first.number;
    let Some(newest) = with_run().max_by_key(|at| (run(*at).last.number, length(at))) else {
        // The journal is new, provided that it has a segment.
        return if scans.is_empty() { Err(missing(1)) } else { Ok(Vec::new()) };
    };
    let mut chain = vec![newest];
    let oldest = run(chain[0]).last.oldest;
    while let Some(&at) = chain.last()
        && run(at).first.number > oldest
    {
        let first = run(at).first;
        let is_before = |at: &usize| {
            let last = run(*at).last;
            last.number + 1 == first.number && last.hash == first.previous
        };
        let before = with_run().filter(is_before).max_by_key(length);
        chain.push(before.ok_or_else(|| missing(first.number - 1))?);
    }
    chain.reverse();
    Ok(chain)
}

/// Prepares the files of a journal for writing. If `doubtful`, nothing in it is known to be synced,
/// so everything is written again.
pub(super) fn prepare(
    mut found: Found,
    disk: &Disk,
    options: &DataOptions,
    doubtful: bool,
) -> Result<Recovered, DataError> {
    let dir = disk.dir();
    for name in found.leftovers.drain(..) {
        disk.remove(&name).map_err(DataError::io("clear", dir))?;
    }
    let open = |id| {
        let opened = Segment::open(disk, Segment::name_of(id));
        opened.map_err(DataError::io("open a segment in", dir))
    };
    let (mut live, mut free) = (VecDeque::new(), VecDeque::new());
    for (id, last) in found.free.drain(..) {
        let mut segment = open(id)?;
        segment.last = last;
        free.push_back(segment);
    }
    let current = found.live.last().map(|live| live.id);
    for LiveSegment { id, run, ceiling } in found.live.drain(..) {
        let mut segment = open(id)?;
        (segment.last, segment.ceiling) = (run.last.number, ceiling);
        let trusted = if Some(id) == current { run.last_at } else { run.end };
        let from = match (doubtful, disk.has_defect(StoreDefect::TrustCache)) {
            (_, true) => run.end,
            (true, false) => 0,
            (false, false) => trusted,
        };
        let again = segment.resume(run.first.number, from, run.end);
        again.map_err(DataError::io("rewrite the groups in", dir))?;
        live.push_back(segment);
    }
    disk.sync_names().map_err(DataError::io("sync the names in", dir))?;
    if live.is_empty() {
        // After a loss, the old segments stay unchanged until the restarted journal is durable.
        let unused = free.pop_front_if(|_| found.lost.is_empty());
        let mut first = match unused {
            Some(segment) => segment,
            None => {
                found.next_id += 1;
                Segment::create(disk, found.next_id - 1, options.segment_bytes)
                    .map_err(DataError::io("write a new segment in", dir))?
            }
        };
        first.restart(found.number);
        live.push_back(first);
    }
    Ok(Recovered { live, free, found })
}

impl Found {
    /// Whether durable records are missing.
    pub(crate) fn is_lost(&self) -> bool {
        !self.lost.is_empty()
    }

    /// Treats all records as lost, although no damage is visible.
    pub(crate) fn declare_lost(&mut self, what: &str) {
        self.lost.push(Gap { path: self.disk.dir().into(), at: None, what: what.to_owned() });
        // A crash may have cut short a group behind the last one.
        self.number += 1;
        self.oldest = self.number;
        self.free.extend(self.live.drain(..).map(|live| (live.id, live.run.last.number)));
        self.latest.clear();
    }

    /// Loads the records of a complete chain.
    fn load_chain(
        &mut self,
        scans: &[Scan],
        chain: &[usize],
        marked: u64,
        seal: &Seal,
    ) -> Result<(), DataError> {
        for (at, scan) in scans.iter().enumerate() {
            if !chain.contains(&at) {
                self.free.push((scan.id, scan.highest));
            }
        }
        for scan in chain.iter().map(|at| &scans[*at]) {
            let run = scan.run.expect("only segments with groups are chained");
            let ceiling = self.load(scan, &run, seal)?;
            self.live.push(LiveSegment { id: scan.id, run, ceiling });
            (self.number, self.previous) = (run.last.number + 1, run.last.hash);
            self.oldest = run.last.oldest;
        }
        let newest = chain.last().map(|at| scans[*at].id);
        self.torn = scans.iter().find_map(|scan| {
            let what = match scan.end {
                End::Group(next) if next.number == self.number => {
                    let (number, len) = (next.number, next.len());
                    format!("group {number} of {len} bytes was cut short by a crash")
                }
                // After a clean stop, it is left from an earlier use of the segment.
                End::Unknown if Some(scan.id) == newest && self.number > marked + 1 => {
                    "the data behind the last group is not a group: a crash cut it short, or it is \
                     left from older ones"
                        .to_owned()
                }
                End::Nothing | End::Group(_) | End::Unknown => return None,
            };
            Some(scan.gap(what))
        });
        Ok(())
    }

    /// Loads the remaining records after a loss.
    fn salvage(&mut self, scans: &[Scan], lost: Vec<Gap>, marked: u64, seal: &Seal) {
        self.lost = lost;
        self.free = scans.iter().map(|scan| (scan.id, scan.highest)).collect();
        let written = scans.iter().map(|scan| scan.highest).max().unwrap_or_default();
        self.number = written.max(marked) + 1;
        self.oldest = self.number;
        let mut runs: Vec<_> = scans.iter().filter_map(|scan| Some((scan, scan.run?))).collect();
        runs.sort_by_key(|(_, run)| run.first.number);
        for (scan, run) in runs {
            if let Err(error) = self.load(scan, &run, seal) {
                warn!("{error}");
            }
        }
        // A restarted journal does not carry them over.
        self.latest.clear();
    }

    /// Loads the records of a run. Returns the highest number until which one of them must be kept.
    fn load(&mut self, scan: &Scan, run: &Run, seal: &Seal) -> Result<u64, DataError> {
        let bytes = read_file(&self.disk, scan.id)?;
        let (mut at, mut ceiling) = (0, 0);
        while at < run.end {
            let pages = bytes.get(at..).unwrap_or_default();
            let group = Header::read(pages, seal);
            let group = group.and_then(|header| Some((header, header.entries(pages, seal)?)));
            let (header, entries) = group
                .ok_or_else(|| DataError::damaged(&scan.path, "it changed while it was read"))?;
            let number = header.number;
            let entries = group::parse(entries).ok_or_else(|| {
                DataError::damaged(
                    &scan.path,
                    format!("the records of group {number} are malformed"),
                )
            })?;
            for entry in entries {
                match entry.keep {
                    Keep::Until(upto) => ceiling = upto.max(ceiling),
                    Keep::Latest(kind) => drop(self.latest.insert(kind, entry.bytes.clone())),
                }
                self.records.push(entry.bytes);
            }
            at += header.len();
        }
        Ok(ceiling)
    }
}

/// Returns an error if the journal has records although it should be new.
pub(super) fn check_unused(disk: &Disk) -> Result<(), DataError> {
    for id in segments(disk)?.0 {
        let bytes = read_file(disk, id)?;
        if bytes.iter().any(|byte| *byte != 0) {
            let reason = "it has records, but the file `identity` that belongs to it is missing";
            return Err(DataError::damaged(disk.dir(), reason));
        }
    }
    Ok(())
}

impl Scan {
    /// Describes a problem behind the consecutive groups of this segment.
    fn gap(&self, what: String) -> Gap {
        let at = self.run.map_or(0, |run| run.end as u64);
        Gap { path: self.path.clone(), at: Some(at), what }
    }

    /// Describes the damage in this segment if group `lost` or a later one was in it.
    fn gap_before(&self, lost: u64) -> Option<Gap> {
        let last = self.run.map_or(0, |run| run.last.number);
        if (last + 1..=self.highest).contains(&lost) {
            let first = if last > 0 { last + 1 } else { lost };
            return Some(self.gap(format!("group {first} was durable and cannot be read")));
        }
        self.foreign.then(|| self.gap("it comes from another data directory".to_owned()))
    }
}

fn scan(disk: &Disk, id: u64, seal: &Seal) -> Result<Scan, DataError> {
    let path = disk.path(&Segment::name_of(id));
    let bytes = read_file(disk, id)?;
    let mut run: Option<Run> = None;
    let mut at = 0;
    while let Some(pages) = bytes.get(at..)
        && let Some(header) = Header::read(pages, seal)
    {
        if let Some(found) = header.other_format() {
            return Err(DataError::Format { path, found });
        }
        let follows = run.is_none_or(|run| run.is_followed_by(&header));
        if !follows || header.entries(pages, seal).is_none() {
            break;
        }
        let first = run.map_or(header, |run| run.first);
        run = Some(Run { first, last: header, last_at: at, end: at + header.len() });
        at += header.len();
    }
    let last = run.map_or(0, |run| run.last.number);
    let rest = bytes.get(at..).unwrap_or_default();
    let end = match Header::read(rest, seal) {
        Some(header) => End::Group(header),
        None if rest.iter().take(PAGE).any(|byte| *byte != 0) => End::Unknown,
        None => End::Nothing,
    };
    let headers = rest.chunks(PAGE).filter_map(|page| Header::read(page, seal));
    let highest = headers.map(|header| header.number).fold(last, u64::max);
    let foreign = group::is_foreign(&bytes, seal);
    Ok(Scan { id, path, run, highest, end, foreign })
}

impl Run {
    fn is_followed_by(&self, next: &Header) -> bool {
        next.number == self.last.number + 1 && next.previous == self.last.hash
    }
}

/// Returns the ids of the segments, and the names of unfinished ones.
fn segments(disk: &Disk) -> Result<(Vec<u64>, Vec<String>), DataError> {
    let mut names = disk.list().map_err(DataError::io("list", disk.dir()))?;
    let mut segments: Vec<u64> = names.iter().filter_map(|name| Segment::id(name)).collect();
    segments.sort_unstable();
    names.retain(|name| name.ends_with(".new"));
    Ok((segments, names))
}

/// Reads a segment. Unreadable sectors appear as damage.
fn read_file(disk: &Disk, id: u64) -> Result<Vec<u8>, DataError> {
    let name = &Segment::name_of(id);
    disk.open(name).and_then(|it| it.read_all()).map_err(DataError::io("read", &disk.path(name)))
}
