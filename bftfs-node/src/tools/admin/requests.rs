//! The requests that wait or have ended, what a change does to them, and `admin withdraw`.

use std::collections::BTreeSet;

use anyhow::{Context as _, bail, ensure};
use bftfs_fs::approvals::{ASKERS_MAX, Ending, WAITING_BYTES_MAX, WAITING_MAX};
use bftfs_fs::history::HistoryQuestion;
use bftfs_fs::{AdminRequest, Errno, Operation, Outcome, Response, Time, approved_level};
use bftfs_net::Clock;
use bftfs_proto::auth::PublicKey;
use bftfs_proto::types::ClientId;
use bftfs_proto::{Digest, codec};
use clap::Args;

use super::approvals::Requested;
use super::{NO_ADMINISTRATOR, Session, Unconfirmed};

const SEE: &str = "`bftfs-node admin approvals`";
/// The length of a request's number, which is a digest in hexadecimal.
const NUMBER_DIGITS: usize = 2 * size_of::<Digest>();
/// How long a request that has ended is shown, except to an administrator who still misses it.
const SHOWN_SECS: i64 = 7 * 86_400;

#[derive(Args)]
#[group(multiple = false)]
pub(super) struct Withdraw {
    /// The numbers of the requests, from `approvals`
    #[arg(value_name = "CHANGE")]
    changes: Vec<String>,
    /// All of your requests
    #[arg(long)]
    all: bool,
    /// Those that have ended without effect. This stops the warning about them
    #[arg(long)]
    ended: bool,
}

/// A request whose change was not made.
pub(super) struct Ended {
    pub(super) request: AdminRequest,
    pub(super) time: Time,
    ending: Ending,
}

impl Ended {
    /// A word for scripts, and a clause for people.
    pub(super) fn reason(&self) -> (&'static str, &'static str) {
        match self.ending {
            Ending::Expired => ("expired", "too few approved it within a day"),
            Ending::Replaced => ("replaced", "a later request about the same thing replaced it"),
            Ending::Outdated => ("outdated", "another change of the same thing was made"),
            Ending::Administrators => {
                ("administrators", "an administrator or the number of approvals was changed")
            }
            Ending::Restored => ("restored", "the backup of that time was restored"),
            _ => ("unknown", "this program does not know the reason"),
        }
    }

    fn is_missed_by(&self, id: ClientId) -> bool {
        self.request.administrator == id && self.ending != Ending::Replaced
    }
}

/// What administrators ask for.
pub(super) struct Requests {
    /// How many have to ask for the same.
    pub(super) needed: u32,
    /// The oldest first.
    pub(super) waiting: Vec<AdminRequest>,
    pub(super) ended: Vec<Ended>,
    /// The cluster has level 4.
    allows_several: bool,
}

impl Requests {
    /// How many ask for this change beside `own`.
    pub(super) fn others(&self, own: ClientId, change: &Operation) -> u32 {
        let others = self.waiting.iter().filter(|request| request.administrator != own);
        others.map(|request| u32::from(request.change == *change)).sum()
    }

    /// The clients that administrators ask for, each with its key.
    pub(super) fn clients(&self) -> impl Iterator<Item = (ClientId, Option<PublicKey>)> {
        self.waiting.iter().filter_map(|request| {
            let Operation::SetClient { client, record } = &request.change else { return None };
            Some((*client, record.key))
        })
    }

    /// Each change, with those who ask for it.
    pub(super) fn changes(&self) -> impl Iterator<Item = (&Operation, Vec<&AdminRequest>)> {
        let mut seen = BTreeSet::new();
        let new = self.waiting.iter().filter(move |request| seen.insert(request.digest()));
        new.map(|AdminRequest { change, .. }| {
            (change, self.waiting.iter().filter(|request| request.change == *change).collect())
        })
    }

    pub(super) fn with_ended(&self) -> impl Iterator<Item = &AdminRequest> {
        self.waiting.iter().chain(self.ended.iter().map(|it| &it.request))
    }

    pub(super) fn askers(&self) -> BTreeSet<ClientId> {
        self.waiting.iter().map(|it| it.administrator).collect()
    }

    fn of(&self, id: ClientId) -> impl DoubleEndedIterator<Item = &AdminRequest> {
        self.waiting.iter().filter(move |it| it.administrator == id)
    }

    /// For each request of an administrator, a number that stands for it and all its earlier ones.
    pub(super) fn joint_numbers(&self, id: ClientId) -> Vec<Digest> {
        let chain = self.of(id).scan(Digest::of(b"bftfs requests"), |last, request| {
            *last = Digest::of(&codec::encode(&(*last, request)));
            Some(*last)
        });
        chain.collect()
    }

