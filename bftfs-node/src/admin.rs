//! `bftfs-node admin`: manages the clients of a cluster, its capacity and its replicas.

mod approvals;
mod level;
mod presence;
mod refresh;
mod replicas;
mod rule;

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use bftfs_client::{Connection, undelegated};
use bftfs_fs::{
    Call, Credentials, Errno, IdRange, LEVEL, Operation, Outcome, RegisteredClient, Response, Rule,
};
use bftfs_net::cluster_file::{ClientMember, client_entry, is_client_name, parse_bytes};
use bftfs_net::identity::Certificate;
use bftfs_net::{ClientHandle, ClusterFile, Identity};
use bftfs_proto::Digest;
use bftfs_proto::auth::PublicKey;
use bftfs_proto::types::{ClientId, Principal};
use bytes::Bytes;
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use approvals::Requested;
pub(crate) use refresh::{Refresh, refresh};
use rule::RuleOptions;

/// The cluster, the administrator and the command.
#[derive(Args)]
pub(crate) struct Admin {
    /// The cluster file
    #[arg(long)]
    cluster: PathBuf,
    /// The administrator's certificate (PEM)
    #[arg(long)]
    cert: PathBuf,
    /// The administrator's private key (PEM)
    #[arg(long)]
    key: PathBuf,
    /// Seconds to wait for a quorum, and for each reply
    #[arg(long, default_value_t = 30)]
    timeout: u64,
    /// Print lists, and what waits for other administrators, as a line of JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// List the clients and their access rules
    List,
    /// Admit a client by its certificate (`bftfs-certs client --unlisted`), and print what its user
    /// needs
    Add {
        /// Its certificate (PEM)
        #[arg(long)]
        certificate: PathBuf,
        /// The client's name
        name: String,
        /// Write the client's cluster file to this new file
        #[arg(long)]
        out: Option<PathBuf>,
        #[command(flatten)]
        rule: RuleOptions,
    },
    /// Change the access rule of a client. Options that are not given stay unchanged. To restore
    /// access after `revoke`, give a complete rule
    Set {
        /// The client's id or name
        client: String,
        /// A new certificate (PEM), if the client has a new key. The old key is refused immediately
        #[arg(long)]
        certificate: Option<PathBuf>,
        /// Write the client's cluster file to this new file
        #[arg(long)]
        out: Option<PathBuf>,
        #[command(flatten)]
        rule: RuleOptions,
    },
    /// Revoke all access of a client immediately and delete its rule. `set` can give it a new one
    Revoke {
        /// The client's id or name
        client: String,
    },
    /// List the replicas; add, remove or replace one while the cluster runs
    Replica {
        #[command(subcommand)]
        command: replicas::Command,
    },
    /// List what waits for other administrators, or set how many have to ask for a change of a
    /// replica, of an administrator, of the level, or of this number. At first, one suffices
    Approvals {
        /// How many
        administrators: Option<u32>,
    },
    /// Ask for exactly the change that another administrator asks for. It is made when enough do
    Approve {
        /// Its number, from `approvals`
        change: String,
    },
    /// Withdraw what you asked for last, if it still waits for other administrators
    Withdraw,
    /// Raise the cluster to the level of this program, although up to f replicas have not reported
    /// it. One that still runs an older program then counts as faulty: stop it first. When all have
    /// reported a level, the cluster rises to it by itself
    RaiseLevel,
    /// Show the capacity of the file system and its use, or change it. Options that are not given
    /// stay unchanged; no limit can be set below what is in use
    Capacity {
        /// Maximum size of all files, such as 200M or 1T
        #[arg(long, value_parser = parse_bytes)]
        bytes: Option<u64>,
        /// Maximum number of files
        #[arg(long)]
        inodes: Option<u64>,
        /// Maximum size of names, attributes and other records in the memory of each replica
        #[arg(long, value_parser = parse_bytes)]
        memory: Option<u64>,
    },
}

/// Runs a command of an administrator.
pub(crate) fn run(admin: Admin) -> anyhow::Result<ExitCode> {
    let timeout = Duration::from_secs(admin.timeout);
    let session = Session::start(&admin.cluster, &admin.cert, &admin.key, timeout)?;
    let identity = Identity::load(&admin.cert, &admin.key)?;
    let done = match admin.command {
        Command::List => session.list(admin.json),
        Command::Add { certificate, name, out, rule } => {
            session.add(&certificate, &name, out.as_deref(), &rule)
        }
        Command::Set { client, certificate, out, rule } => {
            session.set(&client, certificate.as_deref(), out.as_deref(), &rule)
        }
        Command::Revoke { client } => session.revoke(&client),
        Command::Replica { command } => session.replica(&command, &identity, admin.json),
        Command::Approvals { administrators: None } => session.list_requests(admin.json),
        Command::Approvals { administrators: Some(needed) } => session.set_approvals(needed),
        Command::Approve { change } => session.approve(&change, &identity, admin.json),
        Command::Withdraw => session.withdraw(),
        Command::RaiseLevel => session.raise_level(LEVEL, &identity, admin.json),
        Command::Capacity { bytes, inodes, memory } => session.capacity(bytes, inodes, memory),
    };
    session.close();
    match done {
        Ok(()) => Ok(ExitCode::SUCCESS),
        Err(error) => Ok(error.downcast::<Requested>()?.report(admin.json)),
    }
}

