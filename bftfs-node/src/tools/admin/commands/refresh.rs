//! `bftfs-node refresh`: proactive recovery (TOCS'02 section 4). One replica after the other gets a
//! clean host and a new key, so that a break-in that nobody saw ends with the round.
//!
//! How a host is made clean is the operator's business: a program does it, and starts the replica
//! there without any data. The replica then fetches the state, of which it believes only what a
//! quorum has signed. The others give it its place when it answers with its new key.
//!
//! A round keeps no plan. It refreshes the replicas whose certificates are old, and begins with
//! the one at which an earlier round was interrupted: either the cluster waits for its vote, or the
//! certificate in the administrator's directory has a key that the cluster does not know.

mod patience;
mod scrubs;

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::stderr;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, ensure};
use bftfs_certs::{
    ADMIN, BACKDATING, DAYS_MAX, Subject, cluster_path, forget_keys, leaf_paths, replace_replica,
};
use bftfs_config::ClusterFile;
use bftfs_config::identity::Certificate;
use bftfs_config::input::{TimeKind, parse_days, parse_duration};
use bftfs_proto::auth::PublicKey;
use bftfs_proto::message::{ColdObjects, Condition};
use bftfs_proto::types::ReplicaId;
use clap::Args;
use humantime::format_duration;
use serde_json::{Value, json};

use self::patience::Patience;
use super::copies;
use super::replicas::{answers, submit, votes_within, write_members};
use crate::tools::admin::connection::Session;
use crate::tools::admin::connection::conditions::Said;
use crate::tools::admin::connection::replicas::Agreed;
use crate::tools::copy_pack::saved_seal;

