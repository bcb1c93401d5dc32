//! Executes calls with today's file service so that they have the effect that they had in release
//! 0905bbe. One file more or less would shift the inode numbers that all later calls name.

use anyhow::ensure;
use bftfs_fs::{
    Call, Errno, FileSystem, FileType, OPERATION_STEPS_MAX, Operation, Outcome, RenameMode,
    Response, SetAttributes, decode_outcome, registry,
};
use bftfs_proto::service::{Context, Service as _};
use bftfs_proto::types::{ClientId, SessionId, Wall};
use bftfs_proto::{Tree, codec};
use bytes::Bytes;

/// The tag of [`Operation::Hold`], the last operation of that release.
const LAST_TAG: u8 = 35;

const CAPABILITY: &str = "security.capability";

pub(super) const DAMAGED: &str = "a block is damaged: export from another replica";
const UNSURE: &str = "this program cannot tell how it ended. Start the cluster with the old \
                      programs, make 256 unimportant changes such as `mkdir`, and export again";

/// A file system on which calls of that release are executed.
pub(super) struct Files<'a> {
    service: &'a FileSystem,
    tree: Tree,
    /// An operation took so many steps that it may have freed less than it did then.
    has_deferred: bool,
}

impl<'a> Files<'a> {
    pub(super) fn new(service: &'a FileSystem, tree: Tree) -> Self {
        Self { service, tree, has_deferred: false }
    }

    pub(super) fn into_tree(self) -> Tree {
        self.tree
    }

    pub(super) fn close_session(&mut self, session: SessionId, time: Wall) {
        self.counted(|service, tree| service.session_closed(tree, session, time, &mut Vec::new()));
    }

    /// Executes an encoded call.
    pub(super) fn execute(&mut self, context: &Context, bytes: &Bytes) -> anyhow::Result<()> {
        let Some(mut call) = Call::decode(bytes).ok().filter(|call| was_known(&call.operation))
        else {
            return Ok(());
        };
        let rule = registry::client(&self.tree, context.client).and_then(|client| client.rule);
        let rule = rule.unwrap_or_default();
        let is_root = call.credentials.uid == 0 && rule.squash.is_none_or(|(uid, _)| uid == 0);
        if changed_nothing(&call.operation, is_root) {
            // It removed some garbage, like every ordered operation.
            call.operation = Operation::Null;
        }
        // Clients that may only read kept files alive, like all others.
        let keeps = matches!(call.operation, Operation::Subscribe { .. } | Operation::Hold { .. });
        let client = if keeps && rule.read_only { self.unrestricted() } else { context.client };
        let (context, bytes) = (Context { client, ..*context }, call.encode());

        let mut outcome = self.once(&context, &bytes)?;
        // One operation cut a file, however long it was.
        if let Operation::Setattr { set: SetAttributes { size: Some(size), .. }, .. } =
            call.operation
        {
            while matches!(&outcome, Ok(Response::Attributes(now)) if now.size != size) {
                outcome = self.once(&context, &bytes)?;
                ensure!(outcome.is_ok(), UNSURE);
            }
        }
        // Directories could be moved to greater depths.
        let is_deep =
            matches!(call.operation, Operation::Rename { .. }) && outcome == Err(Errno::ELOOP);
        ensure!(!(is_deep || self.has_deferred && outcome == Err(Errno::ENOSPC)), UNSURE);
        Ok(())
    }

    fn once(&mut self, context: &Context, bytes: &Bytes) -> anyhow::Result<Outcome> {
        let result =
            self.counted(|service, tree| service.execute(tree, context, bytes, &mut Vec::new()));
        ensure!(self.tree.missed().is_none(), DAMAGED);
        Ok(decode_outcome(&result.to_bytes())?)
    }

    fn counted<T>(&mut self, act: impl FnOnce(&FileSystem, &mut Tree) -> T) -> T {
        let before = self.tree.steps();
        let result = act(self.service, &mut self.tree);
        self.has_deferred |= self.tree.steps() - before > OPERATION_STEPS_MAX / 2;
        // No client caches anything.
        self.tree.objects();
        result
    }

    /// A client without a record, which may do everything but administer.
    fn unrestricted(&self) -> ClientId {
        let is_free = |id: &ClientId| registry::client(&self.tree, *id).is_none();
        (0..).map(ClientId).find(is_free).expect("the registry is bounded")
    }
}

