//! Clusters that begin closed, from level 6.

use bftfs_fs::Errno::{ENOENT, EOPNOTSUPP};
use bftfs_fs::history::{HistoryChange, HistoryQuestion};
use bftfs_fs::succession::archive_origin;
use bftfs_fs::{Operation, ROOT, Response};
use bftfs_proto::Digest;
use bftfs_proto::config::PIPELINE_BATCHES;
use bftfs_proto::types::Wall;

use super::administration::{revoke, set_client};
use super::script::{SECOND, Script, mkdir};

pub(super) fn readmissions(s: &mut Script) {
    let readmit = || [Operation::ChangeHistory(HistoryChange::Readmit { clients: Vec::new() })];
    let ask = || Operation::AskHistory(HistoryQuestion::Succession { after: None });
    let admin = s.open(1);
    s.succeed(admin, [set_client(20, Some(120), |_| ()), set_client(2, Some(102), |_| ())]);
    s.refuse(admin, EOPNOTSUPP, [ask()]);
    s.refuse(admin, EOPNOTSUPP, readmit());

    s.inherit(Digest::of(b"backup"));
    for replica in s.open_replicas() {
        s.succeed(replica, [Operation::ReportLevel { level: 6 }]);
    }
    let admin = s.open(1);
    s.succeed(admin, [ask(), revoke(20), Operation::AdminLog { after: 0 }]);
    s.succeed(admin, readmit());
    s.refuse(admin, ENOENT, readmit());
    s.idle(PIPELINE_BATCHES, SECOND);
    let user = s.open(2);
    s.succeed(user, [mkdir(ROOT, "back")]);

    s.inherit(archive_origin(Wall(1), Digest::ZERO));
    let admin = s.open(1);
    s.refuse(admin, ENOENT, readmit());
    let found = s.call(admin, ask());
    s.expect(
        matches!(&found, Ok(Response::Succession { closed, .. }) if closed.len() == 2),
        &found,
    );
}
