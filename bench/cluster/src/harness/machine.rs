//! The machine and the settings of a measurement, which every report contains.

use std::collections::BTreeMap;
use std::env;
use std::ffi::OsString;
use std::fs;
use std::process::Command;

use rustix::thread::sched_getaffinity;
use serde_json::{Value, json};

/// Says for the report which CPUs the processes may use.
pub fn pinning() -> String {
    match sched_getaffinity(None) {
        Ok(set) => format!("unpinned, {} CPUs", set.count()),
        Err(error) => format!("unknown: {error}"),
    }
}

/// Returns the number of CPUs that this process may use.
pub fn cpus() -> usize {
    std::thread::available_parallelism().map_or(0, std::num::NonZero::get)
}

/// Returns the machine and the versions of the software.
pub fn describe() -> BTreeMap<&'static str, Value> {
    BTreeMap::from([
        ("kernel", json!(read_line("/proc/sys/kernel/osrelease"))),
        ("cpu", json!(field("/proc/cpuinfo", "model name"))),
        ("cpus", json!(cpus())),
        ("pinning", json!(pinning())),
        ("memory", json!(field("/proc/meminfo", "MemTotal"))),
        ("compiler", json!(compiler_version())),
        ("bftfs", json!(env!("CARGO_PKG_VERSION"))),
        ("build", json!(build())),
    ])
}

fn read_line(path: &str) -> Option<String> {
    fs::read_to_string(path).ok().map(|text| text.trim().to_owned())
}

/// Returns the first value of `name` in a file of `name : value` lines.
fn field(path: &str, name: &str) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    let (_, value) = text.lines().find(|line| line.starts_with(name))?.split_once(':')?;
    Some(value.trim().to_owned())
}

/// Returns the C compiler: `$CC`, or else cc.
pub fn compiler() -> OsString {
    env::var_os("CC").filter(|cc| !cc.is_empty()).unwrap_or_else(|| "cc".into())
}

fn compiler_version() -> Option<String> {
    let output = Command::new(compiler()).arg("--version").output().ok()?;
    let text = String::from_utf8_lossy(&output.stdout);
    text.lines().next().map(str::to_owned)
}

/// The profile of this program. `scripts/lib.sh` names any but cargo's own two.
pub fn build() -> &'static str {
    option_env!("BFTFS_PROFILE").unwrap_or(if cfg!(debug_assertions) { "debug" } else { "release" })
}
