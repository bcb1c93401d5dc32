//! Large files. One mount appends and syncs a segment at a time, and all read them.

use anyhow::Result;
use fastrand::Rng;

use super::{Job, Round};
use crate::agent::Agent;
use crate::history::{Action, Kind, MOUNTS};

/// Further programs on each mount.
pub(super) const JOBS: [Job; 2] =
    [(Round::append_a_segment, 200..3000), (Round::read_a_segment, 3000..12_000)];

pub(super) struct LargeFile {
    directory: String,
    /// How many were begun.
    segments: usize,
    /// After a failure, another segment could leave a hole.
    is_whole: bool,
}

impl LargeFile {
    fn segment(&self, number: usize) -> String {
        format!("{}/{number}", self.directory)
    }
}

impl Round {
    /// Reads every byte that the other mounts have written.
    pub(super) fn audit_large_files(&self, agent: &mut Agent<'_>) -> Result<()> {
        for segment in self.segments_of_others(agent.mount) {
            agent.insist(Kind::Large, &segment, Action::Read)?;
        }
        Ok(())
    }

    /// Those of the first round stay, for the backup.
    pub(crate) fn remove_large_files(&self, agent: &mut Agent<'_>) -> Result<()> {
        for files in self.large.iter().filter(|_| self.number > 1) {
            for file in files.lock().iter() {
                agent.insist(Kind::Large, &file.directory, Action::Remove)?;
            }
        }
        Ok(())
    }

    fn append_a_segment(&self, agent: &mut Agent<'_>, random: &mut Rng) -> Result<()> {
        let own = &self.large[agent.mount];
        let mut files = own.lock();
        if !files.last().is_some_and(|file| file.is_whole) {
            let directory = self.place(&format!("large-{}", self.id()));
            files.push(LargeFile { directory, segments: 0, is_whole: true });
        }
        let last = files.len() - 1;
        let segment = files[last].segment(files[last].segments);
        files[last].segments += 1;
        drop(files);
        let is_whole = agent.call(Kind::Large, &segment, self.append())?.succeeded();
        own.lock()[last].is_whole = is_whole;
        // While the mount holds the file, this fetches the blocks that it has dropped.
        if is_whole && random.bool() {
            agent.call(Kind::Large, &segment, Action::Read)?;
        }
        Ok(())
    }

    /// It may be under way.
    fn read_a_segment(&self, agent: &mut Agent<'_>, random: &mut Rng) -> Result<()> {
        let segment = random.choice(self.segments_of_others(agent.mount));
        segment.map_or(Ok(()), |it| agent.call(Kind::Large, &it, Action::Read).map(drop))
    }

    fn segments_of_others(&self, mount: usize) -> Vec<String> {
        let mut segments = Vec::new();
        for other in (0..MOUNTS.len()).filter(|other| *other != mount) {
            for file in self.large[other].lock().iter() {
                segments.extend((0..file.segments).map(|number| file.segment(number)));
            }
        }
        segments
    }
}