    /// The waiting changes that a number stands for.
    pub(super) fn named(&self, number: Digest) -> anyhow::Result<Vec<&Operation>> {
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

/// Reads the numbers of requests. The manual's examples are shortened, and are refused.
pub(super) fn parse_numbers(texts: &[String]) -> anyhow::Result<Vec<Digest>> {
    let parse = |text: &String| match blake3::Hash::from_hex(text) {
        Ok(hash) => Ok(Digest(hash.into())),
        Err(_) => bail!(
            "{text:?} is not the number of a request: copy all {NUMBER_DIGITS} digits from {SEE}"
        ),
    };
    texts.iter().map(parse).collect()
}

/// Whether two requests are for one change. A revocation is recorded as the record it leads to.
fn is_same(recorded: &AdminRequest, sent: &AdminRequest) -> bool {
    let Operation::RevokeClient { client: id } = sent.change else {
        return recorded.digest() == sent.digest();
    };
    matches!(&recorded.change, Operation::SetClient { client, record }
        if *client == id && record.rule.is_none())
}

/// Gives the approval of a level the change that it means.
fn as_meant(mut request: AdminRequest) -> AdminRequest {
    if let Some(level) = approved_level(&request) {
        request.change = Operation::RaiseLevel { level };
    }
    request
}

impl Session {
    pub(super) fn requests(&self) -> anyhow::Result<Requests> {
        let answer = match self.send(Operation::AskHistory(HistoryQuestion::Requests))? {
            Err(Errno::EOPNOTSUPP) => self.send(Operation::ListRequests)?,
            answer => answer,
        };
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

    /// Warns of this administrator's requests that have ended. Any error is left to the command.
    pub(super) fn remind(&self) {
        let ended = self.requests().map(|all| all.ended).unwrap_or_default();
        let count = ended.iter().filter(|it| it.is_missed_by(self.id)).count();
        if count > 0 {
            eprintln!(
                "warning: {count} of your earlier requests ended without effect: see {SEE}. Ask \
                 again, or run `bftfs-node admin withdraw --ended`"
            );
        }
    }

    /// Has a change made or recorded. Warns of likely slips, and of the requests that it ends.
    pub(super) fn change(&self, change: &Operation) -> anyhow::Result<Outcome> {
        let before = self.requests()?;
        let slips = self.slips(change, &before)?;
        let response = match self.send(change.clone())? {
            Err(Errno::E2BIG) => bail!(
                "your request was not recorded: an administrator can have {WAITING_MAX} waiting, \
                 of {} KiB together, and {ASKERS_MAX} administrators can have any. Have some \
                 approved, or withdraw some; see {SEE}",
                WAITING_BYTES_MAX >> 10
            ),
            Err(errno) => return Ok(Err(errno)),
            Ok(response) => response,
        };
        let sent =
            AdminRequest { administrator: self.id, change: change.clone(), until: Time::default() };
        let others: Vec<_> = before.waiting.iter().filter(|it| !is_same(it, &sent)).collect();
        let waits = matches!(response, Response::Requested { .. });
        let unknown = |error: &anyhow::Error| {
            eprintln!("warning: cannot tell whether this has ended other requests: {error:#}");
        };
        let look = || {
            let after = self.requests().inspect_err(unknown)?;
            self.name_ended(&others, &after, waits).unwrap_or_else(|error| unknown(&error));
            anyhow::Ok(after)
        };
        let Response::Requested { asked, needed } = response else {
            if !others.is_empty() {
                // The change is made, even if this fails.
                drop(look());
            }
            slips.iter().for_each(|slip| slip.warn(None));
            return Ok(Ok(response));
        };
        let after = look().context(Unconfirmed)?;
        let change = after.of(self.id).find(|it| is_same(it, &sent)).unwrap_or(&sent).digest();
        let requested = Requested { asked, needed, change };
        slips.iter().for_each(|slip| slip.warn(Some(&requested)));
        Err(requested.into())
    }

    /// Names those of some requests that have just ended, beside a change that `waits` or is made.
    fn name_ended(
        &self,
        some: &[&AdminRequest],
        now: &Requests,
        waits: bool,
    ) -> anyhow::Result<()> {
        let gone: Vec<_> = some.iter().copied().filter(|it| !now.waiting.contains(it)).collect();
        if gone.is_empty() {
            return Ok(());
        }
        let review = self.review(gone.iter().map(|it| &it.change))?;
        for request in gone {
            let why = match now.ended.iter().find(|it| it.request == *request) {
                Some(ended) => ended.reason().1,
                // Another command has made or withdrawn it.
                None if now.allows_several => continue,
                None if waits && request.administrator == self.id => {
                    "below level 4, an administrator has only one at a time"
                }
                None if request.administrator == self.id => {
                    "below level 4, even an approval replaces it"
                }
                None => "it ended with this change, or at the same moment",
            };
            let (name, what) =
                (review.name(request.administrator), review.summary(&request.change));
            eprintln!(
                "warning: this request of {name} no longer waits ({why}). If it is still wanted, \
                 ask for it again:\n    {what}"
            );
        }
        Ok(())
    }

    pub(super) fn withdraw(&self, which: &Withdraw) -> anyhow::Result<()> {
        let all = self.requests()?;
        let own = || all.with_ended().filter(|it| it.administrator == self.id);
        let chosen: Vec<_> = if which.all || which.ended {
            own().filter(|it| which.all || !all.waiting.contains(it)).collect()
        } else if which.changes.is_empty() {
            let expired = own().next().filter(|_| !all.allows_several);
            all.of(self.id).next_back().or(expired).into_iter().collect()
        } else {
            let numbers = parse_numbers(&which.changes)?;
            if let Some(number) = numbers.iter().find(|n| !own().any(|it| it.digest() == **n)) {
                bail!("you have no request {number}, so none was withdrawn: see {SEE}");
            }
            own().filter(|it| numbers.contains(&it.digest())).collect()
        };
        let nothing =
            if which.ended { "no request of yours has ended" } else { "you ask for nothing" };
        ensure!(!chosen.is_empty(), nothing);
        let (review, mut late) = (self.review(chosen.iter().map(|it| &it.change))?, Vec::new());
        for request in chosen {
            let (change, what) = (request.digest(), review.summary(&request.change));
            let one = Operation::WithdrawRequest { change };
            match self.send(if all.allows_several { one } else { Operation::Withdraw })? {
                Ok(_) => println!("your request was withdrawn\n    {what}"),
                Err(Errno::ENOENT) => late.push(what),
                Err(errno) => bail!("your request was not withdrawn: {errno}"),
            }
        }
        ensure!(late.is_empty(), "made or withdrawn meanwhile: {}", late.join("; "));
        Ok(())
    }
}
