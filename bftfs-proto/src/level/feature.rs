//! The table of all rules that depend on the level, except that an operation exists.
//!
//! Code asks for a rule by its name, and never compares a level with a number. What the file
//! service does in place of a rule of level 2 is in its module `level1`.

macro_rules! features {
    ($($level:literal $name:ident $rule:literal,)*) => {
        /// A rule that holds from a level on. It is for the packages of bftfs, not for programs.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Feature {
            $(#[doc = $rule] $name,)*
        }

        impl Feature {
            /// The level from which it holds. That of a released rule never changes.
            #[must_use]
            pub const fn level(self) -> u32 {
                match self {
                    $(Self::$name => $level,)*
                }
            }
        }
    };
}

features! {
    // Members and clients.
    2 BoundedOpenings "The opening of a session leaves numbers for the client's next key.",
    2 ClientChanges "A client's new key or rule ends or recalls its sessions and delegations.",
    2 RoomForRevocations "A client can be revoked although the registry is full.",
    2 FounderKeys "A change of a replica is checked against the keys of the founders.",
    2 FormerReplicas "The reports and sessions of a replica's former machine do not count.",
    2 LevelApprovals "The approval of a level is no request for a name.",
    2 SettledRise "The level does not rise by itself during a change of the members.",
    3 VersionedRise "No answer has a version from before its operation existed.",
    4 RecallingRise "The rise recalls all cached answers.",
    4 ParkedRequests "A request that lacks blocks waits unordered, and its client may cancel it.",
    4 SeveralRequests "An administrator has several requests, and learns why one has ended.",
    5 RevokedKeys "A revocation ends the client's sessions and its key, from a barrier on.",
    6 ExpiredSessions "A session that expires leaves a record of its last requests.",
    6 LongRequests "A request counts for a week, not a day.",
    6 EarlyReservations "Only the last request for a reservation needs its directory.",
    // Delegations.
    2 Budgets "A log has a budget, and a refused change ends the delegations of its session.",
    2 RoomRecalls "Holders return the room that is set aside for them when others need it.",
    2 GrantedRules "A delegation depends on the rule under which it was granted.",
    2 NamedReclaims "A replica names the grant that it reclaims.",
    2 HolderTimes "A new grant leaves the times of the holder's unsent changes alone.",
    2 UnsentNumbers "A holder can return a delegation whose numbers it has used and not sent.",
    2 ReadsOfDelegated "Replicas read in delegated files what their holder cannot change.",
    2 VersionedRecords "The records that a holder copies tell what they depend on.",
    2 EarlyHomes "A directory gets its range of numbers when it is made, also if not delegated.",
    2 IntactHomes "The way up from a directory in an intact home takes one step.",
    2 NumberGaps "Inode numbers are left out between ranges.",
    2 LongTurns "A delegation counts as used after 250 ms, not 20 ms.",
    3 LaterRanges "A home that has used up its inode numbers gets another range.",
    3 LockCustody "Operations on locks are refused while a session keeps those itself.",
    4 RisingTimes "No change in a log gets the time of one in an earlier log.",
    4 BoundedGrants "A grant reads a bounded number of records, and each takes a step.",
    6 Lanes "Logs have two lanes. A change in one gives a file a later ctime than it has.",
    6 LargeCustodies "A custody can end with as many locks as a file can have. Its answer says so.",
    // Files.
    2 RenamesAcrossRanges "A delegated rename finds a loop through directories of other ranges.",
    2 WhiteoutAcls "A whiteout needs room for the ACL that it inherits.",
    2 LimboClock "Every change advances the clock of unlinked files.",
    3 BlockEdits "A write-back edits each block once, not once for each run.",
    4 LostContents "A block can be marked as lost. What needs its bytes fails with EIO.",
    5 LostAttributes "So can the value of an extended attribute, unless it is an ACL.",
    6 CutsFromEnd "A truncation that takes several operations shortens its file with each.",
    6 StoredZeros "An allocation stores zeros, and so holds its room.",
    6 OpenRights "An open file keeps its rights if its client may act as the owner or as root.",
    // Snapshots and retention.
    4 RetainedOpens "An open for writing is refused if retention would refuse the writes.",
    4 FrozenTemporaries "A chmod also freezes a file that gets its retained name afterwards.",
    4 RetentionAttribute "A file tells of its retention in an extended attribute.",
    4 Authors "The client, key, user and time of each retained byte are recorded.",
    4 LoggedPast "The log has restores, and the snapshots that one administrator takes alone.",
    4 MorePlaces "Schedules have 512 places, not 192.",
    4 UnguardedLog "The changes of administrators are logged also if the cluster is not guarded.",
    5 LongPaths "Administrators can hold and erase a path of more than 4095 bytes.",
    5 ShownBalances "statfs shows a client its reservation, and those of others as used.",
    5 CountedRuns "A snapshot does not record the absence of later runs of authors.",
    6 Seals "The owner of a retained file can end its grace and freeze it.",
    6 RemovedNames "The time at which a client removes a retained name is recorded.",
    // Storage.
    3 RecordedMemory "A checkpoint records the memory that the keys of the service take.",
    3 LastingShortage "The report of a nearly full disk outlasts the session that made it.",
    // These go by the level at which the cluster began.
    2 ComparedSettings "Replicas whose cluster files differ in a setting refuse each other.",
    2 Restores "A cluster can begin with a backup, or with an archive of a higher level.",
    6 ClosedRestores "A cluster that begins with a backup or archive admits only its founders.",
    2 JointClusters "Several organisations can found a cluster.",
}

impl Feature {
    /// Whether it holds at this level.
    #[must_use]
    pub const fn holds_at(self, level: u32) -> bool {
        self.level() <= level
    }
}
