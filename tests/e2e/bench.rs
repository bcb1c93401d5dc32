//! The benchmarks that set up their own replicas, with numbers that mean nothing: to see that every
//! part works, and leaves nothing behind.

use std::fs;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::find;
use serde_json::{Value, json};

#[test]
fn the_default_report_of_andrew_compares_like_with_like() {
    let (report, text) = andrew(&["--runs=1"]).expect("it works");
    let [paper, mount, client] = [0, 1, 2].map(|at| &report["comparisons"][at]);
    let column = |table: &Value, at: usize| {
        &report["columns"][table["columns"][at].as_str().expect("three columns")]
    };
    let count = |table, at, what: &str| column(table, at)[what]["total"].as_f64().expect("counted");
    for (table, columns, setting) in [
        (paper, 3, ["none", "replicated"]),
        (mount, 2, ["all", "sync"]),
        (client, 3, ["none,actimeo", "replicated"]),
    ] {
        for column in (0..columns).map(|at| column(table, at)) {
            assert_eq!(json!([column["cache"], column["durability"]]), json!(setting));
            assert_eq!(column["baseline"], table["baseline"]);
        }
        for column in (0..3).map(|at| column(table, at)) {
            let durable = column["until_durable"]["median"].as_f64();
            assert!(durable > column["total"].as_f64(), "{column}");
        }
    }
    // Without caches, r/o lookup asks about as often as BFS-nr, but in a cheaper way than strict.
    assert!(count(paper, 1, "operations") > 0.8 * count(paper, 2, "operations"), "{text}");
    assert!(count(paper, 1, "messages") < count(paper, 0, "messages"), "{text}");
    for at in 0..3 {
        assert!(count(client, at, "operations") < 0.8 * count(paper, at, "operations"), "{text}");
    }
    for table in [paper, client] {
        assert!(count(table, 1, "ordered") < 0.8 * count(table, 0, "ordered"), "{text}");
    }
    // These caches save no change.
    let copied = column(client, 1)["ordered"]["copy"].as_f64();
    assert!(copied >= Some(2.0), "a create and a write: {text}");
    assert!(text.find("nr-actimeo-replicated") < text.find("nr-replicated"), "{text}");
    assert_eq!(text.matches("of them ordered").count(), 4, "{text}");
    assert_eq!(paper["paper_overhead_percent"]["strict-replicated"]["total"], 26.0);
    assert!(text.trim_start().starts_with("What does the read-only path save"), "{text}");
    assert!(text.contains("a machine for each process"), "{text}");

    // With --json, the columns of earlier releases follow, and their table says what they are.
    let (alike, text) = text.split_once("Against each column's baseline").expect("a fourth table");
    assert!(!alike.contains("Not like for like"), "{alike}");
    let order = report["order"].as_array().expect("names");
    assert_eq!(json!(order[6..9]), json!(["strict", "ro-lookup", "nr"]));
    assert_eq!(report["columns"]["ro-lookup"]["baseline"], "nr");
    assert!(text.contains("Not like for like"), "{text}");
    assert!(text.contains("ro-lookup: cache all, durability sync"), "{text}");
}

#[test]
fn beside_a_page_andrew_prints_a_screen_and_a_half_and_leads_with_the_count() {
    let page = tempfile::NamedTempFile::new().expect("a file");
    let html = format!("--html={}", page.path().display());
    let columns = "--columns=relatime,nr-relatime,ext4,strict-actimeo-replicated,\
                   ro-lookup-nocache-actimeo-replicated,nr-actimeo-replicated";
    let (report, text) = andrew(&["--runs=3", columns, &html]).expect("it works");
    let lines: Vec<_> = text.trim().lines().collect();
    assert!(lines.len() <= 36 && lines[1].starts_with("The read-only path kept"), "{text}");
    let page = fs::read_to_string(page).expect("a page");
    assert!(page.contains("of them ordered") && page.contains(lines[1]), "{page}");
    let (opening, _) = page.split_once("<h2>").expect("a section");
    assert!(opening.contains("64.5 s (+26 %)") && page.contains("Even in strict"), "{opening}");
    let in_blue = page.split("<svg").filter(|svg| svg.contains("fill=\"#0072B2\""));
    assert_eq!(in_blue.count(), 2 + 6, "only strict is blue: in the opening, and in six panels");
    let busy = report["contention"]["busy"].as_bool().expect("it was measured");
    for shown in [&text, &page] {
        assert_eq!(shown.matches("machine was busy").count(), if busy { 7 } else { 0 }, "{shown}");
        assert_eq!(shown.contains("confidence intervals"), !busy, "{shown}");
    }
}

