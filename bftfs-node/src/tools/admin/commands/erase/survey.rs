//! The names that a path and all below it have and had, and the other names of their files.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, anyhow, bail, ensure};
use bftfs_fs::history::{History, HistoryChange, HistoryQuestion, NameVersion};
use bftfs_fs::{Errno, FileType, Ino, Operation, RELEASES_MAX, Response, Time};
use bftfs_node_server::history::quoted_path;
use bytes::Bytes;
use indicatif::ProgressBar;

use crate::tools::admin::commands::retention::found;
use crate::tools::admin::connection::past::{UNEXPECTED, directory};
use crate::tools::admin::connection::{NO_ADMINISTRATOR, Session, TOO_EARLY};
use crate::tools::admin::wording::history::refused_path;
use crate::tools::progress::progress_names;

pub(super) struct Survey<'a> {
    session: &'a Session,
    path: &'a Bytes,
    /// The last name of the path.
    name: Bytes,
    /// The retained directory. All below it has higher numbers.
    top: Ino,
    pub(super) parent: Ino,
    /// How many answers it may still ask for.
    answers: u64,
    bar: ProgressBar,
    pub(super) names: Vec<NameVersion>,
    /// The other removed files in the parent that snapshots still have.
    pub(super) beside: Vec<NameVersion>,
    /// The paths of the parent, and of the directories that were entered.
    directories: BTreeMap<Ino, Vec<u8>>,
    /// The directories and cookies of `names`.
    places: BTreeSet<(Ino, u64)>,
}

pub(super) fn is_live(name: &NameVersion) -> bool {
    name.last_snapshot.is_none()
}

pub(super) fn is_file(name: &NameVersion) -> bool {
    name.kind != FileType::Directory
}

fn joined(directory: &[u8], name: &NameVersion) -> Vec<u8> {
    [directory, b"/", name.name.as_deref().unwrap_or(b"?")].concat()
}

/// The snapshots that have the files of these names.
pub(super) fn snapshots<'a>(
    history: &History,
    names: impl IntoIterator<Item = &'a NameVersion>,
) -> Vec<String> {
    let all = &history.snapshots;
    let span = |name: &NameVersion| {
        let end = all.partition_point(|it| name.last_snapshot.is_none_or(|last| it.number <= last));
        (all.partition_point(|it| it.time < name.born), end)
    };
    let spans: BTreeSet<_> = names.into_iter().map(span).collect();
    let places: BTreeSet<_> = spans.into_iter().flat_map(|(first, end)| first..end).collect();
    places.into_iter().map(|at| all[at].name.clone()).collect()
}

/// How far erasures have come if any is under way, and those of some files that have a name.
pub(super) fn ask(session: &Session, files: &[Ino]) -> anyhow::Result<(Option<u64>, Vec<Ino>)> {
    let question = HistoryQuestion::Erasure { files: files.into() };
    match session.send(Operation::AskHistory(question))? {
        Ok(Response::Erasure { progress, named }) => Ok((progress, named)),
        Err(Errno::EOPNOTSUPP) => bail!(TOO_EARLY),
        Err(Errno::EPERM) => bail!(NO_ADMINISTRATOR),
        _ => bail!(UNEXPECTED),
    }
}

impl<'a> Survey<'a> {
    /// Meets the same names as the replicas' walk.
    pub(super) fn of(session: &'a Session, path: &'a Bytes, answers: u64) -> anyhow::Result<Self> {
        let refused = |errno| format!("nothing was changed: {}", refused_path(path, errno));
        let is_slash = |byte: &u8| *byte == b'/';
        let top =
            found(session, &path.slice(..path.iter().position(is_slash).unwrap_or(path.len())))?
                .ino;
        let slash = path.iter().rposition(is_slash).with_context(|| refused(Errno::EISDIR))?;
        let (above, name) = (path.slice(..slash), path.slice(slash + 1..));
        let parent =
            directory(&found(session, &above)?).with_context(|| refused(Errno::ENOTDIR))?;
        let (bar, directories) = (progress_names("searching"), [(parent, above.into())].into());
        let (names, beside, places) = Default::default();
        let mut survey = Self {
            session,
            path,
            name,
            top,
            parent,
            answers,
            bar,
            names,
            beside,
            directories,
            places,
        };
        let (name, mut left) = (Some(survey.name.clone()), vec![(parent, None, Time::default())]);
        // A removed directory counts with the names that it had while it was here.
        let mut entered = BTreeMap::new();
        while let Some((directory, until, made)) = left.pop() {
            let is_wanted = |it: &NameVersion| {
                directory != parent || it.name == name || it.links == 0 && !it.is_erased
            };
            for it in survey.list((directory, directory, until), true, usize::MAX, is_wanted)? {
                // The walk does not enter a directory that is later than the request.
                let it = NameVersion { made: it.made.max(made), ..it };
                if directory == parent && it.name != name {
                    survey.beside.extend(is_file(&it).then_some(it));
                    continue;
                }
                let is_entered = !is_file(&it) && (is_live(&it) || it.links == 0);
                let last = it.last_snapshot.unwrap_or(u64::MAX);
                if is_entered && entered.get(&it.ino) < Some(&last) {
                    entered.insert(it.ino, last);
                    survey.directories.insert(it.ino, survey.path_of(&it));
                    left.push((it.ino, it.last_snapshot, it.made));
                }
                if survey.places.insert((directory, it.cookie)) {
                    survey.names.push(it);
                }
            }
        }
        Ok(survey)
    }

