//! Random operations of two mounts that write behind, compared with one file service that executes
//! them in order.

use bftfs_fs::{
    Allocation, Credentials, DirectoryEntry, Errno, FileType, IdRange, Ino, Lock, LockKind,
    Operation, Outcome, ROOT, RenameMode, Response, Rule, SetAttributes, SetTime, Sought, Time,
    Touch,
};
use bftfs_proto::types::SessionId;
use proptest::collection::vec;
use proptest::option::weighted;
use proptest::prelude::*;
use proptest::sample::select;

use super::answers::administered;
use super::setup::set_rule;
use crate::harness::{
    self, Host, create, lookup, mkdir, name, readdir, rename, rmdir, root, setxattr, user, write,
};
use crate::rig::{Rig, SECOND};

/// A path from the root.
#[derive(Clone, Debug)]
struct Path {
    /// Chooses an existing file; if there is a name, a directory.
    pick: u16,
    name: Option<&'static str>,
    names: Vec<String>,
}

#[derive(Clone, Debug)]
enum Deed {
    Mkdir(Path),
    Create(Path),
    Symlink(Path),
    Link(Path, Path),
    Unlink(Path, bool),
    Rmdir(Path),
    Rename(Path, Path, RenameMode),
    Write(Path, u64, usize),
    Read(Path),
    Truncate(Path, u64),
    Chmod(Path, u32),
    Utimes(Path, i64),
    Setxattr(Path),
    Getattr(Path),
    List(Path),
    Copy(Path, Path),
    Punch(Path),
    Seek(Path),
    Lock(Path, LockKind, u64),
    GetLock(Path),
    Flush,
    Wait,
    /// Long enough that a directory can be delegated again.
    Rest,
}

fn session() -> impl Strategy<Value = usize> {
    prop_oneof![79 => Just(0), 1 => Just(1)]
}

/// A path of existing names, sometimes with another one. [`Deed::choose`] finds them.
fn path() -> impl Strategy<Value = Path> {
    let name = select(vec!["a", "b", "c", "d", "e"]);
    (any::<u16>(), prop_oneof![1 => Just(None), 4 => name.prop_map(Some)])
        .prop_map(|(pick, name)| Path { pick, name, names: Vec::new() })
}

fn deed() -> impl Strategy<Value = Deed> {
    let mode = select(vec![
        RenameMode::Replace,
        RenameMode::Replace,
        RenameMode::NoReplace,
        RenameMode::Exchange,
        RenameMode::Whiteout,
    ]);
    let kind = select(vec![LockKind::Read, LockKind::Write, LockKind::Unlock]);
    let length = prop_oneof![0..50_usize, Just(40_000)];
    prop_oneof![
        6 => path().prop_map(Deed::Mkdir),
        6 => path().prop_map(Deed::Create),
        1 => path().prop_map(Deed::Symlink),
        2 => (path(), path()).prop_map(|(file, new)| Deed::Link(file, new)),
        2 => (path(), any::<bool>()).prop_map(|(file, keep)| Deed::Unlink(file, keep)),
        2 => path().prop_map(Deed::Rmdir),
        4 => (path(), path(), mode).prop_map(|(from, to, mode)| Deed::Rename(from, to, mode)),
        5 => (path(), select(vec![0, 5, 32_760, 70_000]), length)
            .prop_map(|(file, offset, length)| Deed::Write(file, offset, length)),
        3 => path().prop_map(Deed::Read),
        2 => (path(), select(vec![0, 3, 40_000]))
            .prop_map(|(file, size)| Deed::Truncate(file, size)),
        2 => (path(), select(vec![0o700, 0o777, 0o1777, 0o2755]))
            .prop_map(|(file, mode)| Deed::Chmod(file, mode)),
        1 => (path(), -9..9_i64).prop_map(|(file, sec)| Deed::Utimes(file, sec)),
        1 => path().prop_map(Deed::Setxattr),
        3 => path().prop_map(Deed::Getattr),
        3 => path().prop_map(Deed::List),
        1 => (path(), path()).prop_map(|(from, to)| Deed::Copy(from, to)),
        1 => path().prop_map(Deed::Punch),
        1 => path().prop_map(Deed::Seek),
        2 => (path(), kind, 0..3_u64).prop_map(|(file, kind, owner)| Deed::Lock(file, kind, owner)),
        1 => path().prop_map(Deed::GetLock),
        1 => Just(Deed::Flush),
        2 => Just(Deed::Wait),
        2 => Just(Deed::Rest),
    ]
}

