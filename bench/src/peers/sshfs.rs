//! sshfs: OpenSSH's server over ext4.

use std::fs;
use std::path::Path;

use anyhow::Result;
use bftfs_dev::testbed::HostReport;

use super::daemon::{Daemon, on, run, subdirectory, words};
use super::mount::{How, PeerMount};
use super::sandbox::address_of;
use crate::local_disk::spread_subdirectories;

const PORT: u16 = 22;

/// Mounts `data` below `parent` through its own server. `hosts` are those of the server and of the
/// client, if they run on a testbed.
pub(super) fn mount(
    parent: &Path,
    data: &Path,
    hosts: Option<[&HostReport; 2]>,
) -> Result<PeerMount> {
    let (far, near) = hosts.map(<(_, _)>::from).unzip();
    let address = address_of(far);
    let point = subdirectory(parent, "mnt")?;
    spread_subdirectories(data);
    let (host, user) = (parent.join("host"), parent.join("user"));
    for key in [&host, &user] {
        run("ssh-keygen", &words([&"-q", &"-t", &"ed25519", &"-N", &"", &"-f", key]))?;
    }
    let config = parent.join("sshd.conf");
    fs::write(&config, configuration(&address, &host, &user.with_extension("pub")))?;
    let command = words([&"/usr/sbin/sshd", &"-D", &"-e", &"-f", &config]);
    let log = parent.join("sshd.log");
    let mut server = Daemon::server(log.clone(), &on(far, command))?;
    // This process cannot connect to a host of the testbed.
    server.wait("sshd", || fs::read_to_string(&log).is_ok_and(|it| it.contains("listening on")))?;
    let options = format!(
        "IdentityFile={},StrictHostKeyChecking=no,UserKnownHostsFile=/dev/null,BatchMode=yes",
        user.display()
    );
    let source = format!("root@{address}:{}", data.display());
    let command = words([&"sshfs", &"-f", &"-o", &options, &source, &point]);
    PeerMount::new(point, How::Process(on(near, command)), vec![server])
}

fn configuration(address: &str, host: &Path, user: &Path) -> String {
    format!(
        "ListenAddress {address}:{PORT}\nHostKey {}\nAuthorizedKeysFile {}\nStrictModes no\n\
         UsePAM no\nPermitRootLogin prohibit-password\nPasswordAuthentication no\nPidFile none\n\
         Subsystem sftp internal-sftp\n",
        host.display(),
        user.display()
    )
}
