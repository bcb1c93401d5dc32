//! Tests of the library that outlast a session.

use bftfs_client::{Cause, Errno, Files};
use bftfs_dev::wait_until;

use super::{cause, connect, open};
use crate::admin::admin;
use crate::lab::with_cluster;
use crate::timing::HUNG;

#[test]
fn a_file_whose_lock_ended_with_the_session_says_so() {
    with_cluster(4, |lab| {
        let [cluster, certificate, key] = lab.cluster.client_files("dev");
        let files = Files::connect(cluster, certificate, key)?;
        let (file, other) = (open(&files)?, open(&connect(lab)?)?);
        let idle = open(&connect(lab)?)?;
        idle.lock_range(.., bftfs_client::LockMode::Shared)?;
        file.lock()?;
        // A revoked client cannot renew its session.
        admin(lab, &["revoke", "dev"])?;
        other.lock()?;
        let set = "set dev --read-write --subtree / --uids any --gids any --squash none";
        admin(lab, &set.split(' ').collect::<Vec<_>>())?;
        let is_stopped = || cause(files.write("g", "")) == Some(Errno::EIO.into());
        assert!(wait_until(HUNG, is_stopped), "the lock may have protected any file");
        for result in [file.append("x"), file.read_at(&mut [0], 0).map(drop), file.try_lock()] {
            let error = result.expect_err("its lock is lost");
            assert_eq!(error.cause, Cause::Refused(Errno::EIO));
            assert!(error.to_string().ends_with("open it again"), "{error}");
        }
        assert_eq!(other.metadata()?.size, 0);
        idle.append("an idle program keeps its session")?;
        other.close()?;
        file.close()?;
        files.write("g", "")?;
        Ok(open(&files)?.try_lock()?)
    });
}