impl Deed {
    /// The paths that it uses, and what is usually there: a regular file, or nothing yet.
    fn paths(&mut self) -> Vec<(&mut Path, Option<FileType>)> {
        let regular = Some(FileType::Regular);
        match self {
            Self::Mkdir(path) | Self::Create(path) | Self::Symlink(path) => vec![(path, None)],
            Self::Unlink(path, _)
            | Self::Write(path, ..)
            | Self::Read(path)
            | Self::Truncate(path, _)
            | Self::Setxattr(path)
            | Self::Punch(path)
            | Self::Seek(path)
            | Self::Lock(path, ..)
            | Self::GetLock(path)
            | Self::Chmod(path, _)
            | Self::Utimes(path, _)
            | Self::Getattr(path) => vec![(path, regular)],
            Self::Rmdir(path) | Self::List(path) => vec![(path, Some(FileType::Directory))],
            Self::Link(one, other) | Self::Rename(one, other, _) => {
                vec![(one, regular), (other, None)]
            }
            Self::Copy(one, other) => vec![(one, regular), (other, regular)],
            Self::Flush | Self::Wait | Self::Rest => Vec::new(),
        }
    }

    /// Chooses among the files that exist. One in eight is of any type.
    fn choose(&mut self, files: &[(FileType, Vec<String>)]) {
        for (path, usual) in self.paths() {
            let pick = usize::from(path.pick);
            let wanted =
                if pick % 8 == 0 { None } else { Some(usual.unwrap_or(FileType::Directory)) };
            let name = path.name.filter(|_| usual.is_none() || pick % 8 == 0);
            let like = |(kind, _): &&(FileType, _)| wanted.is_none_or(|wanted| wanted == *kind);
            let among: Vec<_> = files.iter().filter(like).collect();
            if let Some((_, names)) = among.get((pick / 8) % among.len().max(1)) {
                path.names.clone_from(names);
            }
            path.names.extend(name.map(str::to_owned));
        }
    }
}

/// All files below a directory, and it itself.
fn walk(host: &mut Host, top: Ino, above: &[String]) -> Vec<(FileType, Vec<String>)> {
    let mut all = vec![(FileType::Directory, above.to_vec())];
    for DirectoryEntry { ino, kind, name, .. } in host.list(top, 2) {
        let name = String::from_utf8(name.to_vec()).expect("names are words");
        let path = [above, &[name]].concat();
        if kind == FileType::Directory {
            all.extend(walk(host, ino, &path));
        } else {
            all.push((kind, path));
        }
    }
    all
}

/// Something that executes operations of sessions.
trait Files {
    fn run(&mut self, session: usize, who: &Credentials, operation: Operation) -> Outcome;
}

impl Files for Rig {
    fn run(&mut self, session: usize, who: &Credentials, operation: Operation) -> Outcome {
        self.run_as(session, who, operation)
    }
}

impl Files for Host {
    fn run(&mut self, session: usize, who: &Credentials, operation: Operation) -> Outcome {
        self.session = SessionId(1 + session as u64);
        self.call(who, operation)
    }
}

/// The file at a path, as the superuser finds it.
fn find(files: &mut dyn Files, session: usize, path: &Path) -> Result<Ino, Errno> {
    follow(files, session, &path.names)
}

fn follow(files: &mut dyn Files, session: usize, path: &[String]) -> Result<Ino, Errno> {
    path.iter().try_fold(ROOT, |parent, at| {
        match files.run(session, &root(), lookup(parent, at))? {
            Response::Attributes(attributes) => Ok(attributes.ino),
            other => panic!("{other:?}"),
        }
    })
}

