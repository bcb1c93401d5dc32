//! `docs/cold-packs.md`: east and north each get a server of their own.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::{Counters, Garage, say};

use super::users::{AUDITOR, MOUNT};
use super::{Life, eventually};
use crate::joint::{EAST, NORTH};

/// A full pack of the default size has more.
const PACK_BYTES: u64 = 63 << 20;
/// The delay of a replica that is not to send large replies.
const FAR: Duration = Duration::from_millis(50);

impl Life<'_> {
    pub(super) fn cold_option(&self, host: &str) -> &'static str {
        if self.buckets.contains_key(host) { "--cold /etc/bftfs/cold.toml" } else { "" }
    }

    pub(super) fn move_to_garage(&mut self) -> Result<()> {
        for host in [EAST, NORTH] {
            let garage = Garage::start(&self.dir.join(format!("garage-{host}")))?;
            let proxy = garage.proxy_on(self.hosts.testbed.host(host)?.listen(0)?)?;
            let settings = garage.settings(&proxy)?.replace("settle = 0", "settle = \"2s\"");
            // Scrubbing in the background would count as reads.
            let install = "install -m 600 /dev/stdin /etc/bftfs/cold.toml";
            let write = format!("{install} <<'END'\n{settings}scrub_rate = 0\nEND");
            self.hosts.run(host, &write)?;
            self.buckets.insert(host, (proxy, garage));
        }
        self.under_load(|| {
            self.buckets.keys().try_for_each(|host| self.restart(host))?;
            // Far less than a pack, so what the last release has stored must move too.
            self.bash(AUDITOR, &format!("{MOUNT}; bulk later; umount $mount"))?;
            self.buckets.keys().try_for_each(|host| self.wait_until_cold(host))
        })?;
        self.read_from_garage()
    }

    /// Waits until a whole pack is in the bucket, and no longer local. That takes checkpoints.
    pub(super) fn wait_until_cold(&self, host: &str) -> Result<()> {
        eventually(|| {
            let status = self.status(host)?;
            let stored = status["store"]["bytes"].as_u64().context("no size of the store")?;
            let cold = serde_json::from_value::<Counters>(status)?.cold()?;
            let local = self.hosts.run(host, "stat -c %s /var/lib/bftfs/store/*.pack")?;
            let local = local.lines().map(str::parse::<u64>).sum::<Result<u64, _>>()?;
            let has_moved = cold.bytes >= PACK_BYTES && local + PACK_BYTES <= stored;
            ensure!(has_moved, "{host}: {cold:?}, and {local} local bytes");
            let [cold, local] = [cold.bytes >> 20, local >> 20];
            say(format_args!("    {host} has {cold} MiB in Garage, and {local} MiB on its disk"));
            Ok(())
        })
    }

    /// A new mount reads while the cold replicas are the nearest, and have nothing cached.
    fn read_from_garage(&self) -> Result<()> {
        let delay_others = |delay| {
            let mut others = self.replicas.iter().filter(|host| !self.buckets.contains_key(*host));
            others.try_for_each(|host| self.hosts.testbed.change_link(host, |it| it.delay = delay))
        };
        let sent = || self.buckets.values().map(|(proxy, _)| proxy.read_bytes()).sum::<u64>();
        self.buckets.keys().try_for_each(|host| self.restart(host))?;
        delay_others(FAR)?;
        let before = sent();
        self.bash(AUDITOR, &format!("{MOUNT}; same $record/bulk $mount/bulk; umount $mount"))?;
        let read = sent() - before;
        say(format_args!("    {} MiB were read from Garage for a mount", read >> 20));
        // A mount also tries the other replicas.
        ensure!(read >= PACK_BYTES / 4, "only {read} bytes came from Garage");
        delay_others(Duration::ZERO)
    }
}
