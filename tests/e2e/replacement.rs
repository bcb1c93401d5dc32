//! Replicas are added, removed and replaced while users work.

mod damage;

use std::fs;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use bftfs_dev::{MountMode, find};

use crate::admin::admin;
use crate::failover::{goes_on, nothing_is_lost};
use crate::holder::Holder;
use crate::lab::{Lab, refused, with_cluster};
use crate::workload::Load;

/// The keys and addresses of the replicas, as the cluster file has them.
fn members(lab: &Lab) -> Result<Vec<String>> {
    let text = fs::read_to_string(lab.cluster.cluster_file())?;
    let file: toml::Table = toml::from_str(&text)?;
    let replicas = file["replica"].as_array().context("there are replicas")?;
    let values = replicas.iter().flat_map(|replica| [&replica["key"], &replica["address"]]);
    Ok(values.map(ToString::to_string).collect())
}

/// The keys of the replicas, as the administrator's directory has them after a round.
fn keys(lab: &Lab) -> Result<Vec<String>> {
    let office = lab.cluster.dir().join("office/cluster.toml");
    let path = if office.exists() { office } else { lab.cluster.cluster_file() };
    let file: toml::Table = toml::from_str(&fs::read_to_string(path)?)?;
    let replicas = file["replica"].as_array().context("there are replicas")?;
    Ok(replicas.iter().map(|replica| replica["key"].to_string()).collect())
}

/// Calls `change`, and returns the longest time in which the load did nothing meanwhile.
fn longest_pause(load: &Load, change: impl FnOnce() -> Result<()>) -> Result<Duration> {
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let watch = scope.spawn(|| {
            let (mut longest, mut last) = (Duration::ZERO, (load.rounds(), Instant::now()));
            while !stop.load(Ordering::Relaxed) {
                thread::sleep(Duration::from_millis(10));
                longest = longest.max(last.1.elapsed());
                if load.rounds() != last.0 {
                    last = (load.rounds(), Instant::now());
                }
            }
            longest
        });
        let changed = change();
        stop.store(true, Ordering::Relaxed);
        let longest = watch.join().expect("it does not panic");
        changed.map(|()| longest)
    })
}

/// Restarts all replicas, and uses the cluster with a new mount.
fn all_find_each_other_again(lab: &Lab) -> Result<()> {
    (0..4).try_for_each(|id| lab.cluster.replica(id)?.stop())?;
    (0..4).try_for_each(|id| lab.cluster.restart(id))?;
    let mount = lab.mount("mnt", MountMode::Relatime)?;
    fs::write(mount.point().join("after"), "all")?;
    Ok(())
}

#[test]
fn all_replicas_are_replaced_under_a_mount() {
    with_cluster(4, |lab| {
        let first = members(lab)?;
        let mount = lab.mount("mnt", MountMode::Relatime)?;
        let process = mount.process().pid();
        let holder = Holder::mount(lab)?;
        let load = Load::with_holder(mount.point(), &holder);
        for id in 0..4 {
            goes_on(&load)?;
            let paused = longest_pause(&load, || lab.cluster.replace(id))?;
            eprintln!("replica {id} was replaced: the longest round took {paused:?}");
        }
        goes_on(&load)?;
        ensure!(mount.process().pid() == process, "the mount is the same");
        nothing_is_lost(lab, load, holder, mount.point())?;
        let now = members(lab)?;
        ensure!(!now.iter().any(|member| first.contains(member)), "none is left: {now:?}");

        // Everybody finds the others again, though no address of the first cluster file is left.
        mount.unmount()?;
        all_find_each_other_again(lab)
    });
}

#[test]
fn a_check_warns_of_a_cluster_file_that_cannot_follow_the_replicas() {
    with_cluster(4, |lab| {
        let [cluster, certificate, key] = lab.cluster.client_files("dev");
        // Not even root can write the second: the name of its successor would be too long.
        let copies = ["writable".into(), "x".repeat(255)].map(|name| cluster.with_file_name(name));
        copies.iter().try_for_each(|copy| fs::copy(&cluster, copy).map(drop))?;
        lab.cluster.replace(3)?;
        for (copy, warns) in copies.iter().zip([false, true]) {
            let mut check = Command::new(find("bftfs-mount")?);
            check.arg("--check").arg("--cluster").arg(copy).arg("--cert").arg(&certificate);
            let output = check.arg("--key").arg(&key).arg(lab.cluster.dir()).output()?;
            let said = String::from_utf8(output.stdout)?;
            ensure!(output.status.success(), "{said}");
            ensure!(said.contains("lacks 1 of the changes of replicas") == warns, "{said}");
            ensure!(said.contains("admin set NAME --out FILE") == warns, "{said}");
        }
        Ok(())
    });
}

