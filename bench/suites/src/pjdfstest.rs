//! pjdfstest, a suite for POSIX conformance, run on ext4 and on a mount.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::harness::deployment::{Deployment, Mount};
use bftfs_dev::harness::local_disk::file_system;
use bftfs_dev::harness::report::{Report, RunPaths};
use bftfs_dev::harness::table::Table;
use bftfs_dev::{MountMode, say};
use clap::Args;
use serde_json::json;

use crate::LIKE_A_DISK;
use crate::ext4::Ext4;
use crate::limited::run;
use crate::tool;

mod cases;

use cases::{Case, Cases, Status};

/// Version of the crate, which determines the cases and the format of the output.
const VERSION: &str = "0.2.2";
/// Optional features that the suite tests. Every file system on Linux has them, or libc emulates
/// them.
const FEATURES: [&str; 4] = ["posix_fallocate", "rename_ctime", "utime_now", "utimensat"];
/// Seconds that tests sleep to let time pass: longer than a tick of the kernel's clock.
const NAP_SECONDS: f64 = 0.011;
/// Another file system, as the target of renames that must fail.
const OTHER_FILE_SYSTEM: &str = "/dev/shm";

/// Cases that cannot be tested on any FUSE file system, with the reason.
const UNDECIDABLE: [(&str, &str); 1] =
    [("link::link_count_max", "pathconf(3) knows no LINK_MAX of FUSE file systems")];
/// The helper for remounts. mount(8) delegates the remount of a FUSE file system to the program
/// named by its type. This one calls mount(8) again without helpers, because tests of EROFS remount
/// file systems read-only and back.
const REMOUNTER: &str = "#!/bin/sh\nexec mount --internal-only \"$@\"\n";

/// Options of `bftfs-bench pjdfstest`.
#[derive(Debug, Args)]
pub struct PjdfstestOptions {
    /// Run only cases whose names contain this
    filter: Option<String>,
    /// How the mount executes reads
    #[arg(long, value_enum, default_value_t)]
    mode: MountMode,
    /// Time limit of the suite on each file system, in minutes
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=600))]
    minutes: u16,
    #[command(flatten)]
    paths: RunPaths,
}

/// Runs the suite on both file systems, prints the differences and writes the report.
///
/// # Errors
/// If it cannot run, or a case passes on ext4 and not on bftfs.
pub fn run_both(options: &PjdfstestOptions) -> Result<()> {
    let program = tool::installed("pjdfstest", VERSION)?;
    let mut report = Report::new(&options.paths)?;
    let mut deployment = Deployment::start(&options.paths.dir, |defaults| defaults)?;
    let suite = Suite { program, filter: options.filter.clone(), minutes: options.minutes };

    let local = deployment.cluster.directory("ext4")?;
    let own = Ext4::mount(&local);
    if let Err(error) = &own {
        eprintln!(
            "cannot mount a private ext4, using {} instead: {error:#}",
            options.paths.dir.display()
        );
    }
    // mount(8) finds the helper program by the subtype.
    let arguments = &[LIKE_A_DISK, &format!("-osubtype={}", remounter(&deployment)?)];
    let point = deployment.mount(Mount { mode: options.mode, arguments, ..Mount::on("mnt") })?;
    let ext4 = suite.run_on(&local, own.is_ok(), &deployment.cluster.directory("log-ext4")?)?;
    let bftfs = suite.run_on(&point, own.is_ok(), &deployment.cluster.directory("log-bftfs")?)?;
    deployment.unmount()?;

    report.set("pjdfstest", VERSION);
    report.set("mode", options.mode.name());
    report.set("compared_with", file_system(&local));
    report.set("remounts", own.is_ok());
    let mut worse = bftfs.worse_than(&ext4);
    let undecided: Vec<_> =
        UNDECIDABLE.into_iter().filter(|(name, _)| bftfs.is_skipped(name)).collect();
    worse.retain(|worse| undecided.iter().all(|(name, _)| name != worse));
    print_tables(&ext4, &bftfs, &worse);
    undecided.iter().for_each(|(name, why)| say(format_args!("{name} is skipped on bftfs: {why}")));
    report.add("ext4", ext4);
    report.add("bftfs", bftfs);
    report.add("worse", &worse);
    report.add("undecided", undecided);
    report.finish()?;
    ensure!(worse.is_empty(), "{} cases pass on ext4 and not on bftfs", worse.len());
    Ok(())
}

/// Writes the helper for remounts. Returns its path, which serves as the file system's type.
fn remounter(deployment: &Deployment) -> Result<String> {
    let path = deployment.cluster.beside("remounter");
    fs::write(&path, REMOUNTER)?;
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
    path.into_os_string().into_string().ok().context("--dir: the path is not UTF-8")
}

