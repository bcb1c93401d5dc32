//! Faults that tests inject, to see that the simulator's checkers notice them.
//!
//! Without the feature `faults`, none can be injected.

macro_rules! faults {
    ($($(#[$doc:meta])* $fault:ident = $name:literal;)*) => {
        /// A rule that a file client can be made to violate.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[cfg_attr(not(feature = "faults"), expect(unreachable_pub, reason = "not exported"))]
        pub enum FileFault {
            $($(#[$doc])* $fault,)*
        }

        #[cfg(feature = "faults")]
        impl FileFault {
            /// Every fault.
            pub const ALL: &[Self] = &[$(Self::$fault),*];

            /// Its name on command lines.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$fault => $name,)*
                }
            }
        }

        #[cfg(feature = "faults")]
        impl core::str::FromStr for FileFault {
            type Err = &'static str;

            fn from_str(name: &str) -> Result<Self, Self::Err> {
                let found = Self::ALL.iter().copied().find(|fault| fault.name() == name);
                found.ok_or(concat!("the faults are:", $(" ", $name),*))
            }
        }
    };
}

faults! {
    /// A release that has waited is sent although its file is open again (0.2.0).
    ReleaseOpen = "release-open";
    /// An open does not wait for the release of its file that is under way (0.2.0).
    OvertakeRelease = "overtake-release";
    /// A file that may be kept already is not held when another client unlinks it (0.2.0).
    TrustKept = "trust-kept";
    /// The same only after changes were lost, such as the unlink that kept it (0.2.0).
    TrustLostUnlink = "trust-lost-unlink";
    /// No fence follows a change that has timed out.
    NoFence = "no-fence";
    /// Orphans are not released if the operation that kept them had timed out.
    IgnoreLate = "ignore-late";
    /// The session is renewed only once.
    RenewOnce = "renew-once";
    /// An fsync does not wait for the log.
    EarlySync = "early-sync";
    /// Only the first fsync of a file reports a loss (Linux before 4.13).
    ReportToOne = "report-to-one";
    /// A handle does not note that it has reported a loss.
    ReportAgain = "report-again";
    /// A request for a lock that the replicas have queued counts as granted.
    GrantQueued = "grant-queued";
    /// The locks that the client has granted itself are not handed back to the replicas.
    ForgetLocalLocks = "forget-local-locks";
    /// Files stay usable when their locks end with the session.
    KeepLostLocks = "keep-lost-locks";
    /// The user of a lost exclusive lock can still change other files.
    WorkWithoutLock = "work-without-lock";
    /// A wait for a lock relies on its notification.
    NoPolls = "no-polls";
    /// The replicas are not told that a wait was cancelled.
    KeepWait = "keep-wait";
    /// A close does not mark the locks of its open file as pending release.
    NoPendingRelease = "no-pending-release";
    /// Calls do not wait for the atime updates of earlier reads.
    EarlyStat = "early-stat";
    /// A read returns the start of the piece that was fetched for it.
    PieceStart = "piece-start";
    /// Read-ahead updates atime.
    PrefetchAtime = "prefetch-atime";
    /// A scan asks for the attributes that a listing omits, which are those of delegations.
    PrefetchDelegated = "prefetch-delegated";
    /// Read-ahead begins far beyond the read.
    FarAhead = "far-ahead";
    /// Operations do not wait for the appends that were acknowledged.
    #[cfg_attr(not(feature = "faults"), expect(dead_code, reason = "only `breaking` names it"))]
    OvertakeAppends = "overtake-appends";
    /// A close waits for no writes.
    EarlyClose = "early-close";
    /// A call that makes, removes or moves a name in a delegation returns before it is sent.
    EarlyNames = "early-names";
    /// So do other changes, such as a chmod or a truncation.
    EarlyAttributes = "early-attributes";
    /// An unlock that the client grants itself waits for no writes.
    EarlyUnlock = "early-unlock";
    /// Unsent writes vanish with their delegation.
    DropUnsent = "drop-unsent";
    /// They are sent again without a condition.
    ResendUnchecked = "resend-unchecked";
    /// They are sent again although the replicas may have them.
    ResendUnsettled = "resend-unsettled";
}
