//! A holder acknowledges no operation that the replicas would refuse in its log.

use std::vec;
use std::vec::Vec;

use bftfs_fs::internals::holds;
use bftfs_fs::{
    Call, Credentials, FileSystem, Ino, LEVEL, Operation, ROOT, Response, encode_outcome,
};
use bftfs_proto::client::How;
use bftfs_proto::service::{Context, Service};
use bftfs_proto::types::{ClientId, Mono, Now, Seq, SessionId, Wall};
use bftfs_state::Tree;
use bytes::Bytes;

use crate::behind::BehindSettings;
use crate::{AnswerStore, FileClient, FileOutput};

const NOW: Now = Now { mono: Mono(0), wall: Wall(0) };

/// One of each operation, with zero in all its fields. A new one is among them by itself.
fn every_operation() -> Vec<Operation> {
    let decode = |variant: u8| {
        let bytes = [vec![variant], vec![0; 256]].concat();
        postcard::take_from_bytes(&bytes).ok().map(|(operation, _)| operation)
    };
    let all: Vec<Operation> = (0..128).map_while(decode).collect();
    assert_eq!((0..128).filter_map(decode).count(), all.len(), "one cannot be all zeros");
    assert!(all.iter().any(|operation| matches!(operation, Operation::ConfirmLocks { .. })));
    all
}

fn call(operation: Operation) -> Call {
    Call { credentials: Credentials::default(), operation }
}

/// A cache that only knows that the delegation of this directory stands.
struct Holds(Ino);

impl AnswerStore for Holds {
    fn lookup(&self, key: &Bytes) -> Option<Bytes> {
        (*key == holds(self.0)).then(|| encode_outcome(&Ok(Response::Done)))
    }
}

/// A mount that holds a directory with a file, and the replicas.
struct Holder {
    service: FileSystem,
    tree: Tree,
    mount: FileClient,
    time: u64,
    top: Ino,
    file: Ino,
}

impl Holder {
    fn new() -> Self {
        let (service, mut tree) = (FileSystem::new(1 << 30, 1 << 20), Tree::new());
        service.genesis(&mut tree);
        service.begin_at_level(&mut tree, LEVEL);
        let (commit_nanos, patience_nanos, bytes_max) = (1 << 30, 1 << 40, 1 << 20);
        let settings = BehindSettings {
            write_behind: true,
            delegates: true,
            commit_nanos,
            patience_nanos,
            bytes_max,
        };
        let mount = FileClient::new(settings);
        let mut holder = Self { service, tree, mount, time: 1, top: ROOT, file: ROOT };
        let name = Bytes::from_static(b"name");
        let mkdir = call(Operation::Mkdir { parent: ROOT, name: name.clone(), mode: 0o755 });
        holder.mount.submit(NOW, 1, (mkdir, How::Ordered), &Holds(ROOT));
        holder.settle();
        let (_, held) = holder.mount.behind.held.first_key_value().expect("it is delegated");
        let (parent, mode, mask) = (held.top(), 0o644, 0);
        let create =
            Operation::Create { parent, name, mode, exclusive: true, mask, truncate: false };
        let made = holder.mount.submit(NOW, 2, (call(create), How::Ordered), &Holds(parent));
        let Some(Ok(Response::Attributes(file))) = made else {
            panic!("it makes the file itself");
        };
        Self { top: parent, file: file.ino, ..holder }
    }

    /// The replicas execute all that the mount asks.
    fn settle(&mut self) {
        while let Some(output) = self.mount.poll_output() {
            let FileOutput::Send { request, operation, .. } = output else { continue };
            self.time += 1000;
            let (client, session) = (ClientId(1), SessionId(1));
            let context = Context { client, session, time: Wall(self.time), seq: Seq(0) };
            let result = self.service.execute(&mut self.tree, &context, &operation, &mut vec![]);
            self.mount.answered(Mono(0), request, Ok(result.to_bytes()), &Holds(self.top));
        }
    }
}

#[test]
fn a_holder_executes_only_what_the_replicas_are_known_to_accept() {
    for mut operation in every_operation() {
        for on_file in [false, true] {
            let mut holder = Holder::new();
            let named = if on_file { holder.file } else { holder.top };
            operation.inos().for_each(|ino| *ino = named);
            if let Operation::Release { inos } | Operation::Hold { inos } = &mut operation {
                *inos = vec![named];
            }
            if operation.files().is_none_or(|files| files.iter().any(|ino| *ino != named)) {
                continue;
            }
            let (before, asked) = (holder.mount.status().unsent, call(operation.clone()));
            // Past the routing, which keeps most of today's operations from the check.
            let behind = &mut holder.mount.behind;
            let submission = behind.begin(Mono(0), 3, asked, How::Ordered);
            let outcome = behind.execute(behind.home_of(named).unwrap(), submission);
            let is_logged = holder.mount.status().unsent > before;
            assert!(outcome.is_none() || operation.level() <= super::HOLDER_LEVEL, "{operation:?}");
            assert!(!is_logged || operation.may_be_logged(), "{operation:?}");
            holder.mount.leave(Mono(0));
            holder.settle();
            let status = holder.mount.status();
            assert_eq!((status.unsent, status.lost), (0, 0), "{operation:?}");
        }
    }
}

#[test]
fn what_may_be_logged_up_to_level_2_is_as_it_was_released() {
    for operation in every_operation().into_iter().filter(|operation| operation.level() <= 2) {
        let is_added = matches!(operation, Operation::Accessed { .. } | Operation::Tmpfile { .. });
        assert_eq!(operation.may_be_logged(), operation.level() == 1 || is_added, "{operation:?}");
    }
}
