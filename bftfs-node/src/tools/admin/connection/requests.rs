//! Reads the requests that wait or have ended, and the log of those whose changes were made.

use std::collections::BTreeSet;

use anyhow::bail;
use bftfs_fs::approvals::Ending;
use bftfs_fs::history::HistoryQuestion;
use bftfs_fs::{
    AdminLogEntry, AdminRequest, Errno, LEVEL, Operation, RegisteredClient, Response, Rule, Time,
    approved_level,
};
use bftfs_net::Clock;
use bftfs_proto::auth::PublicKey;
use bftfs_proto::types::ClientId;
use bftfs_proto::{Digest, codec};

use super::{NO_ADMINISTRATOR, Session};

pub(crate) const SEE: &str = "`bftfs-node admin approvals`";
/// How long a request that has ended is shown, except to an administrator who still misses it.
const SHOWN_SECS: i64 = 7 * 86_400;

/// A request whose change was not made.
pub(crate) struct Ended {
    pub(crate) request: AdminRequest,
    pub(crate) time: Time,
    ending: Ending,
}

impl Ended {
    /// A word for scripts, and a clause for people.
    pub(crate) fn reason(&self) -> (&'static str, &'static str) {
        match self.ending {
            Ending::Expired => ("expired", "too few approved it in time"),
            Ending::Replaced => ("replaced", "a later request about the same thing replaced it"),
            Ending::Outdated => ("outdated", "another change of the same thing was made"),
            Ending::Administrators => {
                ("administrators", "an administrator or the number of approvals was changed")
            }
            Ending::Restored => ("restored", "the backup of that time was restored"),
            Ending::Displaced => ("displaced", "a request of another kind needed its place"),
        }
    }

    pub(crate) fn is_missed_by(&self, id: ClientId) -> bool {
        self.request.administrator == id && self.ending != Ending::Replaced
    }
}

/// What administrators ask for.
pub(crate) struct Requests {
    /// How many have to ask for the same.
    pub(crate) needed: u32,
    /// The oldest first.
    pub(crate) waiting: Vec<AdminRequest>,
    pub(crate) ended: Vec<Ended>,
    /// The cluster has level 4.
    pub(crate) allows_several: bool,
}

impl Requests {
    /// How many ask for this change beside `own`.
    pub(crate) fn others(&self, own: ClientId, change: &Operation) -> u32 {
        let others = self.waiting.iter().filter(|request| request.administrator != own);
        others.map(|request| u32::from(request.change == *change)).sum()
    }

    /// The clients that administrators ask for, each with its key.
    pub(crate) fn clients(&self) -> impl Iterator<Item = (ClientId, Option<PublicKey>)> {
        self.waiting.iter().filter_map(|it| it.change.client_record()).map(|(id, it)| (id, it.key))
    }

    /// Each change, with those who ask for it.
    pub(crate) fn changes(&self) -> impl Iterator<Item = (&Operation, Vec<&AdminRequest>)> {
        let mut seen = BTreeSet::new();
        let new = self.waiting.iter().filter(move |request| seen.insert(request.digest()));
        new.map(|AdminRequest { change, .. }| {
            (change, self.waiting.iter().filter(|request| request.change == *change).collect())
        })
    }

    pub(crate) fn with_ended(&self) -> impl Iterator<Item = &AdminRequest> {
        self.waiting.iter().chain(self.ended.iter().map(|it| &it.request))
    }

    pub(crate) fn askers(&self) -> BTreeSet<ClientId> {
        self.waiting.iter().map(|it| it.administrator).collect()
    }

    pub(crate) fn of(&self, id: ClientId) -> impl DoubleEndedIterator<Item = &AdminRequest> {
        self.waiting.iter().filter(move |it| it.administrator == id)
    }

    /// For each request of an administrator, a number that stands for it and all its earlier ones.
    pub(crate) fn joint_numbers(&self, id: ClientId) -> Vec<Digest> {
        let chain = self.of(id).scan(Digest::of(b"bftfs requests"), |last, request| {
            *last = Digest::of(&codec::encode(&(*last, request)));
            Some(*last)
        });
        chain.collect()
    }