/// Prints the counts, and the cases that do not pass on bftfs. The `worse` ones pass on ext4.
fn print_tables(ext4: &Cases, bftfs: &Cases, worse: &BTreeSet<String>) {
    let mut counts = Table::new(&["pjdfstest"], ["passed", "failed", "skipped"]);
    for (name, cases) in [("ext4", ext4), ("bftfs", bftfs)] {
        let statuses = [Status::Passed, Status::Failed, Status::Skipped];
        counts.row(&[name], statuses.map(|status| cases.count(status).to_string()));
    }
    say(counts);
    let row = |(name, case): (&String, &Case)| [name.clone(), case.message.clone()];
    let only_here = bftfs.iter().filter(|(name, _)| worse.contains(*name));
    let on_both = bftfs.failed().filter(|(name, _)| !worse.contains(*name));
    let tables = [
        Table::of_text(["passes on ext4 and not on bftfs", "message"], only_here.map(row)),
        Table::of_text(["passes neither on bftfs nor on ext4", "message"], on_both.map(row)),
    ];
    tables.iter().filter(|table| !table.rows.is_empty()).for_each(say);
}

/// The program and its parameters.
struct Suite {
    program: PathBuf,
    filter: Option<String>,
    minutes: u16,
}

impl Suite {
    /// Runs the suite in a directory of `root`. Tests may remount the file system if `remount` is
    /// set.
    fn run_on(&self, root: &Path, remount: bool, logs: &Path) -> Result<Cases> {
        eprintln!("pjdfstest on {}", file_system(root));
        let dir = root.join("pjdfstest");
        fs::create_dir(&dir)?;
        fs::set_permissions(root, fs::Permissions::from_mode(0o755))?;
        fs::set_permissions(&dir, fs::Permissions::from_mode(0o755))?;
        let config = logs.join("pjdfstest.toml");
        fs::write(&config, configuration(remount)?)?;
        let mut cases = self.run_cases(self.filter.as_deref(), &dir, &config)?;
        if self.filter.is_none() {
            // Files that earlier cases keep open prevent a remount of ext4, so these cases run
            // alone.
            cases.replace(self.run_cases(Some("erofs"), &dir, &config)?);
        }
        Ok(cases)
    }

    fn run_cases(&self, filter: Option<&str>, dir: &Path, config: &Path) -> Result<Cases> {
        let mut command = Command::new(&self.program);
        command.arg("--configuration-file").arg(config).arg("--path").arg(dir);
        command.args(["--secondary-fs", OTHER_FILE_SYSTEM]).args(filter);
        command.env("NO_COLOR", "1").env_remove("RUST_BACKTRACE");
        let limit = Duration::from_secs(60 * u64::from(self.minutes));
        let finished = run(&mut command, &config.with_file_name("run"), limit)?;
        let cases = Cases::parse(&finished.out()?);
        // The exit status only tells whether a case failed. Whether all cases ran follows from the
        // summary.
        cases.with_context(|| format!("pjdfstest {}", finished.failure_message()))
    }
}

fn configuration(remount: bool) -> Result<String> {
    let passwd = fs::read_to_string("/etc/passwd").context("cannot read /etc/passwd")?;
    let group = fs::read_to_string("/etc/group").context("cannot read /etc/group")?;
    let users = two_users(&passwd, &group);
    ensure!(users.len() == 2, "the suite needs two users that are not root, with groups");
    let features: String = FEATURES.iter().map(|name| format!("{name} = {{}}\n")).collect();
    Ok(format!(
        "[features]\n{features}\n\
         [settings]\nnaptime = {NAP_SECONDS}\nallow_remount = {remount}\n\n\
         [dummy_auth]\nentries = {}\n",
        json!(users)
    ))
}

/// Returns two users other than root with different groups, and the names of these groups.
fn two_users(passwd: &str, group: &str) -> Vec<(String, String)> {
    let field = |line: &str, number| line.split(':').nth(number).unwrap_or_default().to_owned();
    let groups: BTreeMap<String, String> =
        group.lines().map(|line| (field(line, 2), field(line, 0))).collect();
    let mut taken = BTreeSet::new();
    let users = passwd.lines().filter(|line| field(line, 2) != "0" && field(line, 3) != "0");
    users
        .filter(|line| taken.insert(field(line, 3)))
        .filter_map(|line| Some((field(line, 0), groups.get(&field(line, 3))?.clone())))
        .take(2)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn test_users_are_not_root_and_their_groups_exist() {
        let passwd = "root:x:0:0::/:/sh\nsync:x:4:65534::/:/sync\nodd:x:7:99::/:/x\n\
                      a:x:8:65534::/:/x\nb:x:9:9::/:/x\nc:x:10:10::/:/x\n";
        let group = "root:x:0:\nnogroup:x:65534:\nnews:x:9:\nuucp:x:10:\n";
        let users = two_users(passwd, group);
        let wanted = [("sync", "nogroup"), ("b", "news")];
        assert_eq!(users, wanted.map(|(user, group)| (user.to_owned(), group.to_owned())));
        assert_eq!(two_users("root:x:0:0::/:/sh\n", group), []);
    }
}