/// The directory and the name of a path.
fn spot<'a>(
    files: &mut dyn Files,
    session: usize,
    path: &'a Path,
) -> Result<(Ino, &'a str), Errno> {
    // The root has no name that could be changed.
    let (last, above) = path.names.split_last().ok_or(Errno::EINVAL)?;
    Ok((follow(files, session, above)?, last))
}

fn range(kind: LockKind, owner: u64) -> Lock {
    Lock { start: owner, end: owner + 1, kind, owner, pid: 1 }
}

/// The operation of a deed, on files as they are now.
fn aim(files: &mut dyn Files, session: usize, deed: &Deed) -> Result<Operation, Errno> {
    Ok(match deed {
        Deed::Mkdir(path) => {
            spot(files, session, path).map(|(parent, at)| mkdir(parent, at, 0o755))?
        }
        Deed::Create(path) => {
            spot(files, session, path).map(|(parent, at)| create(parent, at, 0o664))?
        }
        Deed::Symlink(path) => {
            spot(files, session, path).map(|(parent, at)| harness::symlink(parent, at, "to"))?
        }
        Deed::Link(file, new) => {
            let (parent, at) = spot(files, session, new)?;
            harness::link(find(files, session, file)?, parent, at)
        }
        Deed::Unlink(path, keep) => {
            let (parent, at) = spot(files, session, path)?;
            Operation::Unlink { parent, name: name(at), keep: *keep }
        }
        Deed::Rmdir(path) => spot(files, session, path).map(|(parent, at)| rmdir(parent, at))?,
        Deed::Rename(from, to, mode) => {
            let from = spot(files, session, from)?;
            rename(from, spot(files, session, to)?, *mode)
        }
        Deed::Write(path, offset, length) => {
            write(find(files, session, path)?, *offset, vec![length.to_le_bytes()[0]; *length])
        }
        Deed::Read(path) => {
            let ino = find(files, session, path)?;
            Operation::Read { ino, offset: 0, length: 80_000, touch: Touch::Relative }
        }
        Deed::Truncate(path, size) => harness::truncate(find(files, session, path)?, *size),
        Deed::Chmod(path, mode) => harness::chmod(find(files, session, path)?, *mode),
        Deed::Utimes(path, sec) => {
            let mtime = Some(SetTime::At(Time { sec: *sec, nsec: 5 }));
            let set = SetAttributes { mtime, ..SetAttributes::default() };
            harness::setattr(find(files, session, path)?, set)
        }
        Deed::Setxattr(path) => setxattr(find(files, session, path)?, "user.a", "value"),
        Deed::Getattr(path) => Operation::Getattr { ino: find(files, session, path)? },
        Deed::List(path) => readdir(find(files, session, path)?, 0, 4096),
        Deed::Copy(from, to) => Operation::Copy {
            ino: find(files, session, from)?,
            offset: 0,
            target: find(files, session, to)?,
            target_offset: 10,
            length: 9,
            touch: Touch::Never,
        },
        Deed::Punch(path) => {
            let (ino, how) = (find(files, session, path)?, Allocation::Punch);
            Operation::Allocate { ino, offset: 2, length: 35_000, how }
        }
        Deed::Seek(path) => {
            let (ino, sought) = (find(files, session, path)?, Sought::Hole);
            Operation::Seek { ino, offset: 0, sought }
        }
        Deed::Lock(path, kind, owner) => {
            let (ino, lock) = (find(files, session, path)?, range(*kind, *owner));
            Operation::SetLock { ino, lock, wait: false }
        }
        Deed::GetLock(path) => {
            let (ino, lock) = (find(files, session, path)?, range(LockKind::Write, 1));
            Operation::GetLock { ino, lock }
        }
        Deed::Flush | Deed::Wait | Deed::Rest => Operation::Null,
    })
}

