//! The available workloads. Their scripts are in `bench/suites/workloads`.

use std::collections::BTreeSet;

use super::shell::Shell;
use crate::features::Feature;

/// A program and the Debian package that contains it, or `pypi`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Need {
    package: &'static str,
    program: &'static str,
}

/// A workload.
#[derive(Debug)]
pub(super) struct Workload {
    pub(super) name: &'static str,
    pub(super) about: &'static str,
    /// Bash functions: `work`, and optionally `prepare`.
    pub(super) script: &'static str,
    needs: &'static [Need],
    /// Features that the mount must support.
    pub(super) wants: &'static [Feature],
    /// Time limits in seconds, for a short and for a full run.
    pub(super) seconds: [u64; 2],
}

const fn need(package: &'static str, program: &'static str) -> Need {
    Need { package, program }
}

const SQLITE: &[Need] = &[need("sqlite3", "sqlite3")];
/// Python with `h5py`, `numpy` and `pyarrow`. `scripts/workloads` makes it: Debian lacks the last.
const RESEARCH: &[Need] = &[need("pypi", "python3-research")];

macro_rules! script {
    ($($name:literal),+) => {
        concat!($(include_str!(concat!("../../workloads/", $name, ".sh"))),+)
    };
}

/// All of them.
pub(super) const ALL: &[Workload] = &[
    Workload {
        name: "cargo",
        about: "a small crate is built and tested offline, and built again after a change",
        script: script!("cargo"),
        needs: &[need("cargo", "cargo"), need("gcc", "cc")],
        wants: &[],
        seconds: [300, 1800],
    },
    Workload {
        name: "cpio",
        about: "files with hard links are packed on one mount and unpacked on another",
        script: script!("evidence", "cpio"),
        needs: &[need("cpio", "cpio")],
        wants: &[],
        seconds: [300, 1800],
    },
    Workload {
        name: "dbench",
        about: "the calls of a file server's clients, for a given time",
        script: script!("dbench"),
        needs: &[need("dbench", "dbench")],
        wants: &[],
        seconds: [300, 1800],
    },
    Workload {
        name: "editor",
        about: "files are saved as editors save them: aside, synced, renamed, with a backup",
        script: script!("editor"),
        needs: &[],
        wants: &[],
        seconds: [300, 1800],
    },
    Workload {
        name: "fio",
        about: "random reads and writes of several processes, each block verified, mapped too",
        script: script!("fio"),
        needs: &[need("fio", "fio")],
        wants: &[],
        seconds: [300, 1800],
    },
    Workload {
        name: "git",
        about: "clone, commit, merge, rebase, gc, fsck and worktree",
        script: script!("git"),
        needs: &[need("git", "git")],
        wants: &[],
        seconds: [300, 1800],
    },
    Workload {
        name: "git-annex",
        about: "add, get, copy, drop and fsck, with clones on two mounts",
        script: script!("git-annex"),
        needs: &[need("git", "git"), need("git-annex", "git-annex")],
        wants: &[Feature::Locks],
        seconds: [600, 3600],
    },
    Workload {
        name: "hashdeep",
        about: "a tree is hashed on one mount, and audited on another before and after changes",
        script: script!("evidence", "hashdeep"),
        needs: &[need("hashdeep", "hashdeep")],
        wants: &[],
        seconds: [300, 1800],
    },
    Workload {
        name: "hdf5",
        about: "two mounts take turns to append to an HDF5 file and to read it",
        script: script!("hdf5-append", "hdf5"),
        needs: RESEARCH,
        wants: &[Feature::Locks],
        seconds: [300, 1800],
    },
    Workload {
        name: "hdf5-chunks",
        about: "as hdf5, with a chunk for each row that is appended",
        script: script!("hdf5-append", "hdf5-chunks"),
        needs: RESEARCH,
        wants: &[Feature::Locks],
        seconds: [300, 1800],
    },
    Workload {
        name: "make",
        about: "Lua is compiled by make -j2, and again after a change",
        script: script!("make"),
        needs: &[need("make", "make"), need("gcc", "cc")],
        wants: &[],
        seconds: [300, 1800],
    },
    Workload {
        name: "many-files",
        about: "many files are made, found, counted by du and removed: 100,000 in full",
        script: script!("many-files"),
        needs: &[need("findutils", "find")],
        wants: &[],
        seconds: [300, 7200],
    },
    Workload {
        name: "memmap",
        about: "two mounts map a growing array with numpy, and change alternate rows",
        script: script!("memmap"),
        needs: RESEARCH,
        wants: &[],
        seconds: [300, 1800],
    },
    Workload {
        name: "parquet",
        about: "two mounts take turns to add to a Parquet data set and to read it",
        script: script!("parquet"),
        needs: RESEARCH,
        wants: &[],
        seconds: [300, 1800],
    },
    Workload {
        name: "pip",
        about: "a wheel is installed and imported",
        script: script!("pip"),
        needs: &[need("python3-pip", "pip3")],
        wants: &[],
        seconds: [300, 1800],
    },
    Workload {
        name: "postgres",
        about: "initdb, pgbench, and a server that stops at once and recovers",
        script: script!("postgres"),
        needs: &[need("postgresql", "initdb"), need("postgresql", "pgbench")],
        wants: &[],
        seconds: [300, 1800],
    },
    Workload {
        name: "rsync",
        about: "a tree is copied in and back, changed, and copied again; checksums compared",
        script: script!("rsync"),
        needs: &[need("rsync", "rsync")],
        wants: &[],
        seconds: [300, 1800],
    },
    Workload {
        name: "rsyslog",
        about: "a log is written and rotated on one mount, and followed by tail -F on another",
        script: script!("rsyslog"),
        needs: &[
            need("rsyslog", "rsyslogd"),
            need("logrotate", "logrotate"),
            need("bsdutils", "logger"),
        ],
        wants: &[],
        seconds: [300, 1800],
    },
    Workload {
        name: "sqlite-exclusive",
        about: "transactions with a write-ahead log, by one process that keeps its lock",
        script: script!("sqlite-exclusive"),
        needs: SQLITE,
        wants: &[Feature::Locks],
        seconds: [300, 1800],
    },
    Workload {
        name: "sqlite-journal",
        about: "transactions with a rollback journal, by two processes",
        script: script!("sqlite-journal"),
        needs: SQLITE,
        wants: &[],
        seconds: [300, 1800],
    },
    // The write-ahead log needs memory shared between processes. SQLite does not support that on
    // network file systems, so both processes use the same mount.
    Workload {
        name: "sqlite-wal",
        about: "transactions with a write-ahead log, by two processes on one mount",
        script: script!("sqlite-counter", "sqlite-wal"),
        needs: SQLITE,
        wants: &[],
        seconds: [300, 1800],
    },
    Workload {
        name: "sqlite-two-mounts",
        about: "transactions with a rollback journal, by two processes on two mounts",
        script: script!("sqlite-counter", "sqlite-two-mounts"),
        needs: SQLITE,
        wants: &[Feature::Locks],
        seconds: [300, 1800],
    },
    Workload {
        name: "tar",
        about: "links, odd names and a sparse file are archived; most time goes to reading holes",
        script: script!("tar"),
        needs: &[need("tar", "tar")],
        wants: &[],
        seconds: [300, 1800],
    },
    Workload {
        name: "tar-extract",
        about: "a real tree is extracted: the headers of Linux, or all of /usr/include in full",
        script: script!("tar-extract"),
        needs: &[need("tar", "tar"), need("g++", "g++")],
        wants: &[],
        seconds: [300, 1800],
    },
    Workload {
        name: "tar-incremental",
        about: "incremental archives are made on two mounts in turn, and restored",
        script: script!("evidence", "tar-incremental"),
        needs: &[need("tar", "tar")],
        wants: &[],
        seconds: [300, 1800],
    },
    Workload {
        name: "tar-xattrs",
        about: "extended attributes and ACLs go into an archive and back",
        script: script!("tar-xattrs"),
        needs: &[need("tar", "tar"), need("attr", "getfattr"), need("acl", "setfacl")],
        wants: &[Feature::Xattrs, Feature::Acls],
        seconds: [300, 1800],
    },
];

