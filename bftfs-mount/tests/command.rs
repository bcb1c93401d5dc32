//! The command line of the real program: errors, their messages and exit status.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Output};

fn mount(arguments: &[&str], directory: &Path) -> Output {
    let fixed = ["--cluster", "cluster.toml", "--cert", "a.crt", "--key", "a.key"];
    Command::new(env!("CARGO_BIN_EXE_bftfs-mount"))
        .args(fixed)
        .args(arguments)
        .current_dir(directory)
        .output()
        .expect("the program runs")
}

#[track_caller]
fn refused(arguments: &[&str], directory: &Path, status: i32, words: &str) {
    for daemon in [None, Some("--daemon")] {
        let all: Vec<&str> = arguments.iter().copied().chain(daemon).collect();
        let output = mount(&all, directory);
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(status), "{all:?}: {said}");
        assert!(said.contains(words), "{all:?}: {said}");
    }
}

#[test]
fn wrong_usage_is_status_1() {
    let directory = tempfile::tempdir().expect("temporary directory");
    let here = directory.path();
    refused(&["--mode", "strict"], here, 1, "MOUNTPOINT");
    refused(&["--mode", "fast", "."], here, 1, "strict, relatime, ro-lookup");
    refused(&["--mode", "strict", "-o", "ro,direct_io", "."], here, 1, "-o direct_io: unknown");
    refused(&["--mode", "strict", "-o", "noatime", "."], here, 1, "contradict");
    refused(&["--mode", "strict", "--timeout", "0s", "."], here, 1, "between");
    refused(&["--rescue-dir", "saved", "."], here, 1, "saved: it is inside a bftfs mount");
}

#[test]
fn actimeo_needs_a_time_and_a_mount_of_one_user() {
    let directory = tempfile::tempdir().expect("temporary directory");
    let with =
        |options, status, words| refused(&["-o", options, "."], directory.path(), status, words);
    with("actimeo=3,allow_other", 1, "directories that they may not search");
    with("allow_other,actimeo=0,actimeo=1ms", 1, "cannot be used with allow_other");
    with("actimeo=3,allow_root", 1, "-o allow_root: unknown");
    for wrong in ["actimeo", "actimeo=", "actimeo=-1", "actimeo=soon"] {
        with(wrong, 1, "it needs a number of seconds");
    }
    with("actimeo=3,allow_other,actimeo=0", 2, "cluster.toml");
}

#[test]
fn write_behind_is_refused_where_nothing_is_delegated() {
    let directory = tempfile::tempdir().expect("temporary directory");
    let with =
        |options, status, words| refused(&["-o", options, "."], directory.path(), status, words);
    with("write_behind,sync", 1, "needs delegations, which -o sync or -o dirsync rules out");
    with("cache=read,write_behind", 1, "which -o cache=read rules out");
    with("cache=none,write_behind", 1, "which -o cache=none rules out");
    with("strictatime,write_behind", 1, "which the mode strict rules out");
    for accepted in ["write_behind", "sync,async,cache=all,write_behind", "write_behind,ro"] {
        with(accepted, 2, "cluster.toml");
    }
}

#[test]
fn an_unusable_mount_point_is_status_32() {
    let directory = tempfile::tempdir().expect("temporary directory");
    let here = directory.path();
    std::fs::write(here.join("file"), b"x").expect("write");
    refused(&["--mode", "strict", "none"], here, 32, "does not exist");
    refused(&["--mode", "strict", "file"], here, 32, "is not a directory");
    refused(&["--mode", "strict", "."], here, 32, "is not empty");
    refused(&["--mode", "strict", "/proc"], here, 32, "mounted on /proc already");
}

#[test]
fn a_missing_cluster_file_is_status_2_and_named() {
    let directory = tempfile::tempdir().expect("temporary directory");
    std::fs::create_dir(directory.path().join("mnt")).expect("mkdir");
    refused(&["--mode", "strict", "mnt"], directory.path(), 2, "cluster.toml");
}

#[test]
fn a_new_log_is_private() {
    let directory = tempfile::tempdir().expect("temporary directory");
    let script = r#"umask 0; "$0" --log log none; stat -c %a log"#;
    let mut shell = Command::new("sh");
    shell.args(["-c", script, env!("CARGO_BIN_EXE_bftfs-mount")]).current_dir(&directory);
    assert_eq!(shell.output().expect("sh runs").stdout, b"600\n");
}

#[test]
fn a_pasted_fingerprint_and_labels_are_no_wrong_usage() {
    let directory = tempfile::tempdir().expect("temporary directory");
    for options in ["restored=new,fingerprint=12345\r", r#"context="u:r:t:s0:c1,c2",fscontext=a"#] {
        refused(&["-o", options, "."], directory.path(), 2, "cluster.toml");
    }
}

#[test]
fn files_come_from_their_option_the_directory_or_the_variable() {
    let directory = tempfile::tempdir().expect("temporary directory");
    for (program, line, file) in [
        ("bftfs-mount", ". --daemon", "variable/cluster.toml"),
        ("bftfs-mount", ". --check", "variable/cluster.toml"),
        ("bftfs-mount", ". --dir option", "option/cluster.toml"),
        ("bftfs-mount", "--cluster own.toml . --dir option", "own.toml"),
        ("mount.bftfs", "source .", "source/cluster.toml"),
        ("mount.bftfs", "source . -o dir=option", "option/cluster.toml"),
        ("mount.bftfs", "source . -o cluster=own.toml,dir=option", "own.toml"),
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_bftfs-mount"));
        command.arg0(program).args(line.split(' ')).env("BFTFS_DIR", "variable");
        let output = command.current_dir(&directory).output().expect("the program runs");
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(said.contains(&format!("{file}: there is no such file")), "{line}: {said}");
    }
}

#[test]
fn released_times_and_sizes_keep_their_meaning() {
    for (text, secs, bytes) in [("90", 90, 90), ("2m", 120, 2 << 20)] {
        let line = "m . --timeout X --connect-timeout X -o commit=X --own-bytes X --cache-bytes X";
        let words: Vec<_> = line.replace('X', text).split(' ').map(Into::into).collect();
        let cli = bftfs_mount::cli::parse_arguments(&words).expect("usage");
        let commit = cli.settle().expect("options").1.commit;
        let times = [cli.timeout.expect("it is given"), cli.connect_timeout, commit];
        assert_eq!(times.map(|time| time.as_secs()), [secs; 3]);
        assert_eq!((cli.own_bytes, cli.cache_bytes as u64), (Some(bytes), bytes));
    }
}