fn encode(operation: Operation) -> Bytes {
    Call { credentials: Credentials::default(), operation }.encode()
}

/// A client that is in the registry or in the cluster file.
struct KnownClient {
    id: ClientId,
    client: RegisteredClient,
    /// It is in the cluster file only.
    listed_only: bool,
}

/// An administrator's connection to the cluster.
struct Session {
    file: ClusterFile,
    client: ClientHandle,
    connection: Connection,
    timeout: Duration,
}

impl Session {
    fn start(
        cluster: &Path,
        certificate: &Path,
        key: &Path,
        timeout: Duration,
    ) -> anyhow::Result<Self> {
        let file = ClusterFile::load(cluster)?;
        let client = ClientHandle::spawn(cluster, certificate, key)?;
        let readiness = client.ready_blocking(timeout);
        ensure!(readiness.is_ready(), "no quorum within {timeout:?}: {readiness}");
        let connection = Connection::new(&client, timeout, undelegated(timeout));
        Ok(Self { file, client, connection, timeout })
    }

    /// Closes the session.
    fn close(&self) {
        // Without this message the replicas expire the session later.
        let _told = self.client.close_blocking();
    }

    /// Has an operation executed. An error says so if other administrators have to ask for it, too.
    fn request(&self, operation: Operation) -> anyhow::Result<Outcome> {
        let call = Call { credentials: Credentials::default(), operation };
        match self.connection.ask(call.clone())? {
            Ok(Response::Requested { asked, needed }) => {
                Err(Requested { asked, needed, change: Digest::of(&call.encode()) }.into())
            }
            outcome => Ok(outcome),
        }
    }

    /// Returns all clients in the order of their ids.
    fn clients(&self) -> anyhow::Result<Vec<KnownClient>> {
        let (mut known, mut after) = (Vec::new(), None);
        loop {
            let (clients, end) = match self.request(Operation::ListClients { after })? {
                Ok(Response::Clients { clients, end }) => (clients, end),
                Err(Errno::EPERM) => bail!(NO_ADMINISTRATOR),
                Err(errno) => bail!("cannot list the clients: {errno}"),
                Ok(_) => bail!("the replicas sent an unexpected reply"),
            };
            after = clients.last().map(|(id, _)| *id);
            let registered = clients.into_iter();
            known.extend(registered.map(|(id, client)| KnownClient {
                id,
                client,
                listed_only: false,
            }));
            if end || after.is_none() {
                break;
            }
        }
        for (&id, member) in &self.file.clients {
            match known.iter_mut().find(|known| known.id == id) {
                // The registry does not contain the names of the first administrators.
                Some(known) if known.client.name.is_empty() => {
                    known.client.name.clone_from(&member.name);
                }
                Some(_) => {}
                None => {
                    let (name, rule) = (member.name.clone(), Some(Rule::default()));
                    let client = RegisteredClient { name, key: None, rule };
                    known.push(KnownClient { id, client, listed_only: true });
                }
            }
        }
        known.sort_by_key(|known| known.id);
        Ok(known)
    }

    /// Finds a client by its id or name.
    fn find(&self, which: &str) -> anyhow::Result<KnownClient> {
        let id = which.parse().ok().map(ClientId);
        let is_it = |known: &KnownClient| Some(known.id) == id || known.client.name == which;
        let found = self.clients()?.into_iter().find(is_it);
        found.ok_or_else(|| anyhow!("there is no client \"{which}\": see `bftfs-node admin list`"))
    }

    fn list(&self, as_json: bool) -> anyhow::Result<()> {
        let clients = self.clients()?;
        if as_json {
            let all: Vec<Value> = clients.iter().map(|known| self.to_json(known)).collect();
            println!("{}", Value::Array(all));
        } else {
            clients.iter().for_each(|known| println!("{known}"));
        }
        Ok(())
    }