    /// The wanted names in a range of directories. It stops when it has `enough`.
    fn list(
        &mut self,
        (first, last, until): (Ino, Ino, Option<u64>),
        with_live: bool,
        enough: usize,
        mut is_wanted: impl FnMut(&NameVersion) -> bool,
    ) -> anyhow::Result<Vec<NameVersion>> {
        let (mut wanted, mut next) = (Vec::new(), Some((first, 0)));
        while let Some(after) = next.filter(|_| wanted.len() < enough) {
            ensure!(self.answers > 0, "there are too many names to search them here");
            self.answers -= 1;
            let question =
                HistoryQuestion::Names { after, last, until, with_live, known: self.name.clone() };
            let answer = self.session.send(Operation::AskHistory(question))?;
            let answer = answer.map_err(|errno| anyhow!(refused_path(self.path, errno)))?;
            let Response::Names { names, rest } = answer else { bail!(UNEXPECTED) };
            self.bar.inc(names.len() as u64);
            wanted.extend(names.into_iter().filter(&mut is_wanted));
            next = rest;
        }
        Ok(wanted)
    }

    pub(super) fn path_of(&self, name: &NameVersion) -> Vec<u8> {
        joined(&self.directories[&name.directory], name)
    }

    /// The quoted paths of those names that are not at or below the path, each with its file.
    fn outside(&self, mut names: Vec<NameVersion>) -> anyhow::Result<Vec<(Ino, String)>> {
        names.retain(|it| !self.places.contains(&(it.directory, it.cookie)));
        let paths = self.session.paths_of(names.iter().map(|it| it.directory).collect())?;
        let shown = |it: &NameVersion| match paths.get(&it.directory) {
            Some(directory) => quoted_path(&joined(directory, it)),
            None => format!("{} in directory {}", quoted_path(&joined(b"...", it)), it.directory),
        };
        Ok(names.iter().map(|it| (it.ino, shown(it))).collect())
    }

    /// The files that have more live names than those here, each with the number of all.
    pub(super) fn linked(&self) -> BTreeMap<Ino, u32> {
        let mut here = BTreeMap::<_, u32>::new();
        self.names
            .iter()
            .filter(|it| is_live(it))
            .for_each(|it| *here.entry(it.ino).or_default() += 1);
        let linked =
            self.names.iter().filter(|it| it.links > here.get(&it.ino).map_or(0, |it| *it));
        linked.map(|it| (it.ino, it.links)).collect()
    }

    /// Those of its files that have a name now.
    pub(super) fn named(&self) -> anyhow::Result<BTreeSet<Ino>> {
        let files = Vec::from_iter(self.names.iter().map(|it| it.ino));
        let parts = files.chunks(RELEASES_MAX).map(|part| Ok(ask(self.session, part)?.1));
        Ok(parts.collect::<anyhow::Result<Vec<_>>>()?.into_iter().flatten().collect())
    }

    /// The live names elsewhere of some files, each of which has about so many names.
    pub(super) fn links(
        &mut self,
        files: &BTreeMap<Ino, u32>,
    ) -> anyhow::Result<BTreeMap<Ino, Vec<String>>> {
        let (all, enough) =
            ((self.top, Ino(u64::MAX), None), files.values().map(|it| *it as usize).sum());
        let names =
            self.list(all, true, enough, |it| is_live(it) && files.contains_key(&it.ino))?;
        let mut links = BTreeMap::<_, Vec<_>>::new();
        for (ino, path) in self.outside(names)? {
            links.entry(ino).or_default().push(path);
        }
        Ok(links)
    }

    /// The quoted paths elsewhere under which snapshots have these files, except those that
    /// administrators have erased.
    pub(super) fn shared(&mut self, files: &BTreeSet<Ino>) -> anyhow::Result<Vec<String>> {
        let (all, enough) =
            ((self.top, Ino(u64::MAX), None), if files.is_empty() { 0 } else { usize::MAX });
        let names = self.list(all, false, enough, |it| files.contains(&it.ino))?;
        let mut paths: BTreeSet<_> = self.outside(names)?.into_iter().collect();
        for entry in self.session.read_log(0)?.unwrap_or_default().1 {
            if let Operation::ChangeHistory(HistoryChange::Erase { path, ino }) = entry.change {
                paths.remove(&(ino, quoted_path(&path)));
            }
        }
        Ok(paths.into_iter().map(|(_, path)| path).collect())
    }

    /// Ends the display of progress.
    pub(super) fn finish(&self) {
        self.bar.finish_and_clear();
    }
}
