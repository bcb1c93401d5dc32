//! Disks with little room.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use anyhow::{Result, ensure};

use crate::lab::Lab;

/// A small disk under the data of one replica, until this is dropped.
pub(crate) struct SmallDisk {
    data: PathBuf,
}

impl SmallDisk {
    /// Moves the data of a replica to a disk of its own.
    pub(crate) fn under(lab: &Lab, id: u32, bytes: u64) -> Result<Self> {
        lab.cluster.kill(id)?;
        let directory = lab.cluster.replica_dir(id);
        let (data, aside) = (directory.join("data"), directory.join("aside"));
        fs::rename(&data, &aside)?;
        fs::create_dir(&data)?;
        let (size, at) = (format!("size={bytes}"), data.display().to_string());
        run("mount", &["-t", "tmpfs", "-o", &size, "bftfs-e2e", &at])?;
        let disk = Self { data };
        run("cp", &["-a", &format!("{}/.", aside.display()), &at])?;
        fs::remove_dir_all(aside)?;
        lab.cluster.restart(id)?;
        Ok(disk)
    }

    /// Changes its size so that this many bytes are free.
    pub(crate) fn leave_free(&self, bytes: u64) -> Result<()> {
        let disk = rustix::fs::statvfs(&self.data)?;
        let size = (disk.f_blocks - disk.f_bfree) * disk.f_frsize + bytes;
        run("mount", &["-o", &format!("remount,size={size}"), &self.data.display().to_string()])
    }

    pub(crate) fn path(&self) -> &Path {
        &self.data
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = run("umount", &["--lazy", &self.data.display().to_string()]);
    }
}

pub(crate) fn run(program: &str, arguments: &[&str]) -> Result<()> {
    let output = Command::new(program).args(arguments).output()?;
    ensure!(output.status.success(), "{program} {arguments:?}: {}", said(&output));
    Ok(())
}

pub(crate) fn said(output: &Output) -> String {
    let both = [&output.stdout[..], &output.stderr[..]].concat();
    String::from_utf8_lossy(&both).into_owned()
}
