//! The file service in this process, where it makes a million files in seconds.

use anyhow::{Result, anyhow, bail};
use bftfs_fs::history::history;
use bftfs_fs::{
    Call, Credentials, FileSystem, FileType, Ino, LEVEL, Operation, ROOT, Response, decode_outcome,
};
use bftfs_proto::Tree;
use bftfs_proto::service::{Context, Service as _};
use bftfs_proto::types::{ClientId, Seq, SessionId, Wall};

use super::{Options, Part, remove, take};
use crate::figure::{Figure, compare, timed};
use crate::interrupt;

const ADMIN: ClientId = ClientId(1);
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
    Ok(())
}

struct State {
    service: FileSystem,
    tree: Tree,
    time: Wall,
}

impl State {
    fn with_files(count: usize) -> Result<Self> {
        let (mut service, mut tree) = (FileSystem::new(1 << 40, 1 << 30), Tree::new());
        service.administrators.push(ADMIN);
        service.genesis(&mut tree);
        service.begin_at_level(&mut tree, LEVEL);
        let mut state = Self { service, tree, time: Wall(0) };
        let mut parent = ROOT;
        for number in 0..count {
            let (name, kind, mode) = (|| number.to_string().into(), FileType::Regular, 0o755);
            if number % DIRECTORY_FILES == 0 {
                state.tree.seal();
                parent = state.make(Operation::Mkdir { parent: ROOT, name: name(), mode })?;
            }
            state.make(Operation::Mknod { parent, name: name(), kind, mode, rdev: 0 })?;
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
