//! CPU time, memory and written bytes of processes and disks.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use procfs::process::Process;

/// Returns the CPU time that the processes `pids` have used since they started, over all threads.
///
/// # Errors
/// If one of them has ended, which invalidates the measurement.
pub(crate) fn cpu_time(pids: &[u32]) -> Result<Duration> {
    pids.iter().try_fold(Duration::ZERO, |sum, &pid| {
        let used = bftfs_dev::cpu_time(pid).with_context(|| {
            format!("process {pid} cannot be measured; a server or mount may have ended")
        })?;
        Ok(sum + used)
    })
}

/// Returns the resident memory of the process `pid` in bytes: now, and at its peak.
///
/// # Errors
/// If it has ended.
pub(crate) fn memory(pid: u32) -> Result<(u64, u64)> {
    let status = Process::new(pid.try_into()?)?.status()?;
    let (resident, peak) = status.vmrss.zip(status.vmhwm).context("the process has ended")?;
    Ok((resident << 10, peak << 10))
}

/// Lowers the peak of [`memory`] to what the process `pid` has now (`proc_pid_clear_refs(5)`).
///
/// # Errors
/// If it has ended or belongs to another user.
pub(crate) fn reset_peak(pid: u32) -> Result<()> {
    fs::write(format!("/proc/{pid}/clear_refs"), "5")
        .with_context(|| format!("cannot reset the peak memory of process {pid}"))
}

/// Returns the bytes that the process `pid` has written by system calls: `wchar` of `/proc/PID/io`.
/// This includes pipes and Unix sockets, but not the network.
///
/// `write_bytes` would count the pages that the process makes dirty, but as whole folios: since
/// ext4 has large folios, writing 4 KiB to a page of a file of zeros may count as 1 MiB.
///
/// # Errors
/// If the process has ended or belongs to another user.
pub(crate) fn written(pid: u32) -> Result<u64> {
    Ok(Process::new(pid.try_into()?)?.io()?.wchar)
}

/// Returns the bytes that the process `pid` has read by system calls, also from the page cache.
///
/// # Errors
/// If the process has ended or belongs to another user.
pub(crate) fn read(pid: u32) -> Result<u64> {
    Ok(Process::new(pid.try_into()?)?.io()?.rchar)
}

/// Returns a counter that grows whenever the process `pid` modifies pages of files, by system calls
/// or through a mapping.
///
/// # Errors
/// If the process has ended or belongs to another user.
pub(crate) fn dirtied(pid: u32) -> Result<u64> {
    Ok(Process::new(pid.try_into()?)?.io()?.write_bytes)
}

/// Returns the bytes that the disk of `dir` has written since the machine started, for all
/// processes; `None` if there is no single disk.
pub(crate) fn disk_written(dir: &Path) -> Option<u64> {
    // The unit is a sector of 512 bytes, regardless of the disk's own sector size.
    Some(disk_count(dir, 6)? * 512)
}

/// Returns the number of cache flushes of the disk of `dir` since the machine started, for all
/// processes. Concurrent requests count as one. `None` if the disk does not count them.
pub(crate) fn disk_flushes(dir: &Path) -> Option<u64> {
    disk_count(dir, 15)
}

/// Returns a field of `/sys/block/DISK/stat`, counted from 0.
fn disk_count(dir: &Path, field: usize) -> Option<u64> {
    let device = fs::metadata(dir).ok()?.dev();
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let stat = fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat")).ok()?;
    stat.split_whitespace().nth(field)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_grows_with_work_and_counts_each_process() {
        let own = std::process::id();
        let before = cpu_time(&[own]).expect("own process is alive");
        let mut sum = 0_u64;
        while cpu_time(&[own]).expect("own process is alive") < before + Duration::from_millis(5) {
            sum = std::hint::black_box(sum + 1);
        }
        let once = cpu_time(&[own]).expect("own process is alive");
        let twice = cpu_time(&[own, own]).expect("own process is alive");
        assert!(twice >= once * 2);
        assert_eq!(cpu_time(&[]).expect("nothing to measure"), Duration::ZERO);
    }

    #[test]
    fn memory_and_written_bytes_are_known_for_running_processes() {
        let own = std::process::id();
        let (resident, peak) = memory(own).expect("own process is alive");
        assert!(resident > 1 << 20 && resident <= peak);
        let before = written(own).expect("own process is alive");
        let mut file = tempfile::tempfile().expect("a file");
        std::io::Write::write_all(&mut file, &[7; 1 << 16]).expect("there is room");
        assert!(written(own).expect("own process is alive") >= before + (1 << 16));
        assert!(written(u32::MAX).is_err() && dirtied(u32::MAX).is_err());
    }

    #[test]
    fn a_process_that_has_ended_is_an_error() {
        let mut child = std::process::Command::new("true").spawn().expect("true(1) exists");
        child.wait().expect("it ends");
        assert!(cpu_time(&[child.id()]).is_err());
    }
}