/// Whether that release could decode the operation.
fn was_known(operation: &Operation) -> bool {
    codec::encode(operation)[0] <= LAST_TAG
        && !matches!(operation, Operation::Rename { mode: RenameMode::Whiteout, .. })
}

/// Whether that release ignored or refused what is executed today.
fn changed_nothing(operation: &Operation, is_root: bool) -> bool {
    let is_empty =
        matches!(operation, Operation::Setattr { set, .. } if *set == SetAttributes::default());
    let was_for_root = matches!(operation, Operation::Mknod { kind: FileType::CharDevice, .. })
        || matches!(operation, Operation::Removexattr { name, .. } if name == CAPABILITY);
    is_empty || was_for_root && !is_root
}

#[cfg(test)]
mod tests {
    use bftfs_fs::{Credentials, Ino, ROOT, RegisteredClient, Rule, XattrMode};
    use bftfs_proto::types::Seq;

    use super::*;

    const FILE: Ino = Ino(2);
    const ADMIN: u32 = 1;

    fn service() -> FileSystem {
        FileSystem { administrators: vec![ClientId(ADMIN)], ..FileSystem::new(1 << 20, 100) }
    }

    /// A client has the session with its number.
    fn encode(client: u32, uid: u32, operation: Operation) -> (Context, Bytes) {
        let (session, time, seq) = (SessionId(client.into()), Wall(1), Seq(1));
        let credentials = Credentials { uid, ..Credentials::default() };
        let context = Context { client: ClientId(client), session, time, seq };
        (context, Call { credentials, operation }.encode())
    }

    /// Executes calls after that which creates [`FILE`], and then asks today's service.
    fn answer_after(calls: Vec<(u32, u32, Operation)>, question: Operation) -> Outcome {
        let (service, mut tree) = (service(), Tree::new());
        service.genesis(&mut tree);
        let mut files = Files::new(&service, tree);
        let (name, kind) = ("file".into(), FileType::Regular);
        let create = Operation::Mknod { parent: ROOT, name, kind, mode: 0o666, rdev: 0 };
        for (client, uid, operation) in [(ADMIN, 0, create)].into_iter().chain(calls) {
            let (context, bytes) = encode(client, uid, operation);
            files.execute(&context, &bytes).unwrap();
        }
        let (context, bytes) = encode(ADMIN, 0, question);
        files.once(&context, &bytes).unwrap()
    }

    #[test]
    fn later_operations_are_not_executed() {
        assert_eq!(codec::encode(&Operation::Hold { inos: Vec::new() })[0], LAST_TAG);
        let name = Bytes::from("new");
        let later = Operation::MkdirDelegated { parent: ROOT, name: name.clone(), mode: 0o755 };
        let lookup = Operation::Lookup { parent: ROOT, name };
        assert_eq!(answer_after(vec![(ADMIN, 0, later)], lookup), Err(Errno::ENOENT));
    }

    #[test]
    fn only_root_removes_a_capability() {
        let name = || Bytes::from("security.capability");
        for (uid, stays) in [(1000, true), (0, false)] {
            let (value, mode) = (Bytes::from("x"), XattrMode::Set);
            let calls = vec![
                (ADMIN, 0, Operation::Setxattr { ino: FILE, name: name(), value, mode }),
                (ADMIN, uid, Operation::Removexattr { ino: FILE, name: name() }),
            ];
            let found = answer_after(calls, Operation::Getxattr { ino: FILE, name: name() });
            assert_eq!(found.is_ok(), stays, "{found:?}");
        }
    }

    #[test]
    fn a_client_that_may_only_read_keeps_a_file_alive() {
        let rule = Some(Rule { read_only: true, ..Rule::default() });
        let record = RegisteredClient { rule, ..RegisteredClient::default() };
        let calls = vec![
            (ADMIN, 0, Operation::SetClient { client: ClientId(2), record }),
            (2, 0, Operation::Subscribe { seen: 0 }),
            (ADMIN, 0, Operation::Unlink { parent: ROOT, name: "file".into(), keep: false }),
            (2, 0, Operation::Hold { inos: vec![FILE] }),
            (2, 0, Operation::Subscribe { seen: 1 }),
        ];
        assert!(answer_after(calls, Operation::Getattr { ino: FILE }).is_ok());
    }
}
