//! Times and sizes, as people write them.

use std::fs;

use bftfs_config::ClusterFile;
use bftfs_config::input::{TimeKind, parse_bytes, parse_days};
use bftfs_node_server::bucket::ColdSettings;

use super::commands::{node, said};
use super::*;

const DAY: u64 = 86_400;

/// All units of 0.3.0 outside of periods.
const RELEASED_UNITS: [(&str, Duration); 10] = [
    ("nanos nsec ns", Duration::from_nanos(1)),
    ("usec us \u{b5}s", Duration::from_micros(1)),
    ("millis msec ms", Duration::from_millis(1)),
    ("seconds second secs sec s", Duration::from_secs(1)),
    ("minutes minute mins min m", Duration::from_mins(1)),
    ("hours hour hrs hr h", Duration::from_hours(1)),
    ("days day d", Duration::from_secs(DAY)),
    ("weeks week wks wk w", Duration::from_secs(7 * DAY)),
    ("months month M", Duration::from_secs(2_630_016)),
    ("years year yrs yr y", Duration::from_secs(31_557_600)),
];
const RELEASED_SIZES: [(&str, u64); 8] = [
    ("2097152B", 2 << 20),
    ("2048k", 2 << 20),
    ("2m", 2 << 20),
    ("2M", 2 << 20),
    ("2Mi", 2 << 20),
    ("2MB", 2_000_000),
    ("1.5 MiB", 3 << 19),
    ("0.25G", 1 << 28),
];

/// What the last option of `line` makes of `text`.
fn value<T: Clone + Send + Sync + 'static>(line: &str, text: &str) -> Option<T> {
    let words = ["bftfs-node"].into_iter().chain(line.split(' ')).chain([text]);
    let mut matches = bftfs_node::cli::command().try_get_matches_from(words).ok()?;
    while let Some((_, inner)) = matches.remove_subcommand() {
        matches = inner;
    }
    matches.remove_one(&line.rsplit("--").next()?.replace('-', "_"))
}

#[test]
fn released_times_keep_their_meaning() {
    for (names, unit) in RELEASED_UNITS {
        for (name, kind) in
            names.split(' ').flat_map(|it| [(it, TimeKind::Wait), (it, TimeKind::WithUnit)])
        {
            assert_eq!(kind.parse(&format!("3{name} 1 000 {name}")), Ok(unit * 1003), "{name}");
        }
    }
    for line in
        ["admin list --timeout", "backup --to a --patience", "refresh --dir a --run b --patience"]
    {
        for (text, secs) in
            [("30", 30), ("2.0", 2), ("1.5m", 90), ("1M", 2_630_016), ("1y", 31_557_600)]
        {
            assert_eq!(value(line, text), Some(Duration::from_secs(secs)), "{line} {text}");
        }
    }
}

#[test]
fn an_age_beyond_which_something_is_destroyed_is_never_taken_for_less_than_was_meant() {
    for line in ["backup prune a --keep-within", "refresh --dir a --run b --older-than"] {
        let seconds = |text| value(line, text).map(|age: Duration| age.as_secs());
        assert_eq!(["1m", "1M", "1h30m", "30"].map(seconds), [None; 4], "{line}");
        assert_eq!(["0", "1min", "1month"].map(seconds), [0, 60, 31 * DAY].map(Some), "{line}");
    }
}

#[test]
fn released_sizes_keep_their_meaning() {
    for (line, unit) in [
        ("run --cache", 1 << 20),
        ("run --pack-size", 1 << 20),
        ("run --scrub-rate", 1 << 20),
        ("run --reserve", 1),
        ("admin capacity --bytes", 1),
        ("admin capacity --inodes", 1),
        ("admin capacity --memory", 1),
    ] {
        let bare = if unit == 1 { ("2000000", 2_000_000) } else { ("200", 200 * unit) };
        for (text, bytes) in RELEASED_SIZES.into_iter().chain([bare]) {
            assert_eq!(value(line, text), Some(bytes), "{line} {text}");
        }
    }
    assert_eq!(value("run --cache", "2048"), Some(2_u64 << 30));
    assert_eq!(value("run --cache", "4294967296"), Some(4_u64 << 30));
}

#[test]
fn a_period_never_ends_before_the_date_that_was_meant() {
    let cluster = Cluster::start(1);
    let retain = |text| said(node(&cluster, "admin retain a --dir . --for").arg(text));
    let released = [("0", "0s"), ("2w1d1h90min5s", "15d2h30min5s"), ("366d", "1y"), ("7y", "7y")];
    let spelled = [("7days", "7d"), ("7 Years", "7y"), ("6months", "186d"), ("1.5y", "1y183d")];
    for (text, shown) in released.into_iter().chain(spelled).chain([("forever", "forever")]) {
        assert_eq!(retain(text).0, 0, "{text}");
        cluster.wait_until(0, |status| status["history"]["retained"][0]["period"] == shown);
    }
    for (text, why) in [
        ("30", "with units"),
        ("1h30", "with units"),
        ("7 1y", "with units"),
        ("1h30 5s", "with units"),
        ("6m", "minutes or months"),
        ("6 M", "minutes or months"),
        ("5ms", "whole seconds"),
        ("583344214029y", "longest period"),
    ] {
        let (status, error) = retain(text);
        assert!(status == 2 && error.contains(why), "{text}: {error}");
    }
}

#[test]
fn words_and_capitals_are_understood() {
    assert_eq!(TimeKind::Wait.parse("1 Day 2H"), Ok(Duration::from_hours(26)));
    assert!(TimeKind::Wait.parse("18446744073709551615s 1000ms").is_err());
    for (text, bytes) in [("1 byte", 1), ("2 Megabytes", 2_000_000), ("1.5 gibibytes", 3 << 29)] {
        assert_eq!(parse_bytes(text), Ok(bytes), "{text}");
    }
    let days = ["90", "2 years", "36h"].map(|text| parse_days(text).ok());
    assert_eq!(days, [Some(90), Some(732), None]);
}

#[test]
fn files_of_settings_take_the_same_spellings() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("cold.toml");
    for (settle, secs) in [("0", 0), ("'10m'", 600), ("'0.125M'", 328_752), ("'2 Days'", 2 * DAY)] {
        for (rate, bytes) in RELEASED_SIZES {
            let text = format!("directory = 'a'\nsettle = {settle}\nscrub_rate = '{rate}/s'");
            fs::write(&path, text).unwrap();
            let cold = ColdSettings::load(&path).unwrap();
            assert_eq!((cold.settle.as_secs(), cold.scrub_bytes_per_second), (secs, bytes));
        }
    }
    let file = init_at_level(&ClusterPlan::development(&dir.path().join("ca")), LEVEL).unwrap();
    let text = fs::read_to_string(&file.path).unwrap();
    let capacity = |value| {
        let text = text.replace("capacity_bytes = ", &format!("capacity_bytes = {value} # "));
        ClusterFile::parse(&text, &file.path).ok().map(|file| file.capacity_bytes)
    };
    let read = ["2048", "'1.5 GiB'", "'much'", "-1"].map(capacity);
    assert_eq!(read, [Some(2048), Some(3 << 29), None, None]);
}