#[test]
fn the_testbed_tells_other_users_that_it_needs_root() {
    let dir = tempfile::tempdir_in("/var/tmp").expect("a directory");
    let mut bench = Command::new("unshare");
    // Root is nobody in a new user namespace, but may still reach the program.
    bench.arg("--user").arg(find("bftfs-bench").expect("it was built"));
    let output = bench.args(["andrew", "--delay=1ms", "--dir"]).arg(dir.path()).output();
    let output = output.expect("unshare(1) exists");
    let told = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && told.contains("run this as root"), "{told}");
}

#[test]
fn a_wiped_replica_is_measured_until_it_votes_again() {
    let report = run(&["faults", "--only=wiped", "--state-bytes=4MiB"]).expect("it works");
    let wiped = &report["wiped"];
    assert!(wiped["state_bytes"].as_u64() >= Some(4 << 20), "{wiped}");
    assert!(wiped["state_bytes_received"]["median"].as_f64() >= Some(4e6), "{wiped}");
    assert!(wiped["state_seconds"]["median"].as_f64() > Some(0.0), "{wiped}");
    assert!(wiped["voting_seconds"]["median"].as_f64() > Some(0.0), "{wiped}");
}

mod long {
    use super::*;

    #[test]
    fn a_large_file_is_compared_between_two_releases() -> Result<()> {
        let old = format!("--old={}", find("bftfs-node")?.with_file_name("").display());
        let (report, text) = run_and_read(&["micro", "--quick", &old])?;
        assert_eq!(report["figures"].as_array().map(Vec::len), Some(12), "{text}");
        let written = &report["figures"][5];
        assert_eq!(written["quantity"], "replicas write per byte");
        assert!(written["value"].as_f64() > Some(3.0), "the journals of a quorum: {text}");
        Ok(())
    }

    #[test]
    fn a_retained_log_takes_fewer_operations_with_async_append() -> Result<()> {
        let report = run(&["far", "--only=retained", "--rounds=1", "--delay=2ms"])?;
        let line = &report["retained"][2];
        assert_eq!(line["quantity"], "ordered operations");
        assert!(line["base"].as_f64() >= Some(1.0) && line["value"].as_f64() < Some(0.5), "{line}");
        Ok(())
    }

    #[test]
    fn a_shared_build_takes_fewer_operations_by_default_than_with_cache_read() -> Result<()> {
        let report = run(&["far", "--only=shared", "--rounds=1", "--delay=1ms"])?;
        let line = &report["shared"][1];
        assert_eq!(line["quantity"], "ordered operations");
        assert!(line["ratio"]["median"].as_f64().is_some_and(|it| it < 0.5), "{line}");
        Ok(())
    }

    #[test]
    fn every_figure_of_snapshots_is_measured() -> Result<()> {
        let old = format!("--old={}", find("bftfs-node")?.with_file_name("").display());
        let sizes = "--runs=1 --snapshots=66 --files=20 --writes=1 --many-files=2000";
        let arguments: Vec<_> = sizes.split(' ').chain([&*old]).collect();
        let (report, text) = with_tiny_tree("snapshots", &arguments)?;
        let figures = report["figures"].as_array().context("figures")?;
        // Two cases beside the old one in three steps, then tar and the service: two times of each.
        assert_eq!(figures.len(), (2 * 3 + 2) * 2, "{text}");
        assert!(figures.iter().all(|it| it["ratio"]["median"].as_f64() > Some(0.0)), "{text}");
        Ok(())
    }

