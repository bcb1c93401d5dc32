//! The commands for snapshots and retention, and what the status says of them.

use std::fs;
use std::io::{self, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::MetadataExt as _;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::{MountMode, find, wait_until};
use rustix::fs::statvfs;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::lab::{Lab, with_cluster, with_more_options};
use crate::receipts::on_a_mount;
use crate::small_disk::said;
use crate::timing::bound;

const PATIENCE: Duration = Duration::from_secs(60);

/// Exit statuses: the replicas refuse, the command line is wrong, others have to approve.
const REFUSED: i32 = 1;
const USAGE: i32 = 2;
const REQUESTED: i32 = 3;

/// Runs the words of `line` as a client, and returns all that is printed.
fn run_as(lab: &Lab, client: &str, line: &str, status: i32) -> Result<String> {
    let output = lab.cluster.admin_as(client)?.args(line.split(' ')).output()?;
    ensure!(output.status.code() == Some(status), "{line}: {}: {}", output.status, said(&output));
    Ok(said(&output))
}

fn run(lab: &Lab, line: &str) -> Result<String> {
    run_as(lab, "admin", line, 0)
}

fn json_of(lab: &Lab, line: &str) -> Result<Value> {
    let output = lab.cluster.admin_as("admin")?.arg("--json").args(line.split(' ')).output()?;
    serde_json::from_slice(&output.stdout).with_context(|| said(&output))
}

fn lists(lab: &Lab) -> Result<[Value; 2]> {
    Ok([json_of(lab, "snapshot list")?, json_of(lab, "retained")?])
}

#[track_caller]
fn has(text: &str, parts: &[&str]) {
    parts.iter().for_each(|part| assert!(text.contains(part), "no {part:?} in: {text}"));
}

/// The HTTP port of replica 0.
pub(crate) struct Http {
    address: SocketAddr,
    _programs: TempDir,
}

impl Http {
    /// Restarts the replica with `--http`.
    pub(crate) fn serve(lab: &Lab) -> Result<Self> {
        let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
        let programs = with_more_options("bftfs-node", &format!("--http {}", address.port()))?;
        lab.cluster.install(0, Some(programs.path()))?;
        lab.cluster.restart(0)?;
        Ok(Self { address, _programs: programs })
    }

    pub(crate) fn metrics(&self) -> Result<String> {
        let mut http = TcpStream::connect(self.address)?;
        write!(http, "GET /metrics HTTP/1.0\r\nHost: {}\r\n\r\n", self.address)?;
        Ok(io::read_to_string(http)?)
    }
}

pub(crate) fn status(lab: &Lab) -> Result<String> {
    let mut command = Command::new(find("bftfs-node")?);
    Ok(said(&command.args(["status", "--socket"]).arg(lab.cluster.socket(0)).output()?))
}

/// Waits until the status has this value for snapshots and retention.
fn await_status(lab: &Lab, name: &str, value: u64) -> Result<()> {
    let is_so = || lab.cluster.counters(0).is_ok_and(|it| it.other["history"][name] == value);
    ensure!(wait_until(bound(PATIENCE), is_so), "{name} is not {value}: {}", status(lab)?);
    Ok(())
}

#[test]
fn the_list_and_df_show_what_a_snapshot_keeps_until_it_is_removed() {
    with_cluster(4, |lab| {
        let mount = lab.mount("mnt", MountMode::Strict)?;
        let used = || statvfs(mount.point()).map(|df| (df.f_blocks - df.f_bfree) * df.f_frsize);
        let (file, empty) = (mount.point().join("file"), used()?);
        fs::write(&file, vec![1; 1 << 20])?;
        has(&run(lab, "snapshot take first")?, &["for 30d", "warning: one administrator alone"]);
        fs::write(&file, "")?;
        run(lab, "snapshot take second --keep forever")?;

        let list = json_of(lab, "snapshot list")?;
        let (first, bytes) = (&list["snapshots"][0], list["bytes"].as_u64().context("a sum")?);
        ensure!(bytes >> 20 == 1 && first["name"] == "first" && first["bytes"] == bytes, "{list}");
        let date = |name| humantime::parse_rfc3339(first[name].as_str().unwrap_or_default());
        let stays = date("expires")?.duration_since(date("time")?)?;
        assert_eq!(stays.as_secs(), 30 * 86_400 + 31 * 60);
        has(
            &run(lab, "snapshot list")?,
            &[&bytes.to_string(), "never", "Only removing the oldest"],
        );
        assert_eq!((used()? - empty) >> 20, 1);

        run(lab, "snapshot remove second first second")?;
        await_status(lab, "bytes", 0)?;
        assert_eq!((used()? - empty) >> 20, 0);
        assert_eq!(run(lab, "snapshot list")?, "there are no snapshots\n");
        Ok(())
    });
}

#[test]
fn the_status_and_the_metrics_show_a_schedule_its_first_snapshot_and_retention() {
    with_cluster(1, |lab| {
        let http = Http::serve(lab)?;
        run(lab, "retain /audit/ --for 7y --owner 104:root")?;
        let audit = fs::metadata(lab.mount("mnt", MountMode::Strict)?.point().join("audit"))?;
        assert_eq!((audit.uid(), audit.gid()), (104, 0));
        let mut retained = json!({ "name": "audit", "period": "7y", "append_only": true });
        retained["period_secs"] = json!(7 * 366 * 86_400);
        assert_eq!(json_of(lab, "retained")?, json!({ "retained": [retained] }));
        run(lab, "hold audit")?;
        run(lab, "snapshot schedule yearly --every 1y --keep 2y")?;
        await_status(lab, "snapshots", 1)?;

        let shown = ["newest is yearly-2", "yearly: every 1y, kept for 2y", "\"/audit\" for 7y"];
        has(&status(lab)?, &shown);
        let metrics = [
            "\nbftfs_snapshots 1",
            "\nbftfs_retained_directories 1",
            "\nbftfs_holds 1",
            "\nbftfs_snapshot_schedule_late{schedule=\"yearly\"} 0",
        ];
        has(&http.metrics()?, &metrics);

        run(lab, "snapshot unschedule yearly")?;
        let list = json_of(lab, "snapshot list")?;
        ensure!(list["schedules"] == json!([]) && list["snapshots"][0].is_object(), "{list}");
        Ok(())
    });
}

#[test]
fn the_default_reservation_fits_a_log_unless_there_is_a_grace() {
    with_cluster(1, |lab| {
        run(lab, "capacity --bytes 1T --inodes 16M --memory 12G")?;
        run(lab, "retain audit --for 7y")?;
        let gets = |bytes: &str, shown: &str| {
            run(lab, &format!("reserve audit --bytes {bytes}"))?;
            has(&run(lab, "reservations")?, &[shown]);
            anyhow::Ok(())
        };
        gets("1G", "inodes, 420.00 MiB of")?;
        gets("100M", "6400 inodes, 200.00 MiB of")?;
        gets("1M", "1024 inodes, 2.00 MiB of")?;
        gets("0", "0 inodes, 0 B of")?;
        run(lab, "capacity --memory 1G")?;
        gets("1G", "inodes, 64.00 MiB of")?;
        run(lab, "retain audit --for 7y --grace 1h")?;
        gets("1G", "inodes, 1.00 MiB of")
    });
}

#[test]
fn a_log_spends_its_reservation_and_names_its_author() {
    with_cluster(1, |lab| {
        let http = Http::serve(lab)?;
        run(lab, "retain a\"b --for 7y")?;
        run(lab, "reserve a\"b --client dev --bytes 1000B")?;
        let mount = lab.mount("mnt", MountMode::Strict)?;
        let mut log = fs::File::create(mount.point().join("a\"b/x y\n"))?;
        run(lab, "snapshot take empty")?;
        log.write_all(&[1; 480])?;
        assert_eq!(log.write(&[1; 600]).map_err(|it| it.kind()), Err(io::ErrorKind::StorageFull));

        has(&run(lab, "authors a\"b")?, &["\n/a\"b/x\\x20y\\x0a 0 480 wrote ", "Z dev\n"]);
        let made = json_of(lab, "authors a\"b --snapshot empty")?;
        ensure!(made["action"] == "made" && made["client"]["name"] == "dev", "{made}");
        for (line, status, why) in [
            ("authors a\"b/z", REFUSED, "there is no \"/a"),
            ("authors a\"b --snapshot z", REFUSED, "no snapshot \"z\""),
            ("authors z", REFUSED, "in no retained directory"),
            ("reserve z --bytes 1M", REFUSED, "is no retained directory"),
            ("reserve a\"b --client z --bytes 1M", REFUSED, "no client \"z\""),
            ("reserve a\"b --remove", REFUSED, "no reservation of all other"),
            ("reserve a\"b --bytes 1P", REFUSED, "free and unreserved"),
            ("reserve a\"b --bytes 5P", USAGE, "can be reserved"),
        ] {
            has(&run_as(lab, "admin", line, status)?, &[why]);
        }
        let all = &json_of(lab, "reservations")?["reservations"];
        ensure!(
            all[0]["set"]["bytes"] == 1000 && all[0]["low"] == true && all[1].is_null(),
            "{all}"
        );
        has(&status(lab)?, &["of 1000 B left, 63 of 64 inodes", "is low: renew it"]);
        has(&http.metrics()?, &[r#"bftfs_reservation_left{directory="/a\\\"b",client="#]);
        run(lab, "reserve a\"b --client dev --remove")?;
        Ok(log.write_all(&[1; 600])?)
    });
}

#[test]
fn an_approver_sees_what_is_asked_and_nothing_changes_before() {
    with_cluster(1, |lab| {
        for line in
            ["set dev --admin", "guard", "snapshot schedule s --every 1y --keep 2y", "approvals 2"]
        {
            run(lab, line)?;
        }
        await_status(lab, "snapshots", 1)?;
        ensure!(!run(lab, "snapshot take alone")?.contains("one administrator"));
        for (line, shown) in [
            ("snapshot take long --keep 30d1s", "\"long\", and keep it for 30d1s"),
            ("snapshot remove long alone", "remove 2 snapshots: \"alone\" of 2"),
            ("retain a --for 7y", "directory \"/a\" with the owner 0:0, and retain it for 7y"),
            ("retain a --for 1d", "SHORTEN the retention of \"/a\" from 7y to 1d"),
            ("retain \"\n\x1b --for forever", r#""/\"\n\u{1b}" with"#),
        ] {
            let before = lists(lab)?;
            let approve = ask(lab, line, shown)?;
            assert_eq!(lists(lab)?, before);
            has(&run_as(lab, "dev", &approve, 0)?, &[shown]);
            assert_ne!(lists(lab)?, before);
        }
        let old = "(until now every 1y, kept for 2y)";
        ask(lab, "snapshot schedule s --every 1h --keep 1w", &format!("1h, kept for 7d {old}"))?;
        ask(lab, "snapshot unschedule s", &format!("end the schedule \"s\" {old}"))?;
        let logged = "retain \"/a\" for 7y; append-only\n    asked for by admin, approved by dev";
        has(&run(lab, "log")?, &[logged, "remove 2 snapshots: \"alone\" of 2"]);
        Ok(())
    });
}

/// Asks for a change that others are `shown`. Returns the command that approves it.
fn ask(lab: &Lab, line: &str, shown: &str) -> Result<String> {
    run_as(lab, "admin", line, REQUESTED)?;
    let waiting = run_as(lab, "dev", "approvals", 0)?;
    has(&waiting, &[shown]);
    let (_, approve) = waiting.split_once("to agree: bftfs-node admin ").context("a request")?;
    Ok(approve.trim().to_owned())
}

#[test]
fn a_mistake_is_named_and_changes_nothing() {
    with_cluster(1, |lab| {
        fs::write(lab.mount("mnt", MountMode::Strict)?.point().join("plain"), "")?;
        run(lab, "retain audit --for 1d")?;
        run(lab, "snapshot take one")?;
        let (before, long) = (lists(lab)?, "x".repeat(256));
        for (line, status, words) in [
            ("snapshot take a/b", USAGE, "ASCII letter or digit"),
            (&format!("snapshot take {long:.65}"), USAGE, "at most 64"),
            ("snapshot take a-2027-01-31T1200Z", USAGE, "only schedules"),
            ("snapshot take a --keep 0", USAGE, "must stay"),
            ("snapshot take a --keep 30", USAGE, "numbers with units"),
            ("snapshot take one", REFUSED, "a snapshot \"one\" already"),
            ("snapshot remove one two", REFUSED, "no snapshot \"two\""),
            (&format!("snapshot schedule {long:.48} --every 1h --keep 1d"), USAGE, "at most 47"),
            ("snapshot schedule s --every 59s --keep 1h", USAGE, "from 1min to 10y"),
            ("snapshot schedule s --every 1h --keep 30d", REFUSED, "up to 722 snapshots"),
            ("snapshot schedule s --every 1h --keep forever", REFUSED, "must expire"),
            ("snapshot unschedule s", REFUSED, "no schedule \"s\""),
            ("retain audit --for 6m", USAGE, "minutes or months"),
            ("retain audit --for 583344214029y", USAGE, "longest period"),
            ("retain a/b --for 1d", USAGE, "directly in the root"),
            ("retain / --for 1d", USAGE, "below the root"),
            ("retain .. --for 1d", USAGE, "below the root"),
            (&format!("retain {long} --for 1d"), REFUSED, "too long"),
            ("retain plain --for 1d", REFUSED, "\"/plain\" exists"),
            ("retain audit --for 2d --owner 1:1", REFUSED, "another owner"),
            ("retain a --for 1d --owner root", USAGE, "a user and a group"),
            ("retain a --for 1d --owner 4294967296:0", USAGE, "from 0 to"),
            ("retain a --for 1d --owner root:no-such", USAGE, "no group \"no-such\""),
        ] {
            has(&run_as(lab, "admin", line, status)?, &[words]);
        }
        has(&run_as(lab, "dev", "snapshot take a", REFUSED)?, &["not an administrator's"]);
        assert_eq!(lists(lab)?, before);
        Ok(())
    });
}

#[test]
fn a_symbolic_link_is_not_taken_for_its_target() {
    on_a_mount(
        r#"
        admin retain cases --for 7y; mkdir m/cases/17; ln -s 17 m/cases/now
        admin snapshot take s
        for command in hold 'snapshot diff s s'; do
            fails '/cases/now is a symbolic link' admin $command cases/now/
        done
        said=$(admin authors cases/now 2>&1); [[ $said == *'symbolic link'*'/cases/now 0 0 made'* ]]
        [[ $(admin retained) != *hold* ]]
        fails 'no hold of its own' admin release cases/now
        [[ $(admin erase cases/now 2>&1) == *'its target is not erased'* ]]
        [[ $(admin authors cases) != *now* ]]
        "#,
    );
}

#[test]
fn asking_for_the_present_state_ends_an_own_request_about_the_same_thing() {
    with_cluster(1, |lab| {
        let (retain, daily) = ("retain a --for 7y", "snapshot schedule s --every 1d --keep 9d");
        for line in [retain, daily, "hold a", "capacity --inodes 9999", "set dev --admin", "guard"]
        {
            run(lab, line)?;
        }
        run(lab, "approvals 2")?;
        run_as(lab, "admin", "retain other --for 1d", REQUESTED)?;
        run_as(lab, "dev", "retain a --for 1d", REQUESTED)?;
        let waiting = || json_of(lab, "approvals").map(|it| it["changes"].clone());
        let before = waiting()?;
        for (slip, correction) in [
            ("retain a --for 7d", retain),
            ("release a", "hold a"),
            ("snapshot unschedule s", daily),
            ("capacity --inodes 99", "capacity --inodes 9999"),
            ("approvals 1", "approvals 2"),
            ("set dev --read-only", "set dev --read-write"),
        ] {
            run_as(lab, "admin", slip, REQUESTED)?;
            has(&run(lab, correction)?, &["your earlier request, which is withdrawn"]);
            assert_eq!(waiting()?, before, "{slip}");
        }
        run_as(lab, "admin", "snapshot schedule t --every 1d --keep 9d", REQUESTED)?;
        has(&run_as(lab, "admin", "snapshot unschedule t", REFUSED)?, &["request still waits"]);
        Ok(())
    });
}

#[test]
fn asking_for_the_present_address_of_a_replica_ends_an_own_request() {
    with_cluster(4, |lab| {
        run(lab, "set dev --admin")?;
        run(lab, "approvals 2")?;
        let all = json_of(lab, "replica list")?;
        let set = format!("replica set 0 --address {}", all[0]["address"].as_str().context("it")?);
        run_as(lab, "admin", "replica set 0 --address 127.0.0.1:4999 --unchecked", REQUESTED)?;
        has(&run(lab, &set)?, &["your earlier request, which is withdrawn"]);
        assert_eq!(json_of(lab, "approvals")?["changes"], json!([]));
        has(&run_as(lab, "admin", &set, REFUSED)?, &["this key and address already"]);
        Ok(())
    });
}

#[test]
fn json_has_ordinary_names_as_they_are() {
    on_a_mount(
        r#"
        name=$'a\xe3\x80\x80b\xe2\x80\x8cc\xe2\x80\xafd'
        admin retain "$name" --for 1d; admin hold "$name"; admin set dev --subtree "$name"
        [[ $(admin retained --json) == *"\"path\":\"/$name\""*"\"name\":\"$name\""* ]]
        [[ $(admin list --json) == *"\"subtree_path\":\"/$name\""* ]]
        admin snapshot take s
        [[ $(admin receipt s / --out "$name" --json) == *"\"out\":\"$name\""* ]]
        "#,
    );
}

#[test]
fn a_set_without_a_change_withdraws_nothing() {
    on_a_mount(
        r#"
        admin set dev --admin; admin guard; admin approvals 2
        fails recorded admin set dev --read-only
        admin set dev; admin set dev --out dev.toml; [[ -s dev.toml ]]
        [[ $(admin approvals) == *read-only* ]]
        "#,
    );
}

#[test]
fn closings_wait_beside_a_hold_and_are_approved_together() {
    on_a_mount(
        r#"
        admin retain cases --for 7y --grace 1h; mkdir m/cases/17; touch m/cases/{17/f,g}
        ln -s 17 m/cases/link; fails 'symbolic link' admin close cases/link
        fails 'there is no' admin close cases/none
        admin set dev --admin; admin approvals 2
        fails recorded admin hold cases/17
        for name in 17 g; do fails recorded admin close cases/$name; done
        says() { getfattr -n system.bftfs.retention m/cases/{17/f,g}; }
        [[ $(says) == *grace=*grace=* ]]
        who=dev; said=$(admin approvals); [[ $said == *'close "/cases/17"'*'all 3 requests'* ]]
        admin approve "${said##* }" | grep '3 of 3 changes are made'
        [[ $(says) != *grace=* && $(admin log) != *close* ]]
        "#,
    );
}

#[test]
fn a_hold_corrects_the_release_of_another_name_of_the_file() {
    on_a_mount(
        r#"
        admin retain cases --for 7y; touch m/cases/{f,g}; ln m/cases/{f,twin}; sync m/cases
        admin hold cases/f; admin hold cases/g
        admin set dev --admin; admin guard; admin approvals 2
        for name in twin g; do fails recorded admin release cases/$name; done
        admin hold cases/f
        said=$(admin approvals); [[ $said == */cases/g* && $said != *twin* ]]
        "#,
    );
}

#[test]
fn a_diff_shows_that_a_path_became_a_link() {
    on_a_mount(
        r#"
        echo text >m/conf; sync m; admin snapshot take file
        ln -sf other m/conf; ln -s other m/new; sync m; admin snapshot take link
        [[ $(admin snapshot diff file link conf) == 'M ./conf' ]]
        [[ $(admin snapshot diff link file new) == '- ./new' ]]
        "#,
    );
}

#[test]
fn names_stay_text_and_distinct() {
    on_a_mount(
        r#"
        for name in $'\xe9' $'\xe8' '\xe8' $'\xc2\x9b\xe2\x80\xae'; do
            admin retain "é$name" --for 1d; admin hold "é$name"
        done
        for shown in 'é\xe9' 'é\xe8' 'é\x5cxe8' 'é\xc2\x9b\xe2\x80\xae'; do
            [[ $(admin retained) == *"\"/$shown\" for 1d"* ]]
            json=${shown//\\/\\\\}
            [[ $(admin retained --json) == *"\"name\":\"$json\""* ]]
            [[ $(admin retained --json) == *"\"path\":\"/$json\""* ]]
        done
        fails 'subtree \x1b: \x1b: ' admin set dev --subtree $'\e'
        fails 'the key \x1b: ' admin receipt s / --out r --signer east --sign $'\e'
        admin set dev --subtree é$'\xe9'
        [[ $(admin list --json) == *'"subtree_path":"/é\\xe9"'* ]]
        "#,
    );
}

mod long {
    use super::*;

    #[test]
    fn the_limits_of_snapshots_are_named() {
        with_cluster(1, |lab| {
            run(lab, "snapshot schedule s --every 1y --keep 1y")?;
            await_status(lab, "snapshots", 1)?;
            let list = json_of(lab, "snapshot list")?;
            let mut names = list["snapshots"][0]["name"].as_str().context("a name")?.to_owned();
            for name in 0..64 {
                run(lab, &format!("snapshot take {name}"))?;
                names += &format!(" {name}");
            }
            has(&run_as(lab, "admin", "snapshot take more", REFUSED)?, &["can be 64 snapshots"]);
            let remove = format!("snapshot remove {names}");
            has(&run_as(lab, "admin", &remove, REFUSED)?, &["at most 64 snapshots at once"]);
            await_status(lab, "snapshots", 65)
        });
    }
}
