//! What the simulation must find.

/// Known bugs that can be enabled, to prove that the simulation finds them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(
    not(feature = "simulation"),
    expect(dead_code, reason = "some bugs are only used by the simulation itself")
)]
pub enum Bug {
    /// Reads do not wait for acknowledged writes.
    ReadWithoutBarrier,
    /// A repeated request takes effect again.
    ForgetRequests,
    /// A repeated request takes effect again in a later session with the same id.
    ForgetEnds,
    /// A write whose outcome is unknown is reported as not done.
    DenyUnknown,
    /// The leader's wall clock is the cluster's time.
    TrustWallClock,
    /// Nodes accept calls from any data directory, so that an id can be used twice.
    AnyDirectory,
    /// Writes are acknowledged before they are on disk.
    AcknowledgeEarly,
    /// A vote is lost in a power cut.
    ForgetVote,
    /// The last write before a power cut is lost, although it was synced.
    LoseSynced,
    /// A node starts although its log has lost synced writes.
    IgnoreShortenedLog,
    /// The time in which all nodes were down ends sessions.
    CountOutages,
    /// The time without a majority ends sessions.
    CountLostMajorities,
    /// Nodes refuse messages from each other that are above their own limit.
    RefuseLargeMessages,
    /// Commands of several clients are refused together if one of them needs disk space.
    RefuseTogether,
    /// Only the number of entries limits the log, not their size.
    IgnoreLogSize,
    /// A commit takes effect although variables that it depends on have changed.
    IgnoreSeen,
    /// The leader changes the voters although no majority of the new ones responds.
    IgnoreMajority,
    /// A removed node stops although it still has a vote.
    StopEarly,
    /// A follower votes for a new leader although the old one has announced a lease.
    IgnoreLease,
    /// The leader answers reads from a lease that no majority has promised.
    ReadWithoutPromises,
    /// A heartbeat stream must open within one heartbeat interval.
    ExpectNearbyNodes,
    /// A node counts as healthy although its disk completes no writes.
    IgnoreStalledDisks,
    /// A leader counts as healthy although it commits nothing.
    IgnoreStalledCommits,
    /// An attempt of a job can write after its end.
    NoFence,
    /// A tool begins although its node does not know that it has the job.
    RunBeforeClaim,
    /// A late copy of a claim starts the next attempt of its job.
    ClaimWithoutPosition,
    /// A node that is cut off lets its repeatable attempts run on.
    KeepRunningWhenCutOff,
    /// A node counts its time without a leader from the last answer, not from the question.
    CountFromAnswer,
    /// A leader that has lost its majority or its term gives up the attempts of the nodes that it does not hear.
    GiveUpInOldTerm,
    /// The attempts that a node had before its restart never end.
    ForgetAttemptsAfterRestart,
    /// An atomic tool writes its changes in one command, and the end of its job in another.
    EndApartFromCommit,
}
