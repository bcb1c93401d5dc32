//! The effect of seek, allocate and copy on the model.

use std::ops::Range;

use bftfs_fs::{Allocation, COPY_BYTES_MAX, Errno, Ino, Outcome, Response, Sought, Touch};

use super::{BLOCK, File, Occasion, Reference, readable, strip_privileges, when};

impl File {
    fn holds(&self, offset: u64) -> bool {
        let block = self.blocks.get(&(offset / BLOCK));
        block.is_some_and(|block| offset % BLOCK < block.len() as u64)
    }

    /// Zeroes a range. Truncates blocks that end in it.
    fn erase(&mut self, range: &Range<u64>) {
        for (index, block) in &mut self.blocks {
            for at in (0..block.len()).rev() {
                match range.contains(&(index * BLOCK + at as u64)) {
                    true if at + 1 == block.len() => block.truncate(at),
                    true => block[at] = 0,
                    false => {}
                }
            }
        }
        self.blocks.retain(|_, block| !block.is_empty());
    }

    fn written_now(&mut self, at: Occasion<'_>) {
        if at.who.uid != 0 {
            strip_privileges(at.who, &mut self.stat);
        }
        self.lose_capability();
        (self.stat.mtime, self.stat.ctime) = (at.now, at.now);
    }
}

impl Reference {
    pub(crate) fn seek(&self, ino: Ino, offset: u64, sought: Sought) -> Outcome {
        let file = self.file(ino)?;
        readable(file)?;
        when(Errno::ENXIO, offset >= file.size)?;
        let found = match sought {
            Sought::Hole => (offset..).find(|offset| !file.holds(*offset)),
            Sought::Data if file.holds(offset) => Some(offset),
            Sought::Data => {
                let starts = file.blocks.keys().map(|index| index * BLOCK);
                starts.filter(|start| *start > offset).min()
            }
        };
        found.map(Response::Found).ok_or(Errno::ENXIO)
    }

    pub(crate) fn allocate(
        &mut self,
        at: Occasion<'_>,
        ino: Ino,
        (offset, length): (u64, u64),
        how: Allocation,
    ) -> Outcome {
        let file = self.file(ino)?;
        readable(file)?;
        when(Errno::EINVAL, length == 0)?;
        when(Errno::EFBIG, u128::from(offset) + u128::from(length) > i64::MAX as u128)?;
        let end = offset + length;
        self.may_change_from(ino, file.size)?;
        if !matches!(how, Allocation::Reserve { .. }) {
            self.may_erase(ino, &(offset..end))?;
        }
        let (Allocation::Reserve { keep_size } | Allocation::Zero { keep_size }) = how else {
            let file = self.at(ino.0);
            file.erase(&(offset..end));
            file.written_now(at);
            return Ok(Response::Done);
        };
        when(Errno::EOPNOTSUPP, keep_size && end > file.size)?;
        // Each block is stored from its start, and up to the end of the range.
        let indexes = offset / BLOCK..end.div_ceil(BLOCK);
        let wanted = |index: u64| (end - index * BLOCK).min(BLOCK);
        let stored = file.blocks.range(indexes.clone());
        let stored: u64 = stored.map(|(at, block)| wanted(*at).min(block.len() as u64)).sum();
        let grown = end - indexes.start * BLOCK - stored;
        self.may_become(ino, file.size.max(end), file.held() + grown)?;
        self.room(grown, 0)?;
        let file = self.at(ino.0);
        let lengths = indexes.map(|index| {
            let length = usize::try_from(wanted(index)).unwrap();
            (index, file.blocks.get(&index).map_or(length, |block| block.len().max(length)))
        });
        let lengths: Vec<_> = lengths.collect();
        if matches!(how, Allocation::Zero { .. }) {
            file.erase(&(offset..end));
        }
        for (index, length) in lengths {
            file.blocks.entry(index).or_default().resize(length, 0);
        }
        file.size = file.size.max(end);
        file.written_now(at);
        Ok(Response::Done)
    }

    pub(crate) fn write_back(
        &mut self,
        at: Occasion<'_>,
        ino: Ino,
        offset: u64,
        runs: &[(u32, u32)],
        data: &[u8],
    ) -> Outcome {
        let file = self.file(ino)?;
        readable(file)?;
        let lengths: usize = runs.iter().map(|run| run.1 as usize).sum();
        let end = runs.iter().map(|run| u128::from(run.0) + u128::from(run.1)).sum::<u128>();
        let beyond = u128::from(offset) + end > u128::from(u64::MAX);
        when(Errno::EINVAL, lengths != data.len() || beyond)?;
        let (mut after, mut offset, mut data) = (file.clone(), offset, data.iter());
        for &(before, length) in runs {
            offset += u64::from(before);
            for byte in data.by_ref().take(length as usize) {
                if offset < file.size {
                    self.may_change_from(ino, offset)?;
                    after.write(offset, &[*byte]);
                }
                offset += 1;
            }
        }
        self.room(after.held() - file.held(), 0)?;
        after.written_now(at);
        self.files.insert(ino.0, after);
        let count = u32::try_from(lengths).unwrap();
        Ok(Response::Written { count, attributes: self.stat(ino.0) })
    }

    pub(crate) fn copy(
        &mut self,
        at: Occasion<'_>,
        (from, offset): (Ino, u64),
        (to, target): (Ino, u64),
        length: u64,
        touch: Touch,
    ) -> Outcome {
        let (source, file) = (self.file(from)?, self.file(to)?);
        readable(source)?;
        readable(file)?;
        let length = length.min(source.size.saturating_sub(offset));
        let overlap = offset < target.saturating_add(length) && target < offset + length;
        when(Errno::EINVAL, from == to && overlap)?;
        let largest = i64::MAX as u64;
        when(Errno::EFBIG, length > 0 && target >= largest)?;
        let length = length.min(COPY_BYTES_MAX).min(largest.saturating_sub(target));
        if length > 0 {
            self.may_change_from(to, target)?;
            let mut after = file.clone();
            after.erase(&(target..target + length));
            for step in (0..length).filter(|step| source.holds(offset + step)) {
                after.write(target + step, &[source.byte(offset + step)]);
            }
            for (index, old) in &file.blocks {
                let block = after.blocks.entry(*index).or_default();
                block.resize(block.len().max(old.len()), 0);
            }
            after.size = after.size.max(target + length);
            self.room(after.held().saturating_sub(file.held()), 0)?;
            self.may_become(to, after.size, after.held())?;
            after.written_now(at);
            self.files.insert(to.0, after);
            self.touch(from, at.now, touch);
        }
        let count = u32::try_from(length).unwrap();
        Ok(Response::Written { count, attributes: self.stat(to.0) })
    }
}