#[test]
fn a_round_stops_when_a_replica_is_down_and_goes_on_later() {
    with_cluster(4, |lab| {
        let first = keys(lab)?;
        let stops = |before: &str| match lab.cluster.refresh(before, &[]) {
            Ok(said) => bail!("the round did not stop: {said}"),
            Err(why) => Ok(format!("{why:#}")),
        };
        lab.cluster.kill(3)?;
        let said = stops("")?;
        ensure!(said.contains("after 0 of 4") && said.contains("replica 3 does not"), "{said}");
        ensure!(keys(lab)? == first, "nothing was changed");
        lab.cluster.restart(3)?;

        let said = stops("[ $1 = 0 ]")?;
        ensure!(said.contains("after 1 of 4") && said.contains("failed for replica 1"), "{said}");
        let then = keys(lab)?;
        ensure!(then[0] != first[0] && then[1..] == first[1..], "only replica 0 has a new key");

        // The host of replica 1 may be broken now, but no other one.
        lab.cluster.kill(2)?;
        let said = stops("")?;
        ensure!(said.contains("after 0 of 4") && said.contains("replica 2 does not"), "{said}");
        lab.cluster.restart(2)?;
        lab.cluster.kill(1)?;
        lab.cluster.refresh("", &[])?;
        let last = keys(lab)?;
        ensure!(last[0] == then[0], "replica 0 was not refreshed again");
        ensure!((1..4).all(|id| last[id] != first[id]), "the others were: {last:?}");
        Ok(())
    });
}

#[test]
fn wrong_replacements_are_refused_with_the_reason() {
    with_cluster(4, |lab| {
        let (dir, paths) = (lab.cluster.dir(), lab.cluster.client_files("admin"));
        let [cluster, certificate, key] = paths.map(|path| path.display().to_string());
        let admin_of = ["admin", "--cluster", &cluster, "--cert", &certificate, "--key", &key];
        let other = dir.join("replica-1/replica.crt").display().to_string();
        let guest = dir.join("client-dev/client.crt").display().to_string();
        let listed = members(lab)?;
        let taken = listed[3].trim_matches('"');
        let cases: [(&[&str], &str); 7] = [
            (&["9", "--address", "127.0.0.1:9"], "there is no replica 9"),
            (&["2", "--certificate", &other], "this is the key of replica 1"),
            (&["2", "--certificate", &guest], "this is the key of client 1"),
            (&["2", "--address", taken], "is the address of replica 1"),
            (&["2", "--address", "127.0.0.1:0"], "cannot be dialled"),
            (&["1", "--certificate", &other], "has this key and address already"),
            (&["2"], "required"),
        ];
        for (arguments, reason) in cases {
            let said =
                refused("bftfs-node", &[&admin_of[..], &["replica", "set"], arguments].concat())?;
            ensure!(said.contains(reason), "{arguments:?}: {said}");
        }
        let cases: [(&[&str], &str); 4] = [
            (&["remove", "1"], "only the last replica, 3, can be removed"),
            (&["remove", "3"], "4 replicas are the fewest"),
            (&["add", "--certificate", &other, "--address", "127.0.0.1:9"], "key of replica 1"),
            (&["add", "--certificate", &other], "required"),
        ];
        for (arguments, reason) in cases {
            let said = refused("bftfs-node", &[&admin_of[..], &["replica"], arguments].concat())?;
            ensure!(said.contains(reason), "{arguments:?}: {said}");
        }
        let made = dir.join("made");
        fs::create_dir(&made)?;
        for name in ["cluster.toml", "ca.crt", "ca.key"] {
            fs::copy(dir.join(name), made.join(name))?;
        }
        let absent = "127.0.0.1:9";
        let office = made.display().to_string();
        let mut certs = bftfs_dev::command("bftfs-certs", None)?;
        certs.args(["replica", "--dir", &office, "--address", absent, "2"]);
        ensure!(certs.output()?.status.success(), "there is a new key");
        let new = made.join("replica-2/replica.crt").display().to_string();
        let change = ["replica", "set", "2", "--certificate", &new, "--address", absent];
        let said = refused("bftfs-node", &[&admin_of[..], &change[..]].concat())?;
        ensure!(said.contains("does not answer with this key"), "{said}");
        ensure!(members(lab)? == listed, "nothing was changed");

        // Who is in a hurry may do it all the same. Then the next one has to wait.
        let hurry = ["--timeout", "10", "replica", "set", "2", "--certificate", &new];
        admin(lab, &[&hurry[..], &["--address", absent, "--unchecked"]].concat())?;
        let next = [&admin_of[..], &["replica", "set", "3", "--address", "127.0.0.1:10"]].concat();
        let said = refused("bftfs-node", &next)?;
        ensure!(said.contains("replica 2 was changed and does not vote yet"), "{said}");
        Ok(())
    });
}

