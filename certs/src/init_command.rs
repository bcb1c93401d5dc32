//! `bftfs-certs init`.

use std::path::PathBuf;

use anyhow::Context as _;
use bftfs_certs::joint::Founding;
use bftfs_certs::{
    ClusterPlan, DAYS_MAX, former_cluster_path, init_like, init_with_hosts, keeps_ca,
};
use bftfs_config::ClusterFile;
use bftfs_config::hosts::{Hosts, Machine};
use bftfs_config::input::parse_days;
use bftfs_proto::level::LEVEL;
use bftfs_proto::types::ReplicaId;
use clap::Args;

use crate::joint_commands::Settings;

#[derive(Args)]
pub(crate) struct Init {
    /// The directory; created if necessary
    #[arg(long)]
    pub(crate) dir: PathBuf,
    /// The cluster's name
    #[arg(long, default_value = "dev")]
    name: String,
    /// Number of replicas: 3f+1 tolerate f faulty ones, 1 tolerates none [default: 4]
    #[arg(long)]
    replicas: Option<u32>,
    /// The names of the first clients, which get all files, as any user. `client` makes others
    #[arg(long = "client", num_args = 1.., default_value = "alice")]
    clients: Vec<String>,
    /// The IP address or host name of each replica, or one for all [default: 127.0.0.1]
    #[arg(long = "host", num_args = 1.., value_name = "HOST", value_delimiter = ',')]
    hosts: Vec<Machine>,
    /// The UDP port of the replicas. If they share an address, the others follow replica 0
    /// [default: 4800]
    #[arg(long)]
    port: Option<u16>,
    /// Days until the certificates expire
    #[arg(long, default_value_t = DAYS_MAX, value_parser = parse_days)]
    days: u32,
    #[command(flatten)]
    settings: Settings,
    /// For a restore: your own copy of the former cluster file, which gives the settings, addresses
    /// and clients. Replicas and administrators get new keys. If ca.key is beside that file, the CA
    /// and the users' keys stay
    #[arg(long, value_name = "OLD", conflicts_with_all = ["name", "clients"])]
    like: Option<PathBuf>,
    /// With --like: the names of further administrators
    #[arg(long = "admin", num_args = 1.., value_name = "NAME", requires = "like")]
    administrators: Vec<String>,
}

impl Init {
    /// Returns the new cluster file, and what to say after its members.
    pub(crate) fn run(&self) -> anyhow::Result<(ClusterFile, String)> {
        let failed = "no cluster was created";
        if let Some(path) = &self.like {
            return self.run_like(&ClusterFile::load(path)?).context(failed);
        }
        let plan = self.plan(4, 4800);
        let file = init_with_hosts(&plan, LEVEL, &self.names(plan.replicas)).context(failed)?;
        Ok((file, String::new()))
    }

    fn run_like(&self, old: &ClusterFile) -> anyhow::Result<(ClusterFile, String)> {
        anyhow::ensure!(
            !self.hosts.is_empty() || self.replicas.is_none() && self.port.is_none(),
            "with --like, --replicas and --port also need --host"
        );
        let plan = self.plan(u32::try_from(old.count())?, old.replicas[0].address.port());
        let places = (!self.hosts.is_empty()).then(|| plan.places(&self.names(plan.replicas)));
        let file = init_like(&self.dir, old, &self.administrators, places.transpose()?, self.days)?;
        let users = if keeps_ca(old) { WITH_THE_CA } else { WITH_A_NEW_CA };
        let saved = former_cluster_path(&self.dir, &old.id);
        let steps = format!("{} proves the former backups\n{STEPS}{users}", saved.display());
        Ok((file, steps.replace("$DIR", &self.dir.display().to_string())))
    }

    /// The arguments count where the options are not given.
    fn plan(&self, replicas: u32, port: u16) -> ClusterPlan {
        let hosts: Vec<_> = self.hosts.iter().map(|machine| machine.ip).collect();
        let Founding { name, durability, capacity_bytes, capacity_inodes, memory_bytes, .. } =
            self.settings.named(&self.name);
        ClusterPlan {
            dir: self.dir.clone(),
            name,
            replicas: self.replicas.unwrap_or(replicas),
            clients: self.clients.clone(),
            hosts: if hosts.is_empty() { vec![[127, 0, 0, 1].into()] } else { hosts },
            port: self.port.unwrap_or(port),
            durability,
            days: self.days,
            capacity_bytes,
            capacity_inodes,
            memory_bytes,
        }
    }

    /// The names among the machines. If there is only one machine, all replicas are on it.
    fn names(&self, replicas: u32) -> Hosts {
        let name = |(id, machine): (u32, &Machine)| Some((ReplicaId(id), machine.host.clone()?));
        let replicas = replicas.min(u32::from(u8::MAX));
        (0..replicas).zip(self.hosts.iter().cycle()).filter_map(name).collect()
    }
}

const STEPS: &str = "\
Next:
  1. copy $DIR/replica-N to /etc/bftfs of each replica, in the place of the former directory
  2. there: bftfs-node restore --from BACKUPS, or bftfs-node format --import ARCHIVE
";

const WITH_THE_CA: &str = "\
The CA is the former one. Users keep their keys, and run `bftfs-certs follow` with
$DIR/cluster.toml
";

const WITH_A_NEW_CA: &str = "\
The CA is new, because no ca.key is beside the former cluster file. So each user needs a new
$DIR/client-NAME. For those who are not listed above, `bftfs-certs client` makes one
";
