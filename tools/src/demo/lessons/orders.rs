//! The words that lessons are written in: members by their parts, orders, and the events to wait for.

/// A member by its part in the lesson.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Who {
    /// The one that led when the lesson began, also afterwards.
    Leader,
    Second,
    Third,
    /// The one that leads now.
    New,
}

/// An order.
#[derive(Clone, Copy, Debug)]
pub(super) enum Do {
    Kill(Who),
    Cut(Who),
    SlowDisk(Who),
    /// Messages take so many milliseconds longer.
    SlowNetwork(u64),
    LoseDisk(Who),
    Heal,
    Add,
    /// Write a key at a member, and wait for the answer.
    Put(Who, &'static str),
    PutValue(Who, &'static str, &'static str),
    /// Send writes to a member without waiting for answers. Other clients pause then, so that these entries stay in sight.
    Send(Who, &'static [&'static str]),
    /// Let the members that can talk to each other change their leader.
    ChangeLeader,
    /// Cut the leader off, on a network so slow that all others vote for themselves.
    SplitVote,
    ReadStale(Who, &'static str),
    ReadFresh(Who, &'static str),
    /// Write so many keys of so many bytes, or more, until the logs have dropped all that was before.
    Fill(Who, u64, usize),
    /// Write so many keys in all keyspaces at once, each by its leader.
    FillAll(u64),
    Keyspaces,
    /// Show the bytes of the newest write of a key.
    ShowBytes(Who, &'static str),
    FlipBit(Who),
    /// Create an empty SQL database, and open a session in it at a member.
    CreateDatabase(Who),
    /// Open another session instead.
    Connect(Who),
    /// Run and show a statement, which must have this result.
    Sql(&'static str, &'static str),
    /// Let these members lead the two ranges of the table `accounts`.
    LeadAccounts([Who; 2]),
}

/// The expected outcome of the orders.
#[derive(Clone, Copy, Debug)]
pub(super) enum Until {
    /// They are done.
    Now,
    /// Another member leads, and clients can write.
    NewLeader,
    /// The log of a member has the write of a key.
    Has(Who, &'static str),
    /// The new leader has another entry at the place where the old one has the write of this key.
    OtherEntry(&'static str),
    /// All follow the new leader, and no client finds this key.
    Absent(&'static str),
    /// A member said what its log lacks.
    Lacked(Who),
    /// A member took the whole state.
    TookState(Who),
    /// The last write took so many milliseconds, or less.
    TookAtLeast(u64),
    TookLessThan(u64),
    /// The two reads gave this: the one that may be stale, and the other.
    Found(&'static str, &'static str),
}
