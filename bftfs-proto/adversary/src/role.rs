//! The roles, by name.

use std::fmt;
use std::str::FromStr;

macro_rules! roles {
    ($($(#[$doc:meta])* $role:ident = $name:literal,)*) => {
        /// A way to be faulty.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Role {
            $($(#[$doc])* $role,)*
        }

        impl Role {
            /// Every role.
            pub const ALL: &[Self] = &[$(Self::$role),*];

            /// Its name, as on command lines.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$role => $name,)*
                }
            }
        }
    };
}

roles! {
    /// As primary, proposes two batches for one sequence number, one to each half of the backups;
    /// as backup, votes for every batch that any replica votes for.
    Equivocate = "equivocate",
    /// Receives everything and sends nothing.
    Silent = "silent",
    /// Sends nothing to one replica and to clients: the isolation attack on fast reads.
    SilentToOne = "silent-to-one",
    /// Delays everything to just below the timeout after which it would be suspected.
    Slow = "slow",
    /// Wrong digests in votes, DECIDED messages, checkpoints and replies.
    WrongVotes = "wrong-votes",
    /// MACs that are invalid for some receivers; invalid signatures under valid MACs.
    BadAuth = "bad-auth",
    /// Replays old messages and moves votes to other views.
    Replay = "replay",
    /// Random bytes, truncated messages, false lengths, counts above every limit.
    Garbage = "garbage",
    /// Proposes requests whose bodies nobody has, and withholds or damages the bodies that others
    /// fetch.
    WithholdBodies = "withhold-bodies",
    /// False VIEW-CHANGEs, also unprovoked ones.
    VcLies = "vc-lies",
    /// False NEW-VIEWs.
    BadNewView = "bad-new-view",
    /// Stale and forged certificates, and a flood of CHECKPOINTs.
    BadCheckpoint = "bad-checkpoint",
    /// Wrong and oversized blocks of state; stops serving blocks when most of the state is
    /// transferred.
    PoisonTransfer = "poison-transfer",
    /// Wrong and stale replies to fast reads, none to ordered requests.
    WrongReads = "wrong-reads",
    /// Answers fast reads as a lagging replica would, and makes the other replicas execute at
    /// different times.
    AnyAnswer = "any-answer",
    /// As primary, proposes times at the bounds, beyond them, or always the same.
    BadTime = "bad-time",
    /// As primary, adds all requests that it received recently to every batch, again and again.
    GiantBatches = "giant-batches",
    /// As primary, proposes empty batches at the end of the window, and all others late.
    FarProposals = "far-proposals",
    /// As primary, holds agreed time back by minutes and then lets it catch up by a second per
    /// batch.
    HeldTime = "held-time",
    /// Always claims that it lost its disk and needs a later view.
    FalseAwaits = "false-awaits",
    /// As primary, never orders the requests of one client, and reverses the order of the others.
    Starve = "starve",
    /// As primary, skips sequence numbers; votes only for the null batches that fill them.
    Gaps = "gaps",
    /// Offers an old state to lagging replicas and sends it one block at a time.
    Drip = "drip",
    /// Floods of FETCHes and CHECKPOINTs that cost more to process than to send.
    Flood = "flood",
    /// Tries to end every view: suspects every primary, votes for nothing, and reports no votes in
    /// view changes.
    Deserter = "deserter",
    /// As primary, sends two different NEW-VIEWs for one view, both valid.
    TwoNewViews = "two-new-views",
    /// Promises everything to clients that cache, recalls nothing, and answers before the others
    /// may.
    EmptyPromises = "empty-promises",
    /// Tells others, and those who slept above all, of members of its own. Signs that with the keys
    /// of machines that were replaced.
    FalseMembers = "false-members",
    /// Helps everybody to a quorum, and reports no votes in view changes.
    Turncoat = "turncoat",
    /// Answers clients shortly before they stop waiting for it.
    Linger = "linger",
    /// Withholds one answer whenever the last one that it withheld is forgiven.
    Fickle = "fickle",
    /// Sends nothing to clients, or nothing to replicas, in turns.
    OneSided = "one-sided",
    /// Right answers that name other phases, old views and foreign histories.
    FalseBasis = "false-basis",
    /// Sends digests at once, and full answers at 1 MB/s.
    Trickle = "trickle",
    /// Sends wrong results under the right digests.
    WrongBytes = "wrong-bytes",
    /// Claims to recover until it is the primary after many view changes, and then delays each
    /// request twice by almost the longest timeout.
    Usurper = "usurper",
    /// Makes itself the primary by such claims or by floods, proposes requests before they exist,
    /// withholds its own, and is just in time. The seed combines these moves anew for each view.
    Staller = "staller",
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The name is not that of a role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnknownRole(String);

impl fmt::Display for UnknownRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = Role::ALL.iter().map(|role| role.name()).collect();
        write!(f, "there is no role {:?}; the roles are {}", self.0, names.join(", "))
    }
}

impl std::error::Error for UnknownRole {}

impl FromStr for Role {
    type Err = UnknownRole;

    fn from_str(name: &str) -> Result<Self, UnknownRole> {
        let known = Self::ALL.iter().find(|role| role.name() == name);
        known.copied().ok_or_else(|| UnknownRole(name.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_role_is_found_by_its_name() {
        assert!(Role::ALL.iter().all(|role| role.to_string().parse() == Ok(*role)));
        assert!("honest".parse::<Role>().is_err());
    }
}
