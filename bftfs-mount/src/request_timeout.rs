//! Since Linux 6.14, an administrator can have the kernel abort a FUSE mount when one request waits
//! too long (`admin-guide/sysctl/fs.rst`). A wait for a lock or for a quorum is such a request.

use std::fs;

/// Says what the machine's setting does to a mount, if it has one.
pub(crate) fn warning() -> Option<String> {
    let setting = |name| {
        let text = fs::read_to_string(format!("/proc/sys/fs/fuse/{name}")).ok()?;
        Some((text.trim().parse::<u32>().ok().filter(|seconds| *seconds > 0)?, name))
    };
    let names = ["default_request_timeout", "max_request_timeout"];
    let (seconds, name) = names.into_iter().filter_map(setting).min()?;
    Some(format!(
        "the kernel aborts a mount when a call waits {seconds} s, as for a lock or a quorum: set \
         the sysctl fs.fuse.{name} to 0, and mount again"
    ))
}