/// An outcome without numbers and times, which depend on who executes an operation.
fn plain(outcome: Outcome) -> Outcome {
    let same = |attributes: &mut bftfs_fs::Attributes| {
        attributes.ino = ROOT;
        let times = [&mut attributes.atime, &mut attributes.mtime, &mut attributes.ctime];
        // Those that were set are kept.
        times.into_iter().filter(|time| time.sec > 100).for_each(|time| *time = Time::default());
        attributes.btime = Time::default();
    };
    let mut outcome = outcome;
    match &mut outcome {
        Ok(Response::Attributes(attributes) | Response::Written { attributes, .. }) => {
            same(attributes);
        }
        Ok(Response::Removed { kept: Some(ino) }) => *ino = ROOT,
        Ok(Response::Entries { entries, .. }) => {
            for DirectoryEntry { ino, attributes, .. } in entries {
                (*ino, *attributes) = (ROOT, None);
            }
        }
        _ => {}
    }
    outcome
}

/// Everything that the superuser finds below a directory.
fn dump(files: &mut dyn Files, session: usize, top: Ino, all: &mut Vec<Outcome>) {
    let listing = files.run(session, &root(), readdir(top, 2, 1 << 20));
    all.push(plain(listing.clone()));
    let Ok(Response::Entries { entries, .. }) = listing else { panic!("{listing:?}") };
    for DirectoryEntry { ino, kind, .. } in entries {
        all.push(plain(files.run(session, &root(), Operation::Getattr { ino })));
        all.push(files.run(session, &root(), Operation::Listxattr { ino }));
        match kind {
            FileType::Directory => dump(files, session, ino, all),
            FileType::Regular => {
                let read = Operation::Read { ino, offset: 0, length: 1 << 20, touch: Touch::Never };
                all.push(files.run(session, &root(), read));
                let lock = range(LockKind::Write, 99);
                let lock = Lock { start: 0, end: 9, ..lock };
                all.push(files.run(session, &root(), Operation::GetLock { ino, lock }));
            }
            _ => {}
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, ..ProptestConfig::default() })]

    #[test]
    fn mounts_that_write_behind_do_what_one_file_service_does(
        // The second mount takes every delegation that it meets, so it must be rare.
        deeds in vec((session(), weighted(0.8, Just(())), deed()), 1..120),
        trusting in any::<bool>(),
        (has_few_groups, is_confined) in any::<(bool, bool)>(),
    ) {
        let (mut rig, mut host) = (administered(2), administered(0).host);
        for host in [&mut rig.host, &mut host] {
            let subtree = is_confined.then(|| host.make(mkdir(ROOT, "own", 0o777)).ino);
            let gids = has_few_groups.then_some(IdRange { first: 0, last: 10 });
            let rule = Rule { subtree, gids: gids.into_iter().collect(), ..Rule::default() };
            set_rule(host, host.client, rule);
        }
        rig.trusting = trusting;
        for (session, as_root, mut deed) in deeds {
            host.session = SessionId(1);
            deed.choose(&walk(&mut host, ROOT, &[]));
            let who = if as_root.is_some() { root() } else { user(1, 10, &[20]) };
            match deed {
                Deed::Flush => {
                    prop_assert_eq!(rig.flush(session, ROOT), Ok(Response::Done));
                    prop_assert_eq!(rig.unsent(session), 0);
                }
                Deed::Wait => rig.pass_time(),
                Deed::Rest => {
                    rig.now += 6 * SECOND;
                    rig.pass_time();
                }
                _ => {
                    let found = aim(&mut rig, session, &deed)
                        .and_then(|operation| rig.run_as(session, &who, operation));
                    let expected = aim(&mut host, session, &deed)
                        .and_then(|operation| host.run(session, &who, operation));
                    prop_assert_eq!(plain(found), plain(expected), "{:?}", deed);
                }
            }
        }
        for session in 0..2 {
            let (mut found, mut expected) = (Vec::new(), Vec::new());
            dump(&mut rig, session, ROOT, &mut found);
            dump(&mut host, session, ROOT, &mut expected);
            prop_assert_eq!(found, expected);
            rig.step(session, |client, now, _| client.leave(now));
            prop_assert_eq!(rig.delegations(session), 0);
            prop_assert_eq!(rig.mounts[session].lost, 0);
        }
    }
}