    fn to_json(&self, known: &KnownClient) -> Value {
        let KnownClient { id, client, listed_only } = known;
        let pinned = || self.file.clients.get(id).map(|member| member.key);
        let key = client.key.or_else(pinned).map(|key| Digest(key.0).to_string());
        json!({
            "id": id.0,
            "name": client.name,
            "key": key,
            "revoked": client.rule.is_none(),
            "rule": client.rule,
            "only_in_cluster_file": listed_only,
        })
    }

    fn add(
        &self,
        certificate: &Path,
        name: &str,
        out: Option<&Path>,
        options: &RuleOptions,
    ) -> anyhow::Result<()> {
        ensure!(
            is_client_name(name),
            "the name \"{name}\" must be lower-case letters, digits and hyphens, at most 50"
        );
        let key = self.client_key(certificate)?;
        let clients = self.clients()?;
        let id = self.choose_id(&key, name, &clients)?;
        let rule = self.rule(options, Rule::default())?;
        let client = RegisteredClient { name: name.into(), key: Some(key), rule: Some(rule) };
        self.write_client(id, &client)?;
        println!("{}", KnownClient { id, client, listed_only: false });
        self.write_cluster_file(id, ClientMember { name: name.into(), key, admin: false }, out)
    }

    /// Writes the cluster file that the client's user needs, or prints the entry for it.
    fn write_cluster_file(
        &self,
        id: ClientId,
        member: ClientMember,
        out: Option<&Path>,
    ) -> anyhow::Result<()> {
        let listed = self.file.clients.get(&id);
        let is_unchanged = listed.is_some_and(|listed| listed.key == member.key);
        let place = if listed.is_some() { "in place of its present entry" } else { "at its end" };
        let entry = client_entry(id, &member);
        match out {
            Some(out) => {
                let mut file = self.file.clone();
                file.clients.insert(id, member);
                let made = std::fs::File::create_new(out).and_then(|mut new| {
                    std::io::Write::write_all(&mut new, file.to_toml().as_bytes())
                });
                made.with_context(|| format!("cannot create {}", out.display()))?;
                println!("its user needs {}, ca.crt, the certificate and its key", out.display());
            }
            None if is_unchanged => {
                println!("its user needs the cluster file, ca.crt, and its key");
            }
            None => println!(
                "its user needs ca.crt, the certificate and its key, and the cluster file with \
                 this {place}:\n{entry}"
            ),
        }
        Ok(())
    }

    /// Returns the id of a client to be admitted: its own if it is already known, or a new one.
    fn choose_id(
        &self,
        key: &PublicKey,
        name: &str,
        clients: &[KnownClient],
    ) -> anyhow::Result<ClientId> {
        let listed = match self.file.principal(key) {
            Some(Principal::Client(id)) => Some(id),
            _ => None,
        };
        let registered = clients.iter().find(|known| known.client.key == Some(*key));
        if let Some(known) = registered.filter(|known| known.client.rule.is_some()) {
            bail!("its key already belongs to client {}: use `admin set`", known.id);
        }
        let own = registered.map(|known| known.id).or(listed);
        let same_name = clients.iter().find(|known| known.client.name == name);
        if let Some(other) = same_name.filter(|other| Some(other.id) != own) {
            bail!(
                "client {} already has the name \"{name}\". If this is its new key, use `admin set \
                 {name} --certificate`; otherwise choose another name",
                other.id
            );
        }
        let next = clients.iter().map(|known| known.id.0).max().unwrap_or(0).checked_add(1);
        own.or_else(|| next.map(ClientId)).context("there are no more client ids")
    }

    fn set(
        &self,
        which: &str,
        certificate: Option<&Path>,
        out: Option<&Path>,
        options: &RuleOptions,
    ) -> anyhow::Result<()> {
        let KnownClient { id, mut client, .. } = self.find(which)?;
        let before = match client.rule {
            Some(rule) => rule,
            None if options.is_whole() => Rule::default(),
            None => bail!(
                "the access of \"{}\" was revoked and its rule deleted: give a complete rule with \
                 --read-only or --read-write, --subtree, --uids, --gids and --squash. A rule \
                 without restrictions is `--read-write --subtree / --uids any --gids any --squash \
                 none`",
                client.name
            ),
        };
        client.rule = Some(self.rule(options, before)?);
        if let Some(certificate) = certificate {
            client.key = Some(self.client_key(certificate)?);
        }
        self.write_client(id, &client)?;
        let known = KnownClient { id, client, listed_only: false };
        println!("{known}");
        let pinned = self.file.clients.get(&id).map(|member| member.key);
        match known.client.key.or(pinned) {
            Some(key) if certificate.is_some() || out.is_some() => {
                let name = known.client.name;
                self.write_cluster_file(id, ClientMember { name, key, admin: false }, out)
            }
            _ => Ok(()),
        }
    }

