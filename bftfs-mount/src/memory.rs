//! How much memory this process may use, and the parts of it that files take by default.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use crate::mount_table::{self, Entry};

/// The part that files may take which only this mount uses.
const OWN_PART: u64 = 8;
/// The largest part that cached answers take.
const CACHE_PART: u64 = 4;
/// What they take if there is enough.
const CACHE_BYTES: usize = 256 << 20;

/// The default of `--own-bytes`.
pub(crate) fn own_bytes() -> u64 {
    usable_bytes() / OWN_PART
}

/// The default of `--cache-bytes`.
pub(crate) fn cache_bytes() -> usize {
    cache_part(usable_bytes())
}

fn cache_part(usable: u64) -> usize {
    usize::try_from(usable / CACHE_PART).map_or(CACHE_BYTES, |part| part.min(CACHE_BYTES))
}

/// The machine's memory, or the limit of a container or service if that is lower.
fn usable_bytes() -> u64 {
    let machine = rustix::system::sysinfo();
    let machine = machine.totalram.saturating_mul(machine.mem_unit.into());
    let groups = fs::read("/proc/self/cgroup").unwrap_or_default();
    let mounts = mount_table::entries().unwrap_or_default();
    limit(&groups, &mounts).map_or(machine, |limit| limit.min(machine))
}

/// The lowest limit of these groups and of those above them, in both versions of cgroups(7).
fn limit(groups: &[u8], mounts: &[Entry]) -> Option<u64> {
    let has_memory = |list: &[u8]| list.split(|byte| *byte == b',').any(|it| it == b"memory");
    let mut limits = Vec::new();
    for line in groups.split(|byte| *byte == b'\n') {
        let mut fields = line.splitn(3, |byte| *byte == b':').skip(1);
        let (Some(controllers), Some(group)) = (fields.next(), fields.next()) else { continue };
        let shows_it = |mount: &&Entry| match &mount.kind[..] {
            b"cgroup2" => controllers.is_empty(),
            b"cgroup" => has_memory(controllers) && has_memory(&mount.options),
            _ => false,
        };
        for mount in mounts.iter().filter(shows_it) {
            // A container may see only its own part of the hierarchy.
            let inside = Path::new(OsStr::from_bytes(group)).strip_prefix(&mount.root);
            let above = inside.into_iter().flat_map(Path::ancestors);
            limits.extend(above.filter_map(|group| limit_of(&mount.point.join(group))));
        }
    }
    limits.into_iter().min()
}

fn limit_of(group: &Path) -> Option<u64> {
    // Version 1 has the lowest limit above in its statistics, also that of a group out of sight.
    let places = [
        ("memory.max", ""),
        ("memory.high", ""),
        ("memory.limit_in_bytes", ""),
        ("memory.stat", "hierarchical_memory_limit "),
    ];
    let number = |(file, key): (&str, &str)| {
        let text = fs::read_to_string(group.join(file)).ok()?;
        text.lines().find_map(|line| line.strip_prefix(key)?.parse().ok())
    };
    places.into_iter().filter_map(number).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(groups: &str, (root, kind): (&str, &str), files: &[(&str, &str)]) -> Option<u64> {
        let top = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = top.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{text}\n")).unwrap();
        }
        let table = format!("9 1 0:9 {root} {} rw - {kind}\n", top.path().display());
        limit(groups.as_bytes(), &mount_table::parse(table.as_bytes()))
    }

    #[test]
    fn the_cache_takes_256_mib_or_a_quarter() {
        assert_eq!(
            [64 << 30, 1 << 30, 400 << 20].map(cache_part),
            [256 << 20, 256 << 20, 100 << 20]
        );
    }

    #[test]
    fn the_lowest_limit_above_the_process_counts() {
        let unified = ("/", "cgroup2 cgroup2 rw");
        let files = [
            ("a/memory.max", "500"),
            ("a/b:c/memory.max", "max"),
            ("d/memory.max", "90"),
            ("d/memory.high", "70"),
        ];
        assert_eq!(found("0::/a/b:c\n", unified, &files), Some(500));
        assert_eq!(found("0::/d\n", unified, &files), Some(70));
        assert_eq!(found("0::/\n", unified, &files), None);
        assert_eq!(found("0::/\n", unified, &[("memory.max", "300")]), Some(300));
    }

    #[test]
    fn version_1_counts_also_where_a_container_sees_only_its_group() {
        let groups = "5:cpu:/other\n4:blkio,memory:/pod/box\n0::/\n";
        let mount = |root| (root, "cgroup cgroup rw,blkio,memory");
        let files = [("pod/memory.limit_in_bytes", "400"), ("other/memory.limit_in_bytes", "1")];
        assert_eq!(found(groups, mount("/"), &files), Some(400));
        let stat = ("memory.stat", "cache 5\nhierarchical_memory_limit 200");
        let files = [("memory.limit_in_bytes", "9223372036854771712"), stat];
        assert_eq!(found(groups, mount("/pod/box"), &files), Some(200));
        assert_eq!(found(groups, mount("/elsewhere"), &files), None);
    }
}
