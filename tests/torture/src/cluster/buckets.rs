//! Garage for `--cold`. Each host of replicas reaches it through a proxy on its own loopback.
//!
//! Two replicas use it. It fails for one of them at a time, while no other replica has a fault. One
//! of them is replaced in the first round and then in every fifth, and the backup is made beside
//! one. The run fails unless both had cold packs, and some were read.

use std::collections::BTreeMap;
use std::fs::File;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::thread;

use anyhow::{Context as _, Result};
use bftfs_dev::testbed::Testbed;
use bftfs_dev::{BucketFault, Garage, Proxy, query};
use nix::sched::{CloneFlags, setns};
use serde::Serialize;

use super::{Cluster, REPLICAS, SPARES};

/// The ids of the replicas with cold packs. The backup is made beside the first.
pub(crate) const COLD: [usize; 2] = [0, 2];
/// The same on all hosts, so that a replica can move with its settings.
const PORT: u16 = 3900;

pub(super) struct Buckets {
    garage: Garage,
    proxies: BTreeMap<&'static str, Proxy>,
}

/// What the replicas have done with the bucket.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct BucketUse {
    /// The most that each had at the end of a round.
    pub(crate) packs: [u64; COLD.len()],
    pub(crate) written_bytes: u64,
    pub(crate) read_bytes: u64,
    pub(crate) disturbed_requests: u64,
}

impl Buckets {
    pub(super) fn start(dir: &Path, testbed: &Testbed) -> Result<Self> {
        let (garage, mut proxies) = (Garage::start(&dir.join("garage"))?, BTreeMap::new());
        for host in REPLICAS.into_iter().chain(SPARES) {
            let network = File::open(format!("/proc/{}/ns/net", testbed.host(host)?.pid))?;
            // A socket stays in the network of the thread that made it.
            let listener = thread::spawn(move || {
                setns(network, CloneFlags::CLONE_NEWNET)?;
                TcpListener::bind((Ipv4Addr::LOCALHOST, PORT))
            });
            proxies.insert(host, garage.proxy_on(listener.join().expect("it does not panic")?)?);
        }
        Ok(Self { garage, proxies })
    }
}

impl Cluster {
    /// Gives a host the settings of the bucket, if replica `id` uses it.
    pub(super) fn offer_bucket(&self, host: &str, id: usize) -> Result<()> {
        if let Some(Buckets { garage, proxies }) = &self.buckets
            && COLD.contains(&id)
        {
            bftfs_dev::write_private(
                &self.dir.join(settings(host)),
                &garage.settings(&proxies[host])?,
            )?;
        }
        Ok(())
    }

    /// The options of `run` for the store on a host.
    pub(super) fn store_options(&self, host: &str) -> Vec<String> {
        let tiny = self.buckets.iter().flat_map(|_| ["--cache=1", "--pack-size=1"]);
        let cold = Some(settings(host)).filter(|path| self.dir.join(path).exists());
        tiny.map(str::to_owned).chain(cold.map(|path| format!("--cold={path}"))).collect()
    }

    pub(crate) fn disturb_bucket(&self, host: &str, fault: Option<BucketFault>) -> Result<()> {
        self.buckets.as_ref().context("there is no bucket")?.proxies[host].set(fault);
        Ok(())
    }

    pub(crate) fn note_bucket_use(&self, used: &mut BucketUse) {
        let proxies = || self.buckets.iter().flat_map(|buckets| buckets.proxies.values());
        used.written_bytes = proxies().map(Proxy::written_bytes).sum();
        used.read_bytes = proxies().map(Proxy::read_bytes).sum();
        used.disturbed_requests = proxies().map(Proxy::disturbed).sum();
        for (most, id) in used.packs.iter_mut().zip(COLD) {
            let cold = query(&self.socket(self.members()[id])).and_then(|status| status.cold());
            *most = cold.map_or(0, |cold| cold.packs).max(*most);
        }
    }
}

fn settings(host: &str) -> String {
    format!("etc/{host}/cold.toml")
}