mod long {
    use super::*;

    #[test]
    fn a_cluster_grows_to_seven_and_back_under_a_mount() {
        with_cluster(4, |lab| {
            let mount = lab.mount("mnt", MountMode::Relatime)?;
            let process = mount.process().pid();
            let holder = Holder::mount(lab)?;
            let load = Load::with_holder(mount.point(), &holder);
            for id in 4..7 {
                goes_on(&load)?;
                let paused = longest_pause(&load, || lab.cluster.add(id))?;
                eprintln!("replica {id} was added: the longest round took {paused:?}");
            }
            ensure!(members(lab)?.len() == 2 * 7, "the cluster file has all of them");
            for id in (4..7).rev() {
                goes_on(&load)?;
                let paused = longest_pause(&load, || lab.cluster.remove(id))?;
                eprintln!("replica {id} was removed: the longest round took {paused:?}");
            }
            goes_on(&load)?;
            ensure!(mount.process().pid() == process, "the mount is the same");
            nothing_is_lost(lab, load, holder, mount.point())?;
            ensure!(members(lab)?.len() == 2 * 4, "none is left");

            // Everybody knows after a restart how many there are.
            mount.unmount()?;
            all_find_each_other_again(lab)
        });
    }

    #[test]
    fn a_replica_gets_another_key_under_a_mount() {
        with_cluster(4, |lab| {
            let mount = lab.mount("mnt", MountMode::Relatime)?;
            let holder = Holder::mount(lab)?;
            let load = Load::with_holder(mount.point(), &holder);
            for id in 0..4 {
                goes_on(&load)?;
                let paused = longest_pause(&load, || lab.cluster.rotate_key(id))?;
                eprintln!("replica {id} has another key: the longest round took {paused:?}");
            }
            goes_on(&load)?;
            nothing_is_lost(lab, load, holder, mount.point())
        });
    }

    #[test]
    fn all_replicas_are_refreshed_under_a_mount() {
        with_cluster(4, |lab| {
            let (first, known) = (keys(lab)?, fs::read(lab.cluster.cluster_file())?);
            let mount = lab.mount("mnt", MountMode::Relatime)?;
            let holder = Holder::mount(lab)?;
            let load = Load::with_holder(mount.point(), &holder);
            goes_on(&load)?;
            let started = Instant::now();
            let refresh = || lab.cluster.refresh("", &[]).map(drop);
            let paused = longest_pause(&load, refresh)?;
            eprintln!(
                "all were refreshed in {:?}: the longest round took {paused:?}",
                started.elapsed()
            );
            goes_on(&load)?;
            nothing_is_lost(lab, load, holder, mount.point())?;
            let now = keys(lab)?;
            ensure!(!now.iter().any(|key| first.contains(key)), "none is left: {now:?}");

            let office = lab.cluster.dir().join("office");
            let left = (0..4).any(|id| office.join(format!("replica-{id}/replica.key")).exists());
            ensure!(!left, "only the hosts have the new keys");

            // Whoever was away meanwhile knows no key any more, and mounts all the same.
            fs::write(lab.cluster.cluster_file(), &known)?;
            let started = Instant::now();
            let late = lab.mount("late", MountMode::Relatime)?;
            fs::write(late.point().join("late"), "all")?;
            eprintln!("a mount with the first cluster file works after {:?}", started.elapsed());
            ensure!(
                fs::read_to_string(mount.point().join("late"))? == "all",
                "they are one cluster"
            );
            let file = members(lab)?;
            ensure!(now.iter().all(|key| file.contains(key)), "it knows all of them now: {file:?}");

            // All certificates are new.
            let said = lab.cluster.refresh("exit 1", &[])?;
            ensure!(keys(lab)? == now && said.contains("no certificate is older"), "{said}");

            // The first one is the oldest again.
            let said = lab.cluster.refresh("", &["--older-than", "0s", "--most", "1", "--json"])?;
            let report: serde_json::Value = serde_json::from_str(&said)?;
            ensure!(report["replica"] == 0 && keys(lab)?[1..] == now[1..], "{said}");
            Ok(())
        });
    }
}