    /// Reads the key in a client's certificate.
    fn client_key(&self, certificate: &Path) -> anyhow::Result<PublicKey> {
        let key = Certificate::load(certificate)?.key;
        match self.file.principal(&key) {
            Some(replica @ Principal::Replica(_)) => {
                bail!("this certificate belongs to {replica}, not to a client")
            }
            _ => Ok(key),
        }
    }

    fn revoke(&self, which: &str) -> anyhow::Result<()> {
        let KnownClient { id, client, .. } = self.find(which)?;
        check_outcome(&client.name, &self.request(Operation::RevokeClient { client: id })?)?;
        println!("client {id} \"{}\" no longer has access", client.name);
        Ok(())
    }

    fn capacity(
        &self,
        bytes: Option<u64>,
        inodes: Option<u64>,
        memory_bytes: Option<u64>,
    ) -> anyhow::Result<()> {
        let capacity = match self.request(Operation::SetCapacity { bytes, inodes, memory_bytes })? {
            Ok(Response::Capacity(capacity)) => capacity,
            Err(Errno::EPERM) => bail!(NO_ADMINISTRATOR),
            Err(errno) => bail!("the capacity was not changed: {errno}"),
            Ok(_) => bail!("the replicas sent an unexpected reply"),
        };
        println!("bytes   {} of {}", capacity.used_bytes, capacity.bytes);
        println!("inodes  {} of {}", capacity.used_inodes, capacity.inodes);
        match capacity.memory_bytes {
            u64::MAX => println!("memory  {} bytes, unbounded", capacity.used_memory_bytes),
            bound => println!("memory  {} of {bound} bytes", capacity.used_memory_bytes),
        }
        Ok(())
    }

    /// Writes a client's record. Repeats the request while the replicas still index the file
    /// system, or a mount returns the subtree.
    fn write_client(&self, client: ClientId, record: &RegisteredClient) -> anyhow::Result<()> {
        let mut waiting = false;
        loop {
            let operation = Operation::SetClient { client, record: record.clone() };
            match self.request(operation)? {
                Err(Errno::EBUSY) if waiting => {}
                Err(Errno::EBUSY) => {
                    eprintln!(
                        "the replicas are indexing the file system, or a mount has to return the \
                         subtree; this may take a while"
                    );
                    waiting = true;
                }
                outcome => return check_outcome(&record.name, &outcome),
            }
        }
    }
}

const NO_ADMINISTRATOR: &str = "this certificate is not an administrator's. The first \
                                administrators are the clients with `admin = true` in the original \
                                cluster file; they can appoint others";

/// Translates the outcome of a change into a message.
fn check_outcome(name: &str, outcome: &Outcome) -> anyhow::Result<()> {
    match outcome {
        Ok(_) => Ok(()),
        Err(Errno::EPERM) => bail!(
            "\"{name}\" is the last administrator, or one of as many as have to ask for a change: \
             appoint another one first"
        ),
        Err(Errno::EEXIST) => bail!("another client already has the key of \"{name}\""),
        Err(Errno::ENOSPC) => bail!("the cluster has the maximum number of clients"),
        Err(Errno::ENOTDIR) => bail!("the subtree of \"{name}\" is not a directory"),
        Err(Errno::EINVAL) => bail!(
            "the rule of \"{name}\" is refused: at most {} ranges of users and of groups",
            bftfs_fs::RANGES_MAX
        ),
        Err(errno) => bail!("\"{name}\" was not changed: {errno}"),
    }
}

impl fmt::Display for KnownClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "client {} \"{}\": ", self.id, self.client.name)?;
        let Some(rule) = &self.client.rule else { return f.write_str("revoked") };
        f.write_str(if rule.read_only { "read-only" } else { "read-write" })?;
        match rule.subtree {
            Some(top) => write!(f, ", within directory {top}")?,
            None => f.write_str(", the whole file system")?,
        }
        for (what, ranges) in [("user", &rule.uids), ("group", &rule.gids)] {
            let ranges: Vec<_> =
                ranges.iter().map(|IdRange { first, last }| format!("{first}-{last}")).collect();
            if ranges.is_empty() {
                write!(f, ", as any {what}")?;
            } else {
                write!(f, ", as {what}s {}", ranges.join(" "))?;
            }
        }
        if let Some((uid, gid)) = rule.squash {
            write!(f, ", root acts as {uid}:{gid}")?;
        }
        if rule.admin {
            f.write_str(", administrator")?;
        }
        if self.listed_only {
            f.write_str(" (only in the cluster file)")?;
        }
        Ok(())
    }
}
