//! What Linux puts in the way of links: stale entries of NAT, firewalls, and refusals to send.

use anyhow::{Result, ensure};
use bftfs_dev::testbed::{Link, Testbed};
use bftfs_dev::wait_until;

use super::{PATIENCE, counters, with_testbed};
use crate::timing::bound;

const POD: &str = include_str!("pod.sh");
/// Between replicas, only packets from port 4800 to port 4800 pass.
const FIREWALL: &str = "nft 'table ip wall { chain arriving {
    type filter hook prerouting priority raw
    iifname eth0 ip saddr 192.0.2.10-192.0.2.13 udp sport != 4800 drop
    iifname eth0 ip saddr 192.0.2.10-192.0.2.13 udp dport != 4800 drop
}; }'";
/// Spares the test the long rests. A dialler that never rests still keeps such entries alive. Those
/// of a link outlast the 2 s between its keep-alive packets.
///
/// An expired entry passes its port on to new ones until it is removed, which Linux does about once
/// a minute, and whenever the entries are listed.
const SHORT_ENTRIES: &str = "echo 2 >/proc/sys/net/netfilter/nf_conntrack_udp_timeout
    echo 3 >/proc/sys/net/netfilter/nf_conntrack_udp_timeout_stream
    list() { cat /proc/net/nf_conntrack || conntrack -L; }
    list
    while sleep 0.3; do list; done >/dev/null 2>&1 &";

/// Replica 0 only accepts links, and replica 3 dials the others. Each gets a container and then
/// another, in which the other replicas and both mounts must reach it.
fn containers_are_renewed(testbed: &Testbed) -> Result<()> {
    for inner in [2, 3] {
        for host in ["replica-0", "replica-3"] {
            testbed.shell(host, &format!("inner={inner}\n{POD}"))?;
        }
        for replica in [0, 3] {
            let links = || counters(testbed, replica).ok()?.other["connected"].as_array().cloned();
            let are_back = wait_until(bound(PATIENCE), || links().is_some_and(|it| it.len() == 5));
            ensure!(are_back, "in container {inner}, replica {replica} has only {:?}", links());
        }
    }
    // No quorum is without these two.
    testbed.change_link("replica-1", |link| link.cut = true)?;
    testbed.shell("alice", "echo back >/mnt/bftfs/f; sync /mnt/bftfs/f").map(drop)
}

#[test]
fn links_come_back_when_nat_keeps_its_entries_for_a_former_container() {
    with_testbed(Link::default(), containers_are_renewed);
}

#[test]
fn they_also_come_back_where_firewalls_admit_only_the_ports_of_replicas() {
    with_testbed(Link::default(), |testbed| {
        for replica in 0..4 {
            testbed
                .shell(&format!("replica-{replica}"), &format!("{FIREWALL}\n{SHORT_ENTRIES}"))?;
        }
        containers_are_renewed(testbed)
    });
}

#[test]
fn a_mount_names_why_its_own_kernel_does_not_send() {
    let kill_switch = "nft 'table ip own { chain out { type filter hook output priority 0; \
                       policy drop; }; }'";
    let only_ipv6 = "ip -4 address flush eth0; ip address add 2001:db8::20/64 dev eth0 nodad";
    // Linux meets the last two before the firewall.
    let obstacles = [
        ("ip link set eth0 mtu 1227", "MTU"),
        (&format!("ip link set eth0 mtu 1500; {kill_switch}"), "this machine's firewall"),
        ("ip route flush dev eth0", "no route"),
        (only_ipv6, "version of IP"),
    ];
    with_testbed(Link::default(), |testbed| {
        let mount = "bftfs-mount --daemon --connect-timeout";
        testbed.shell("alice", "mkdir /mnt/least /mnt/none; ip link set eth0 mtu 1228")?;
        testbed.shell("alice", &format!("{mount} 60s /mnt/least"))?;
        for (obstacle, cause) in obstacles {
            testbed.shell("alice", obstacle)?;
            let mut error = String::new();
            let is_named = wait_until(bound(PATIENCE), || {
                let said = testbed.shell("alice", &format!("! {mount} 2500ms /mnt/none 2>&1"));
                error = said.unwrap_or_default().lines().last().unwrap_or_default().to_owned();
                error.contains(cause)
            });
            let misleads = error.contains("Firewalls must") || error.contains("restore");
            ensure!(is_named && !misleads, "after `{obstacle}`: {error}");
        }
        Ok(())
    });
}