    /// The waiting changes that a number stands for.
    pub(crate) fn named(&self, number: Digest) -> anyhow::Result<Vec<&Operation>> {
        let is_it = |digest: Digest| digest == number;
        if let Some(request) = self.waiting.iter().find(|it| is_it(it.digest())) {
            return Ok(vec![&request.change]);
        }
        for id in self.askers() {
            if let Some(last) = self.joint_numbers(id).into_iter().position(is_it) {
                return Ok(self.of(id).take(last + 1).map(|it| &it.change).collect());
            }
        }
        let why = self.ended.iter().rfind(|it| is_it(it.request.digest())).map_or(
            "it, or one of the requests that it stands for, was made or withdrawn or has ended",
            |it| it.reason().1,
        );
        bail!("nobody asks for {number}: {why}. See {SEE}")
    }
}

/// Gives the approval of a level the change that it means.
fn as_meant(mut request: AdminRequest) -> AdminRequest {
    if let Some(level) = approved_level(&request) {
        request.change = Operation::RaiseLevel { level };
    }
    request
}

impl Session {
    pub(crate) fn requests(&self) -> anyhow::Result<Requests> {
        let mut answer = self.send(Operation::AskHistory(HistoryQuestion::RequestsUpTo(LEVEL)))?;
        for older in [Operation::AskHistory(HistoryQuestion::Requests), Operation::ListRequests] {
            if answer == Err(Errno::EOPNOTSUPP) {
                answer = self.send(older)?;
            }
        }
        let (needed, requests, ended) = match answer {
            Ok(Response::AllRequests { needed, requests, ended }) => {
                (needed, requests, Some(ended))
            }
            Ok(Response::Requests { needed, requests }) => (needed, requests, None),
            Err(Errno::EPERM) => bail!(NO_ADMINISTRATOR),
            Err(errno) => bail!("cannot list the requests: {errno}"),
            Ok(_) => bail!("the replicas sent an unexpected reply"),
        };
        let (now, allows_several) = (Time::from(Clock::default().now().wall), ended.is_some());
        let (waiting, expired): (Vec<_>, _) =
            requests.into_iter().map(as_meant).partition(|it| it.until > now);
        let ended =
            ended.into_iter().flatten().map(|it| (it.time, as_meant(it.request), it.ending));
        let ended = ended
            .chain(expired.into_iter().map(|it| (it.until, it, Ending::Expired)))
            .map(|(time, request, ending)| Ended { request, time, ending })
            .filter(|it| it.is_missed_by(self.id) || it.time.sec > now.sec - SHOWN_SECS);
        Ok(Requests { needed, waiting, ended: ended.collect(), allows_several })
    }

    /// Whether the cluster is guarded, and its log after a number. `None` below level 2.
    pub(crate) fn read_log(
        &self,
        after: u64,
    ) -> anyhow::Result<Option<(bool, Vec<AdminLogEntry>)>> {
        match self.send(Operation::AdminLog { after })? {
            Ok(Response::AdminLog { guarded, entries }) => Ok(Some((guarded, entries))),
            Err(Errno::EOPNOTSUPP) => Ok(None),
            Err(Errno::EPERM) => bail!(NO_ADMINISTRATOR),
            Err(errno) => bail!("cannot read the log: {errno}"),
            Ok(_) => bail!("the replicas sent an unexpected reply"),
        }
    }

    pub(crate) fn is_guarded(&self) -> anyhow::Result<bool> {
        Ok(self.read_log(u64::MAX)?.is_some_and(|(guarded, _)| guarded))
    }

    /// The last rule that the log has of a client, or else that of the cluster file, if the log
    /// shows that the client had no other when it was revoked.
    pub(crate) fn logged_rule(&self, id: ClientId) -> anyhow::Result<Option<Rule>> {
        let (_, entries) = self.read_log(0)?.unwrap_or_default();
        let mut records = entries.iter().rev().filter_map(|entry| {
            let Operation::SetClient { client, record } = &entry.change else { return None };
            (*client == id).then_some(record)
        });
        let logged = records.clone().find_map(|record| record.rule.clone());
        // Every command that gives a client a rule also records its name.
        let was_never_set = records.any(|record| *record == RegisteredClient::default());
        let listed = self.file.clients.get(&id).filter(|_| was_never_set).map(|member| {
            let (admin, read_only) = (member.admin, self.file.is_joint());
            Rule { admin, read_only, ..Rule::default() }
        });
        Ok(logged.or(listed))
    }
}