/// How long to wait for the replicas, and for each of their replies.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How often to look whether a replica answers or votes.
const PERIOD: Duration = Duration::from_millis(200);
/// How often to ask a replica how much it has fetched, and how often to report that.
const PROGRESS_PERIOD: Duration = Duration::from_secs(30);
const REPORT_PERIOD: Duration = Duration::from_mins(10);
/// How long the replicas have to tell of their stores.
const CONDITION_TIMEOUT: Duration = Duration::from_secs(10);
/// Stands for the abandoned objects if the replica has not told of them in this run.
const UNKNOWN: &str = "unknown";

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
    #[arg(long, value_name = "AGE", default_value = "23h")]
    #[arg(value_parser = |text: &str| TimeKind::Period.parse(text))]
    older_than: Duration,
    /// Refresh at most so many replicas, and leave the others to later runs
    #[arg(long, value_name = "N")]
    most: Option<usize>,
    /// How long each replica may take to answer, and then to vote. Without this, an hour, which
    /// begins anew while the replica makes progress in fetching the state. A scrub may go so long
    /// without progress
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    patience: Option<Duration>,
    /// Go on although this replica reports damage or a failing bucket, or does not tell, or the
    /// secret of its cold packs is not saved. It may be faulty, and lie
    #[arg(long, value_name = "ID")]
    ignore: Option<u32>,
    /// Days until the new certificates expire
    #[arg(long, default_value_t = DAYS_MAX, value_parser = parse_days)]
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
    if let Some(id) = options.ignore {
        ensure!((id as usize) < n, "there is no replica {id} to ignore: {n} have ids from 0");
    }
    let (warned, mut done) = (RefCell::default(), 0);
    while done < options.most.unwrap_or(n).min(n) {
        let visit = Visit::begin(options, &warned)?;
        let visited = visit.next().and_then(|next| match next {
            Some((replica, state)) => visit.refresh(replica, state, &mut done).map(|()| true),
            // The last round may have stopped after its last replica.
            None => visit.conditions().and_then(|all| visit.check_copies(&all)).map(|()| false),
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
    /// An earlier round gave it this key, which the cluster does not know.
    Begun(PublicKey),
    /// The cluster waits for its vote.
    Awaited,
}

/// What is done for one replica. Each visit begins with a new session and the present members.
struct Visit<'a> {
    options: &'a Refresh,
    session: Session,
    agreed: Agreed,
    /// The warnings of this run so far.
    warned: &'a RefCell<BTreeSet<String>>,
}

impl<'a> Visit<'a> {
    fn begin(options: &'a Refresh, warned: &'a RefCell<BTreeSet<String>>) -> anyhow::Result<Self> {
        let (certificate, key) = leaf_paths(&options.dir, &Subject::Client(options.admin.clone()));
        let cluster = cluster_path(&options.dir);
        let session = Session::start(&cluster, &certificate, &key, TIMEOUT)?;
        let agreed = session.agreed()?;
        // The new replicas get a copy.
        ensure!(
            write_members(&session, &agreed.file.members),
            "the last change of a replica is not in effect yet: run the round again"
        );
        Ok(Self { options, session, agreed, warned })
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
                    return Ok(Some((id, State::Begun(certificate.key))));
                }
                let from = certificate.validity.from.try_into().unwrap_or(0);
                made = Duration::from_secs(from) + BACKDATING;
            }
            ages.push((now.saturating_sub(made), Reverse(id)));
        }
        let oldest = ages.into_iter().max().filter(|(age, _)| *age >= self.options.older_than);
        Ok(oldest.map(|(_, Reverse(id))| (id, State::Due)))
    }

    fn refresh(&self, replica: ReplicaId, state: State, done: &mut usize) -> anyhow::Result<()> {
        let started = Instant::now();
        let Agreed { file, .. } = &self.agreed;
        self.check_presence(replica, state)?;
        let mut abandoned = json!(UNKNOWN);
        if state != State::Awaited || answers(&self.session, file, replica).is_err() {
            abandoned = self.prepare(replica, state)?;
            self.give_key(replica)?;
        }
        self.tell(replica, "answers with its new key, and fetches the state");
        let said = self.await_state(replica)?;
        let _if_there_is_one = fs::remove_file(self.checked_mark(replica));
        *done += 1;
        self.check_copies(&BTreeMap::from([(replica, said)]))?;
        let seconds = started.elapsed().as_secs_f64();
        if self.options.json {
            let report =
                json!({ "replica": replica.0, "seconds": seconds, "abandoned": abandoned });
            println!("{report}");
        } else {
            self.tell(replica, &format!("votes again after {seconds:.1} s"));
        }
        Ok(())
    }

    fn check_presence(&self, replica: ReplicaId, state: State) -> anyhow::Result<()> {
        self.session.check_presence(&self.agreed.file, (state != State::Due).then_some(replica))
    }

    /// Checks that the replica's host may be wiped, and reports what that leaves in its bucket.
    fn prepare(&self, replica: ReplicaId, state: State) -> anyhow::Result<Value> {
        let needed = self.session.requests()?.needed;
        ensure!(
            needed == 1,
            "{needed} administrators have to ask for each change of a replica, so a round cannot \
             make it. Nothing was changed: replace replica {replica} with `bftfs-certs replica` \
             and `admin replica set`, or let one administrator suffice with `admin approvals 1`"
        );
        if self.is_wiped(replica, state) {
            self.report(replica, "was wiped by an interrupted round, and is set up again");
            return Ok(json!(UNKNOWN));
        }
        // A scrub may take days, so a refusal must come first. It ends earlier doubts.
        let (own, mut others) = self.conditions_around(replica)?;
        for said in others.values_mut() {
            if let Said::Condition(condition) = said {
                condition.needs_scrub = false;
            }
        }
        self.check_copies(&others)?;
        self.require_secret(replica, state, own)?;
        self.scrub_others(replica)?;
        self.check_presence(replica, state)?;
        let (own, others) = self.conditions_around(replica)?;
        self.check_copies(&others)?;
        if let Some(file) = self.require_secret(replica, state, own)? {
            self.report(replica, &format!("has the secret of its objects in {}", file.display()));
        }
        let Said::Condition(Condition { cold, .. }) = own else {
            self.report(replica, "does not tell whether it leaves objects in a bucket");
            return Ok(json!(UNKNOWN));
        };
        // Before the wipe: no later run could tell the name.
        Ok(cold.map_or(Value::Null, |ColdObjects { name, count, bytes, .. }| {
            let name = format!("{:032x}", u128::from_be_bytes(name));
            let what = format!(
                "leaves {count} objects with {} MiB below {name}/ in its bucket. Delete them when \
                 the round has succeeded, if the `status` of no replica shows that cold name",
                bytes >> 20
            );
            self.report(replica, &what);
            let abandoned = json!({ "name": name, "objects": count, "bytes": bytes });
            if self.options.json {
                // A run that stops prints no line for this replica.
                eprintln!("{}", json!({ "replica": replica.0, "abandoned": abandoned }));
            }
            abandoned
        }))
    }

    /// Names the key that a round gave when it had allowed the wipe. It may stay behind.
    fn checked_mark(&self, replica: ReplicaId) -> PathBuf {
        self.options.dir.join(format!("refresh.checked-{replica}"))
    }

    /// The mark has the address too, because a move keeps the key and makes a replica awaited.
    fn mark_of(&self, replica: ReplicaId, key: PublicKey) -> Vec<u8> {
        let address = self.agreed.file.replicas[replica.0 as usize].address;
        [&key.0, address.to_string().as_bytes()].concat()
    }

    /// Whether an earlier round has allowed the wipe. A change by hand looks like an interrupted
    /// round, but nobody has looked for its secret, or for other copies of its blocks.
    fn was_checked(&self, replica: ReplicaId, state: State) -> bool {
        let key = match state {
            State::Due => return false,
            State::Begun(key) => key,
            State::Awaited => self.agreed.file.replicas[replica.0 as usize].key,
        };
        fs::read(self.checked_mark(replica)).is_ok_and(|it| it == self.mark_of(replica, key))
    }

    /// The wipe destroys the secret of objects that may be the last copies of something. Returns
    /// the copy of it, if the replica has told of one.
    fn require_secret(
        &self,
        replica: ReplicaId,
        state: State,
        said: Said,
    ) -> anyhow::Result<Option<PathBuf>> {
        let dir = self.options.dir.join("identities");
        let is_ignored = self.options.ignore == Some(replica.0);
        ensure!(
            said != Said::Nothing || is_ignored || self.was_checked(replica, state),
            "replica {replica} does not tell whether it has encrypted cold packs, whose secret the \
             wipe would destroy. Start it, or finish the change of its key. Or copy its `identity` \
             to {}, and give `--ignore {replica}`",
            dir.display()
        );
        // A release that cannot tell does not encrypt.
        let Said::Condition(Condition { cold: Some(cold), .. }) = said else { return Ok(None) };
        if !cold.are_encrypted {
            return Ok(None);
        }
        let mut saved = fs::read_dir(&dir).into_iter().flatten().flatten().map(|it| it.path());
        let file = saved.find(|it| saved_seal(it).is_ok_and(|seal| seal.tag == cold.name));
        if file.is_none() {
            let what = format!(
                "replica {replica} encrypts its cold packs, and {} has no copy of their secret",
                dir.display()
            );
            ensure!(
                is_ignored,
                "{what}. Copy the file `identity` from its data directory there, under a new name, \
                 and run the round again. With `--ignore {replica}`, nobody can read its objects \
                 any more"
            );
            self.warn_once(&format!("{what}, which is ignored"));
        }
        Ok(file)
    }

    /// Whether an earlier round has destroyed the replica's copy. One that is silent may have it.
    fn is_wiped(&self, replica: ReplicaId, state: State) -> bool {
        let State::Begun(key) = state else { return false };
        let mut next = self.agreed.file.clone();
        next.replicas[replica.0 as usize].key = key;
        self.was_checked(replica, state) && answers(&self.session, &next, replica).is_ok()
    }

    /// What the replica says, and what the others do. Its own damage ends with its host.
    fn conditions_around(
        &self,
        replica: ReplicaId,
    ) -> anyhow::Result<(Said, BTreeMap<ReplicaId, Said>)> {
        let mut others = self.conditions()?;
        Ok((others.remove(&replica).unwrap_or(Said::Nothing), others))
    }

    fn conditions(&self) -> anyhow::Result<BTreeMap<ReplicaId, Said>> {
        let file = &self.agreed.file;
        self.session.conditions(file, file.cluster().ids(), CONDITION_TIMEOUT)
    }

    fn check_copies(&self, answers: &BTreeMap<ReplicaId, Said>) -> anyhow::Result<()> {
        for warning in copies::check(answers, self.options.ignore.map(ReplicaId))? {
            self.warn_once(&warning);
        }
        Ok(())
    }

    fn warn_once(&self, warning: &str) {
        if self.warned.borrow_mut().insert(warning.to_owned()) {
            eprintln!("warning: {warning}");
        }
    }

    fn state_bytes(&self) -> anyhow::Result<u64> {
        let capacity = self.session.read_capacity()?;
        Ok(capacity.used_bytes.saturating_add(capacity.used_memory_bytes))
    }

    /// Waits until the replica votes, and knows which blocks it lacks. Returns its last answer.
    fn await_state(&self, replica: ReplicaId) -> anyhow::Result<Said> {
        let (file, state_bytes) = (self.session.agreed()?.file, self.state_bytes()?);
        let mut patience = Patience::new(self.options.patience, state_bytes);
        let (started, mut next_report, mut stored_bytes) = (Instant::now(), REPORT_PERIOD, 0);
        let mut pause = PERIOD;
        loop {
            let period = patience.left(started.elapsed()).min(PROGRESS_PERIOD);
            let votes = votes_within(&self.session, replica, period)?;
            let said = self.session.conditions(&file, [replica], CONDITION_TIMEOUT)?[&replica];
            let (now, mut is_done) = (started.elapsed(), false);
            if let Said::Condition(condition) = said {
                (is_done, stored_bytes) = (condition.has_state, condition.stored_bytes);
                patience.note(now, stored_bytes);
            }
            if votes {
                patience.note_vote(now);
                // Each question opens new connections.
                pause = PROGRESS_PERIOD.min(pause * 3 / 2);
            }
            let is_late = patience.left(now).is_zero();
            if votes && (is_done || is_late || self.options.ignore == Some(replica.0)) {
                return Ok(said);
            }
            ensure!(
                !is_late,
                "replica {replica} does not vote yet: its log says why. Run the round again to go \
                 on waiting"
            );
            if now >= next_report {
                next_report = now + REPORT_PERIOD;
                let (stored, all) = (stored_bytes >> 20, state_bytes >> 20);
                let what = if votes {
                    format!("does not say yet what it lacks; `--ignore {replica}` omits this wait")
                } else {
                    format!("says that it has {stored} of about {all} MiB")
                };
                self.report(replica, &format!("{what}; `--patience` sets a limit"));
            }
            sleep(pause.min(patience.left(now)));
        }
    }

    /// Has the replica's host set up anew with a new key, and the cluster accept that.
    fn give_key(&self, replica: ReplicaId) -> anyhow::Result<()> {
        let Refresh { dir, run, days, patience, .. } = self.options;
        let mut next = self.agreed.file.clone();
        let known = next.replicas[replica.0 as usize];
        let new = replace_replica(dir, replica, None, *days)?;
        let mark = self.checked_mark(replica);
        fs::write(&mark, self.mark_of(replica, new.key))
            .with_context(|| format!("cannot write {}", mark.display()))?;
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
            ensure!(started.elapsed() < patience.unwrap_or(patience::USUAL), silent);
            sleep(PERIOD);
        }
        // Whoever has the keys of several replicas can forge the answers of the cluster.
        forget_keys(dir, replica)?;
        submit(&self.session, replica, Some(new.key), new.address, Some(known.key))
    }

    /// Like [`Self::tell`], for what a log must have even beside JSON.
    fn report(&self, replica: ReplicaId, what: &str) {
        if self.options.json {
            eprintln!("replica {replica} {what}");
        }
        self.tell(replica, what);
    }

    fn tell(&self, replica: ReplicaId, what: &str) {
        if !self.options.json {
            println!("replica {replica} {what}");
        }
    }
}
