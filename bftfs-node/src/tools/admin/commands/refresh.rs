//! `bftfs-node refresh`: proactive recovery (TOCS'02 section 4). One replica after the other gets a
//! clean host and a new key, so that a break-in that nobody saw ends with the round.
//!
//! How a host is made clean is the operator's business: a program does it, and starts the replica
//! there without any data. The replica then fetches the state, of which it believes only what a
//! quorum has signed. The others give it its place when it answers with its new key.
//!
//! A round keeps no record. It refreshes the replicas whose certificates are old, and begins with
//! the one at which an earlier round was interrupted: either the cluster waits for its vote, or the
//! certificate in the administrator's directory has a key that the cluster does not know.

use std::cmp::Reverse;
use std::fs::File;
use std::io::stderr;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, ensure};
use bftfs_certs::{
    ADMIN, BACKDATING, Subject, cluster_path, forget_keys, leaf_paths, replace_replica,
};
use bftfs_net::ClusterFile;
use bftfs_net::identity::Certificate;
use bftfs_net::input::{parse_days, parse_duration};
use bftfs_proto::types::ReplicaId;
use clap::Args;
use humantime::format_duration;
use serde_json::json;

use super::replicas::{answers, submit, votes_within, write_members};
use crate::tools::admin::connection::Session;
use crate::tools::admin::connection::replicas::Agreed;

/// How long to wait for the replicas, and for each of their replies.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How often to look whether a replica answers or votes.
const PERIOD: Duration = Duration::from_millis(200);

/// A round.
#[derive(Args)]
pub(crate) struct Refresh {
    /// The directory that `bftfs-certs init` made, with the CA's key and that of an administrator
    #[arg(long)]
    dir: PathBuf,
    /// The administrator's name
    #[arg(long, default_value = ADMIN)]
    admin: String,
    /// The program that sets up the host of a replica anew, copies the replica's files to
    /// /etc/bftfs there, and runs `bftfs-node format` and `bftfs-node run`. Its arguments are the
    /// replica's id, its IP address, and the directory with these files
    #[arg(long, value_name = "PROGRAM")]
    run: PathBuf,
    /// Leave out replicas whose certificates are younger than this, so that an interrupted round
    /// goes on where it stopped. For a regular round, give an hour less than its period
    #[arg(long, value_name = "AGE", default_value = "23h", value_parser = parse_duration)]
    older_than: Duration,
    /// Refresh at most so many replicas, and leave the others to later runs
    #[arg(long, value_name = "N")]
    most: Option<usize>,
    /// How long each replica may take to answer, and then to vote
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = parse_duration)]
    patience: Duration,
    /// Days until the new certificates expire
    #[arg(long, default_value_t = 365, value_parser = parse_days)]
    days: u32,
    /// Print a line of JSON for each replica that was refreshed
    #[arg(long)]
    json: bool,
}

/// Refreshes the replicas that are due, the oldest first.
pub(crate) fn refresh(options: &Refresh) -> anyhow::Result<()> {
    let file = ClusterFile::load(&cluster_path(&options.dir))?;
    ensure!(
        !file.is_joint(),
        "a round makes all keys on one machine. In a joint cluster each organisation refreshes its \
         own replica, with `bftfs-certs replica` on the clean host"
    );
    let _alone = lock(&options.dir)?;
    let cluster = file.cluster();
    let n = cluster.n();
    ensure!(cluster.f() > 0, "{n} replicas need each other: a round needs a cluster of 4 or more");
    for done in 0..options.most.unwrap_or(n).min(n) {
        let visit = Visit::begin(options)?;
        let visited = visit.next().and_then(|next| match next {
            Some((replica, state)) => visit.refresh(replica, state).map(|()| true),
            None => Ok(false),
        });
        visit.session.close();
        let stopped = || format!("the round stops after {done} of {n} replicas");
        if !visited.with_context(stopped)? {
            if !options.json {
                println!("no certificate is older than {}", format_duration(options.older_than));
            }
            break;
        }
    }
    Ok(())
}

/// Two rounds at a time would take two replicas away.
fn lock(dir: &Path) -> anyhow::Result<File> {
    let path = dir.join("refresh.lock");
    let file = File::create(&path).with_context(|| format!("cannot create {}", path.display()))?;
    file.try_lock().with_context(|| format!("another round is under way in {}", dir.display()))?;
    Ok(file)
}

/// Why a replica is refreshed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// Its certificate is the oldest.
    Due,
    /// An earlier round gave it a key that the cluster does not know.
    Begun,
    /// The cluster waits for its vote.
    Awaited,
}