    #[test]
    fn andrew_on_the_testbed_waits_for_the_links() {
        let (report, text) = andrew(&["--delay=5ms", "--rate=100mbit"]).expect("it works");
        assert_eq!(report["comparisons"].as_array().map(Vec::len), Some(3), "{text}");
        assert_eq!(report["settings"]["delay_seconds"], 0.005);
        assert_eq!(report["settings"]["bits_per_second"], 100_000_000);
        for name in report["comparisons"][0]["columns"].as_array().expect("columns") {
            let column = &report["columns"][name.as_str().expect("a name")];
            // No machine is faster than the links. An operation takes two delays, 10 ms, and the
            // mount has hardly any beside those that the one process waits for.
            let least = column["operations"]["total"].as_f64().expect("counted") * 0.008;
            assert!(least > 0.1 && column["total"].as_f64() > Some(least), "{name}: {text}");
        }
    }

    #[test]
    fn nothing_that_was_acknowledged_is_lost_when_replicas_are_killed_at_random() {
        let report = run(&["faults", "--only=disk", "--crashes=10"]).expect("nothing is lost");
        let disk = &report["disk"];
        assert_eq!(
            (disk["kills"].as_u64(), disk["all_at_once"].as_u64() >= Some(2)),
            (Some(10), true)
        );
        assert!(disk["compared_bytes"].as_u64() >= disk["acknowledged_bytes"].as_u64(), "{disk}");
        assert!(disk["acknowledged_bytes"].as_u64() > Some(100_000), "{disk}");
        assert_eq!(disk["filled"], true, "{disk}");
    }

    #[test]
    fn every_figure_of_a_store_is_measured() {
        let report = run(&[
            "store",
            "--rounds=1",
            "--small-files=20",
            "--amplified-bytes=2MiB",
            "--overwrites=20",
            "--overwritten-bytes=1MiB",
        ]);
        let report = report.expect("it works");
        let cases = report["amplification"].as_array().expect("cases");
        assert_eq!(cases.len(), 4);
        for case in &cases[1..] {
            let user = case["user_bytes"].as_f64();
            assert!(case["written"]["replica"]["median"].as_f64() > user, "{case}");
        }
    }
}

/// Runs the Andrew benchmark over a tree of one file; its report and its tables.
fn andrew(arguments: &[&str]) -> Result<(Value, String)> {
    with_tiny_tree("andrew", arguments)
}

fn with_tiny_tree(command: &str, arguments: &[&str]) -> Result<(Value, String)> {
    let tree = tempfile::tempdir()?;
    fs::write(tree.path().join("main.c"), "int main(void) { return 0; }\n")?;
    let tree = format!("--tree={}", tree.path().display());
    run_and_read(&[&[command, &tree], arguments].concat())
}

/// Runs a benchmark; its report.
pub(crate) fn run(arguments: &[&str]) -> Result<Value> {
    Ok(run_and_read(arguments)?.0)
}

/// Runs a benchmark; its report and what it prints.
fn run_and_read(arguments: &[&str]) -> Result<(Value, String)> {
    let dir = tempfile::tempdir_in("/var/tmp")?;
    let json = dir.path().join("report.json");
    let mut bench = Command::new(find("bftfs-bench")?);
    bench.args(arguments).arg("--dir").arg(dir.path()).arg("--json").arg(&json);
    let output = bench.output()?;
    let told = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "the benchmark ends with {}:\n{told}", output.status);
    let report = fs::read(&json).context("there is no report")?;
    fs::remove_file(&json)?;
    let left: Vec<_> = fs::read_dir(dir.path())?.collect::<Result<_, _>>()?;
    ensure!(left.is_empty(), "something was left behind: {left:?}");
    Ok((serde_json::from_slice(&report)?, String::from_utf8(output.stdout)?))
}