impl Workload {
    /// Returns the required programs that are missing on this machine, with their packages.
    pub(super) fn missing(&self, shell: &Shell) -> Vec<String> {
        let missing = self.needs.iter().filter(|need| !shell.has(need.program));
        missing.map(|need| format!("{} (package {})", need.program, need.package)).collect()
    }
}

/// Returns the workload with this name.
pub(super) fn find(name: &str) -> Result<&'static Workload, String> {
    ALL.iter().find(|workload| workload.name == name).ok_or_else(|| {
        let names: Vec<&str> = ALL.iter().map(|workload| workload.name).collect();
        format!("there is no workload {name:?}; expected one of {}", names.join(", "))
    })
}

/// Returns the packages of these workloads in the format of scripts/install.
pub(super) fn packages(workloads: &[&Workload]) -> BTreeSet<String> {
    let needs = workloads.iter().flat_map(|workload| workload.needs);
    needs.map(|need| format!("{}:{}", need.package, need.program)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_workload_is_found_by_its_name_and_has_work() {
        for workload in ALL {
            assert_eq!(find(workload.name).expect("it is there").name, workload.name);
            assert!(workload.script.contains("\nwork() {"), "{}", workload.name);
            assert!(workload.seconds[0] <= workload.seconds[1], "{}", workload.name);
        }
        assert!(find("nothing").expect_err("it is not there").contains("many-files"));
    }

    #[test]
    fn each_package_is_listed_once() {
        let names = packages(&[&ALL[0], &ALL[0]]);
        assert_eq!(names.into_iter().collect::<Vec<_>>(), ["cargo:cargo", "gcc:cc"]);
    }
}