/// What is done for one replica. Each visit begins with a new session and the present members.
struct Visit<'a> {
    options: &'a Refresh,
    session: Session,
    agreed: Agreed,
}

impl<'a> Visit<'a> {
    fn begin(options: &'a Refresh) -> anyhow::Result<Self> {
        let (certificate, key) = leaf_paths(&options.dir, &Subject::Client(options.admin.clone()));
        let cluster = cluster_path(&options.dir);
        let session = Session::start(&cluster, &certificate, &key, TIMEOUT)?;
        let agreed = session.agreed()?;
        // The new replicas get a copy.
        ensure!(
            write_members(&session, &agreed.file.members),
            "the last change of a replica is not in effect yet: run the round again"
        );
        Ok(Self { options, session, agreed })
    }

    fn next(&self) -> anyhow::Result<Option<(ReplicaId, State)>> {
        let Agreed { file, awaited } = &self.agreed;
        if let Some(awaited) = *awaited {
            return Ok(Some((awaited, State::Awaited)));
        }
        let now = SystemTime::now().duration_since(UNIX_EPOCH)?;
        let mut ages = Vec::new();
        for (id, member) in (0..).map(ReplicaId).zip(&file.replicas) {
            let (path, _) = leaf_paths(&self.options.dir, &Subject::Replica(id));
            let mut made = Duration::ZERO;
            if path.exists() {
                let certificate = Certificate::load(&path)?;
                if certificate.key != member.key {
                    return Ok(Some((id, State::Begun)));
                }
                let from = certificate.validity.from.try_into().unwrap_or(0);
                made = Duration::from_secs(from) + BACKDATING;
            }
            ages.push((now.saturating_sub(made), Reverse(id)));
        }
        let oldest = ages.into_iter().max().filter(|(age, _)| *age >= self.options.older_than);
        Ok(oldest.map(|(_, Reverse(id))| (id, State::Due)))
    }

    fn refresh(&self, replica: ReplicaId, state: State) -> anyhow::Result<()> {
        let started = Instant::now();
        let Agreed { file, .. } = &self.agreed;
        let absent = (state != State::Due).then_some(replica);
        self.session.check_presence(file, absent)?;
        if state != State::Awaited || answers(&self.session, file, replica).is_err() {
            self.give_key(replica)?;
        }
        self.tell(replica, "answers with its new key, and fetches the state");
        ensure!(
            votes_within(&self.session, replica, self.options.patience)?,
            "replica {replica} does not vote yet: its log says why. Run the round again to go on \
             waiting"
        );
        let seconds = started.elapsed().as_secs_f64();
        if self.options.json {
            println!("{}", json!({ "replica": replica.0, "seconds": seconds }));
        } else {
            self.tell(replica, &format!("votes again after {seconds:.1} s"));
        }
        Ok(())
    }

    /// Has the replica's host set up anew with a new key, and the cluster accept that.
    fn give_key(&self, replica: ReplicaId) -> anyhow::Result<()> {
        let Refresh { dir, run, days, patience, .. } = self.options;
        let needed = self.session.requests()?.needed;
        ensure!(
            needed == 1,
            "{needed} administrators have to ask for each change of a replica, so a round cannot \
             make it. Nothing was changed: replace replica {replica} with `bftfs-certs replica` \
             and `admin replica set`, or let one administrator suffice with `admin approvals 1`"
        );
        let mut next = self.agreed.file.clone();
        let known = next.replicas[replica.0 as usize];
        let new = replace_replica(dir, replica, None, *days)?;
        self.tell(replica, "has its host set up");
        let own = dir.join(Subject::Replica(replica).dir());
        let mut program = Command::new(run);
        program.arg(replica.to_string()).arg(new.address.ip().to_string()).arg(&own);
        // The standard output is for our report.
        program.stdin(Stdio::null()).stdout(stderr().as_fd().try_clone_to_owned()?);
        let status = program.status().with_context(|| format!("cannot run {}", run.display()))?;
        ensure!(
            status.success(),
            "{} failed for replica {replica} ({status}). The cluster does not know its new key \
             yet: mend the host, and run the round again",
            run.display()
        );
        next.replicas[replica.0 as usize] = new;
        let started = Instant::now();
        while let Err(silent) = answers(&self.session, &next, replica) {
            ensure!(started.elapsed() < *patience, silent);
            sleep(PERIOD);
        }
        // Whoever has the keys of several replicas can forge the answers of the cluster.
        forget_keys(dir, replica)?;
        submit(&self.session, replica, Some(new.key), new.address, Some(known.key))
    }

    fn tell(&self, replica: ReplicaId, what: &str) {
        if !self.options.json {
            println!("replica {replica} {what}");
        }
    }
}
