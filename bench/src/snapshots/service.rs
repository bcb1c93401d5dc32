//! The file service in this process. It makes a million files in seconds, and its clock can be
//! repeated, so two states can be compared to the byte.

use anyhow::{Result, anyhow, bail};
use bftfs_fs::history::{MANUAL_MAX, history};
use bftfs_fs::{
    Call, Credentials, FileSystem, FileType, Ino, LEVEL, Operation, ROOT, Response,
    agreed_capacity, decode_outcome,
};
use bftfs_proto::Tree;
use bftfs_proto::service::{Context, Service as _};
use bftfs_proto::types::{ClientId, Seq, SessionId, Wall};

use super::{Options, Part, remove, take};
use crate::figure::{Figure, compare, timed};
use crate::interrupt;

const ADMIN: ClientId = ClientId(1);
/// The keys of the administrators' log begin with this byte. The released format fixes it.
const LOG_TABLE: u8 = 25;
const DIRECTORY_FILES: usize = 1000;

pub(super) fn measure(options: &Options, figures: &mut Vec<Figure>) -> Result<()> {
    if !options.has(Part::Service) {
        return Ok(());
    }
    let sizes = [options.many_files.div_ceil(1000), options.many_files];
    let mut states = [State::with_files(sizes[0])?, State::with_files(sizes[1])?];
    let cases = sizes.map(|files| format!("{files} files"));
    figures.extend(compare("take, in process", &cases, options.short_runs(), |run, case| {
        let state = &mut states[case];
        state.remove_snapshots()?;
        state.tree.seal();
        timed(&[std::process::id()], || state.order(take(run)).map(drop))
    })?);
    let twins = [rest(options, false)?, rest(options, true)?];
    let quantities = ["used bytes", "state memory bytes"];
    figures.extend(Figure::of_twins("after the last, in process", quantities, twins));
    Ok(())
}

/// Changes all files and removes half of them, perhaps between snapshots. Returns the bytes of the
/// quota and of memory that are in use when those are gone, apart from the log that records them.
fn rest(options: &Options, has_snapshots: bool) -> Result<[f64; 2]> {
    let (mut state, steps) = (State::with_files(options.files)?, options.snapshots.min(MANUAL_MAX));
    for step in 0..steps {
        state.order(if has_snapshots { take(step) } else { Operation::Null })?;
        for number in 0..options.files {
            let ((parent, ino), name) = (state.files[number], number.to_string().into());
            state.order(if step + 1 == steps && number % 2 == 0 {
                Operation::Unlink { parent, name, keep: false }
            } else {
                Operation::Write { ino, offset: 0, append: true, data: name }
            })?;
        }
    }
    state.remove_snapshots()?;
    let log: Vec<_> = state.tree.prefix(&[LOG_TABLE]).map(|(key, _)| key.to_vec()).collect();
    for key in log {
        state.tree.remove(&key);
    }
    let capacity = agreed_capacity(&state.tree);
    Ok([capacity.used_bytes, capacity.used_memory_bytes].map(|bytes| bytes as f64))
}

struct State {
    service: FileSystem,
    tree: Tree,
    time: Wall,
    /// The directory and the inode of each file. Its name is its index.
    files: Vec<(Ino, Ino)>,
}

impl State {
    fn with_files(count: usize) -> Result<Self> {
        let (mut service, mut tree) = (FileSystem::new(1 << 40, 1 << 30), Tree::new());
        service.administrators.push(ADMIN);
        service.genesis(&mut tree);
        service.begin_at_level(&mut tree, LEVEL);
        let mut state = Self { service, tree, time: Wall(0), files: Vec::new() };
        let mut parent = ROOT;
        for number in 0..count {
            let (name, kind, mode) = (|| number.to_string().into(), FileType::Regular, 0o755);
            if number % DIRECTORY_FILES == 0 {
                state.tree.seal();
                parent = state.make(Operation::Mkdir { parent: ROOT, name: name(), mode })?;
            }
            let ino = state.make(Operation::Mknod { parent, name: name(), kind, mode, rdev: 0 })?;
            state.files.push((parent, ino));
        }
        Ok(state)
    }

    fn make(&mut self, operation: Operation) -> Result<Ino> {
        match self.order(operation)? {
            Response::Attributes(attributes) => Ok(attributes.ino),
            other => bail!("an unexpected answer: {other:?}"),
        }
    }

    /// Removes all snapshots, and orders operations until one removes no more garbage.
    fn remove_snapshots(&mut self) -> Result<()> {
        for snapshot in history(&self.tree).snapshots {
            self.order(remove(snapshot.number))?;
        }
        let mut before = None;
        while before.replace(self.tree.len()) != Some(self.tree.len()) {
            self.order(Operation::Null)?;
        }
        Ok(())
    }

    fn order(&mut self, operation: Operation) -> Result<Response> {
        interrupt::check()?;
        self.time.0 += 1;
        let context =
            Context { client: ADMIN, session: SessionId(1), time: self.time, seq: Seq(0) };
        let call = Call { credentials: Credentials::default(), operation }.encode();
        let result = self.service.execute(&mut self.tree, &context, &call, &mut Vec::new());
        // As a replica does, or the notes would pile up.
        self.tree.objects();
        let outcome = decode_outcome(&result.to_bytes()).expect("the service has encoded it");
        outcome.map_err(|errno| anyhow!("the file service returned {errno:?}"))
    }
}
