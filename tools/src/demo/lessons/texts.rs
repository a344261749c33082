//! The lessons as data: for each step the orders, the event to wait for, a text, and a question.
//!
//! Names and numbers in braces come from the run, so a text can say nothing that did not happen.

use super::orders::{Do, Until, Who};

/// One lesson.
#[derive(Debug)]
pub(in crate::demo) struct Lesson {
    pub(in crate::demo) title: &'static str,
    pub(super) steps: &'static [Step],
    /// Where the code and the paper of Raft say more.
    pub(super) closer: &'static str,
}

/// What happens at once, and is looked at together.
#[derive(Debug)]
pub(super) struct Step {
    pub(super) orders: &'static [Do],
    pub(super) until: Until,
    pub(super) text: &'static str,
    pub(super) ask: Option<Ask>,
    /// What the button for the next step says.
    pub(super) next: &'static str,
}

/// A question, with the place of its right answer.
#[derive(Debug)]
pub(super) struct Ask {
    pub(super) question: &'static str,
    pub(super) choices: [&'static str; 3],
    pub(super) right: usize,
    pub(super) why: &'static str,
}

const END: &str = "Done";
const BALANCES: &str = "SELECT id, balance FROM accounts ORDER BY id";
const LEAD_APART: Do = Do::LeadAccounts([Who::Leader, Who::Third]);

pub(in crate::demo) const LESSONS: [Lesson; 11] = [
    Lesson {
        title: "Who takes over when the leader dies?",
        closer: "raft-node/src/core/election.rs; Raft paper, section 5.2",
        steps: &[
            Step {
                orders: &[Do::Kill(Who::Leader)],
                until: Until::Now,
                text: "We killed the leader, {leader}. The followers are not notified; they just stop receiving heartbeats. Each waits \
                       for a random election timeout of one to two seconds. The first to time out asks for votes, and wins if a majority \
                       votes for it.",
                ask: Some(Ask {
                    question: "{third} has not voted yet. When does it still refuse {second}?",
                    choices: [
                        "When its own log is more up to date.",
                        "When it wants to lead itself.",
                        "Never: the first that asks gets the vote.",
                    ],
                    right: 0,
                    why: "Otherwise the new leader could be missing an acknowledged write.",
                }),
                next: "See who leads",
            },
            Step {
                orders: &[],
                until: Until::NewLeader,
                text: "{new} leads in term {term}, with the votes of {votes}. Clients waited for {gap}. Of {saved} acknowledged writes, \
                       {lost} were lost.",
                ask: None,
                next: "Restart {leader}",
            },
            Step {
                orders: &[Do::Heal],
                until: Until::Now,
                text: "{leader} has restarted with its old disk. It has learned of term {term} and now follows {new}.",
                ask: None,
                next: END,
            },
        ],
    },
    Lesson {
        title: "How does a write get to three disks?",
        closer: "raft-node/src/core/replication.rs; Raft paper, section 5.3",
        steps: &[
            Step {
                orders: &[Do::SlowNetwork(300), Do::Put(Who::Leader, "lesson")],
                until: Until::TookAtLeast(600),
                text: "We delayed all messages by 300 ms, so that you can watch. The leader {leader} appends your entry to its log and \
                       sends it to {second} and {third} at the same time. Each follower responds only after it has synced the entry to \
                       disk. Your write was acknowledged after {took}.",
                ask: Some(Ask {
                    question: "Why does {second} not respond immediately?",
                    choices: [
                        "The leader must hear from {third} first.",
                        "It could lose power, and with it an entry that it had confirmed.",
                        "It first asks the leader to validate the entry.",
                    ],
                    right: 1,
                    why: "Data that is not yet synced to disk is lost in a power failure.",
                }),
                next: "Remove the delay",
            },
            Step {
                orders: &[Do::Heal, Do::Put(Who::Leader, "lesson")],
                until: Until::TookLessThan(300),
                text: "Without the delay, the same write took {took}.",
                ask: None,
                next: END,
            },
        ],
    },
    Lesson {
        title: "When may a write be acknowledged?",
        closer: "raft-node/src/core/quorum.rs; Raft paper, section 5.3",
        steps: &[
            Step {
                orders: &[Do::SlowDisk(Who::Third), Do::Put(Who::Leader, "lesson")],
                until: Until::TookLessThan(400),
                text: "Each sync on {third} now takes half a second longer, but your write took only {took}. {leader} and {second} are a \
                       majority, so the leader did not wait for {third}.",
                ask: Some(Ask {
                    question: "Now the disk of {second} becomes just as slow. What happens to writes?",
                    choices: [
                        "They are as fast as before.",
                        "They are refused.",
                        "Each waits for one of the two slow disks.",
                    ],
                    right: 2,
                    why: "One disk is not a majority, however fast it is.",
                }),
                next: "Slow it and write",
            },
            Step {
                orders: &[Do::SlowDisk(Who::Second), Do::Put(Who::Leader, "lesson")],
                until: Until::TookAtLeast(500),
                text: "This write took {took}: it waited for one of the slow disks.",
                ask: Some(Ask {
                    question: "{third} loses its disk. Is an acknowledged write lost?",
                    choices: [
                        "Yes, if {third} was one of the two.",
                        "No: it was on at least two disks, so one still has it.",
                        "Only until {third} is back.",
                    ],
                    right: 1,
                    why: "That is why two members must store a write before it is acknowledged.",
                }),
                next: "Wipe the disk",
            },
            Step {
                orders: &[Do::Heal, Do::LoseDisk(Who::Third)],
                until: Until::Now,
                text: "{third} restarted with an empty disk. The others refused it, because it had forgotten its votes and the entries \
                       that it had confirmed. We removed it and added it again, and it copied all data from them. Of {saved} \
                       acknowledged writes, {lost} were lost.",
                ask: None,
                next: END,
            },
        ],
    },
    Lesson {
        title: "Which side wins a network partition?",
        closer: "raft-node/src/core/election.rs; Raft paper, section 5.4",
        steps: &[
            Step {
                orders: &[
                    Do::Cut(Who::Leader),
                    Do::Send(Who::Leader, &["x1", "x2", "x3"]),
                ],
                until: Until::Has(Who::Leader, "x3"),
                text: "We cut off the leader, {leader}, and sent it three more writes, x1 to x3. They are only on its own disk, so none \
                       of them was acknowledged. The other clients are paused, so that you can read the logs.",
                ask: Some(Ask {
                    question: "{second} and {third} cannot reach the leader. What do they do?",
                    choices: [
                        "They elect one of them: two of three are a majority.",
                        "They wait until {leader} is back.",
                        "Each serves its own clients.",
                    ],
                    right: 0,
                    why: "{leader} cannot form a majority by itself, so two leaders can never both commit writes.",
                }),
                next: "See who is elected",
            },
            Step {
                orders: &[],
                until: Until::OtherEntry("x1"),
                text: "{new} leads in term {term} and has appended new entries. The two logs now differ at entry {entry}.",
                ask: Some(Ask {
                    question: "The partition heals. What happens to {leader}’s three writes?",
                    choices: [
                        "{new} appends them after its own entries.",
                        "{leader} discards them and copies {new}’s entries.",
                        "Both stay, and clients see two versions.",
                    ],
                    right: 1,
                    why: "They were never acknowledged, so discarding them breaks no guarantee.",
                }),
                next: "Heal the partition",
            },
            Step {
                orders: &[Do::Heal],
                until: Until::Absent("x1"),
                text: "{leader} discarded its three writes and now has the entries of {new}. No client can read x1.",
                ask: Some(Ask {
                    question: "We cut the leader off again, and the others ask for votes at the same moment. Who wins?",
                    choices: [
                        "The one with the lower id.",
                        "Both, until they hear from each other.",
                        "Nobody: each has voted for itself.",
                    ],
                    right: 2,
                    why: "A member votes at most once per term.",
                }),
                next: "Split the vote",
            },
            Step {
                orders: &[Do::SplitVote],
                until: Until::Now,
                text: "A split vote is rare, so we forced one: {leader} is cut off, and messages take 1.5 s. {second} and {third} both \
                       asked for votes in term {split} before either received the other’s request. Each voted for itself, and nobody has \
                       a majority.",
                ask: None,
                next: "Remove the delay",
            },
            Step {
                orders: &[Do::SlowNetwork(0)],
                until: Until::NewLeader,
                text: "Each candidate waited for a new random timeout, and one timed out first: {new} leads in term {term}, with the \
                       votes of {votes}. Term {split} never had a leader.",
                ask: None,
                next: END,
            },
        ],
    },
    Lesson {
        title: "How do diverged logs converge?",
        closer: "raft-node/src/core/replication.rs; Raft paper, section 5.3",
        steps: &[
            Step {
                orders: &[
                    Do::Cut(Who::Leader),
                    Do::Send(Who::Leader, &["y1", "y2"]),
                    Do::ChangeLeader,
                ],
                until: Until::OtherEntry("y1"),
                text: "We cut off the leader, {leader}. It has two entries that no other member has. The others continued, first under \
                       one leader and then under another. {new} now leads in term {term}, and does not know that the logs diverge at \
                       entry {entry}.",
                ask: Some(Ask {
                    question: "The partition heals, and {new} sends its newest entry. Can {leader} accept it?",
                    choices: [
                        "Yes, after its own entries.",
                        "Yes, in place of its last entry.",
                        "No: it is missing the preceding entry.",
                    ],
                    right: 2,
                    why: "The leader sends entries with the index and term of the preceding entry, and the follower must have that entry.",
                }),
                next: "Heal the partition",
            },
            Step {
                orders: &[Do::Heal],
                until: Until::Lacked(Who::Leader),
                text: "{new} referred to entry {lacked}, which {leader} does not have, so {leader} rejected the message. {new} went back \
                       to the last entry on which both logs agree, and sent everything after it. The entries that only {leader} had were \
                       truncated.",
                ask: Some(Ask {
                    question: "Can an acknowledged write be truncated like this?",
                    choices: [
                        "Yes, if its leader is cut off right afterwards.",
                        "No: a leader needs a majority, and some member of any majority has the write.",
                        "Yes, but its client is notified.",
                    ],
                    right: 1,
                    why: "A member that has the write never votes for a candidate that is missing it.",
                }),
                next: END,
            },
        ],
    },
    Lesson {
        title: "What if a member needs entries that are gone?",
        closer: "multiraft/src/transfer.rs; Raft paper, section 7",
        steps: &[
            Step {
                orders: &[Do::Kill(Who::Third), Do::Fill(Who::Leader, 6_500, 4_096)],
                until: Until::Now,
                text: "We stopped {third} and then wrote {filled} entries of 4 KiB each. A log cannot grow forever: the others keep only \
                       the newest 5,000 entries, and {third} needs older ones.",
                ask: Some(Ask {
                    question: "What does {third} receive when it restarts?",
                    choices: [
                        "A snapshot of the state, then the log after it.",
                        "The newest 5,000 entries.",
                        "Nothing: it must be removed and added again.",
                    ],
                    right: 0,
                    why: "A snapshot contains the effect of every entry up to its index.",
                }),
                next: "Start it",
            },
            Step {
                orders: &[Do::Heal],
                until: Until::TookState(Who::Third),
                text: "It received a snapshot as of entry {index}, in {pieces} chunks, and then the log after that entry.",
                ask: Some(Ask {
                    question: "{third} crashes halfway through the transfer. What does it receive after a restart?",
                    choices: [
                        "All chunks again.",
                        "Only the missing chunks.",
                        "The newest entries.",
                    ],
                    right: 1,
                    why: "The chunks that it has already received are on its disk.",
                }),
                next: END,
            },
        ],
    },
    Lesson {
        title: "How does a cluster add a member safely?",
        closer: "raft-node/src/core/change.rs; Raft paper, section 6",
        steps: &[Step {
            orders: &[Do::Add],
            until: Until::Now,
            text: "{fourth} had no vote until it had nearly caught up with the log. The cluster then passed through a joint \
                   configuration, in which each decision needed a majority of both the old and the new voters. There are now {voters} \
                   voters.",
            ask: Some(Ask {
                question: "Do four members tolerate more failures than three?",
                choices: [
                    "Yes, two.",
                    "No: a majority is three, so only one may fail.",
                    "Yes, as long as the leader survives.",
                ],
                right: 1,
                why: "If two of four were enough, both halves of a partition could commit writes. That is why clusters have three or \
                      five members.",
            }),
            next: END,
        }],
    },
    Lesson {
        title: "Why does a read need a majority?",
        closer: "raft-node/src/core/read.rs; Raft paper, section 8",
        steps: &[
            Step {
                orders: &[Do::PutValue(Who::Leader, "k", "1"), Do::Cut(Who::Leader)],
                until: Until::NewLeader,
                text: "The key k had the value 1 when we cut off the leader, {leader}. Now {new} leads.",
                ask: Some(Ask {
                    question: "We write 2 through {new}, then read k from {leader}. What should it return?",
                    choices: [
                        "1: that is what it has.",
                        "2.",
                        "Nothing, while it cannot reach the others.",
                    ],
                    right: 2,
                    why: "It cannot know whether a newer value exists.",
                }),
                next: "Write and read",
            },
            Step {
                orders: &[
                    Do::PutValue(Who::New, "k", "2"),
                    Do::ReadStale(Who::Leader, "k"),
                    Do::ReadFresh(Who::Leader, "k"),
                ],
                until: Until::Found("1", "no response"),
                text: "We read from {leader} twice. The serializable read, which may be stale, returned {stale}. The linearizable read \
                       needs a majority to confirm the leader, and got {fresh}. That is better than a wrong value.",
                ask: Some(Ask {
                    question: "Which of the two does `etcdctl get` use by default?",
                    choices: [
                        "The serializable read; it is faster.",
                        "The linearizable read.",
                        "Serializable at a follower, linearizable at the leader.",
                    ],
                    right: 1,
                    why: "Reads are linearizable by default; `--consistency=s` requests a serializable read.",
                }),
                next: "Heal",
            },
            Step {
                orders: &[Do::Heal, Do::ReadFresh(Who::Leader, "k")],
                until: Until::Found("1", "2"),
                text: "{leader} can reach the others again, and returns {fresh}.",
                ask: None,
                next: END,
            },
        ],
    },
    Lesson {
        title: "What exactly is on the disk?",
        closer: "docs/internals/format.md; raft-log/src/log/check",
        steps: &[
            Step {
                orders: &[
                    Do::PutValue(Who::Leader, "greeting", "hello"),
                    Do::ShowBytes(Who::Third, "greeting"),
                ],
                until: Until::Now,
                text: "We wrote hello to the key greeting. These are the {bytes} bytes that {third} stored for it, in the file {file}.",
                ask: Some(Ask {
                    question: "One of these bits flips. What detects it?",
                    choices: [
                        "Nothing, until a client reads the key.",
                        "The batch checksum, when the batch is next read.",
                        "The disk.",
                    ],
                    right: 1,
                    why: "Disks do not always detect corruption, so every batch and every record has a checksum.",
                }),
                next: "Flip one in a copy",
            },
            Step {
                orders: &[Do::FlipBit(Who::Third)],
                until: Until::Now,
                text: "We flipped a bit in a copy of the log. `flotilla log verify` reports: {verdict}",
                ask: Some(Ask {
                    question: "Suppose the bit flips on the real disk of {third}. Who repairs it?",
                    choices: [
                        "{leader} and {second}; {third} does not vote until it is repaired.",
                        "Nobody: the data is lost.",
                        "{third}, from its last backup.",
                    ],
                    right: 0,
                    why: "Together they have every acknowledged write.",
                }),
                next: END,
            },
        ],
    },
    Lesson {
        title: "How can one disk serve many Raft groups?",
        closer: "multiraft/src/host.rs",
        steps: &[
            Step {
                orders: &[Do::Keyspaces],
                until: Until::Now,
                text: "We created two more keyspaces, each with its own Raft group: {leader} leads the original keyspace, {second} leads \
                       orders, and {third} leads stock. Each member still has a single log on its disk.",
                ask: Some(Ask {
                    question: "{second} dies. Which groups stop?",
                    choices: [
                        "All three, for a second or two.",
                        "None.",
                        "The one that it leads, for a second or two.",
                    ],
                    right: 2,
                    why: "The other groups still have a leader and a majority.",
                }),
                next: "Write to all three",
            },
            Step {
                orders: &[Do::FillAll(2_000)],
                until: Until::Now,
                text: "Three groups with three leaders share one log on each disk. One sync covers everything that the groups wrote \
                       since the previous sync: {each} entries per sync just now. An idle group sends no messages.",
                ask: None,
                next: END,
            },
        ],
    },
    Lesson {
        title: "Does a SQL transfer survive a leader's death?",
        closer: "docs/manual/sql.md; docs/internals/transactions.md",
        steps: &[
            Step {
                orders: &[
                    Do::CreateDatabase(Who::Second),
                    Do::Sql(
                        "CREATE TABLE accounts (id int PRIMARY KEY, balance int)",
                        "CREATE TABLE",
                    ),
                    Do::Sql(
                        "INSERT INTO accounts VALUES (1, 100), (2000, 100)",
                        "INSERT 0 2",
                    ),
                    Do::Sql("ALTER TABLE accounts SPLIT AT VALUES (1000)", "ALTER TABLE"),
                    LEAD_APART,
                ],
                until: Until::Now,
                text: "We connected to {second}, and put two accounts into different ranges. Each range is a Raft group: {leader} leads \
                       the range of account 1, and {third} that of account 2000.",
                ask: None,
                next: "Begin a transfer",
            },
            Step {
                orders: &[
                    Do::Sql("BEGIN", "BEGIN"),
                    Do::Sql(
                        "UPDATE accounts SET balance = balance - 30 WHERE id = 1",
                        "UPDATE 1",
                    ),
                ],
                until: Until::Now,
                text: "Our transaction on {second} has taken 30 from account 1, and has not yet paid it into account 2000.",
                ask: Some(Ask {
                    question: "We kill {leader}, which leads the range of account 1. What becomes of the transfer?",
                    choices: [
                        "The first update dies with {leader}; only the second commits.",
                        "It waits for a new leader, and then commits both updates.",
                        "It cannot commit until {leader} is back.",
                    ],
                    right: 1,
                    why: "{second} keeps the writes until COMMIT, and both ranges still have a majority.",
                }),
                next: "Kill it, and finish the transfer",
            },
            Step {
                orders: &[
                    // Leaders may have changed while the question was open.
                    LEAD_APART,
                    Do::Kill(Who::Leader),
                    Do::Sql(
                        "UPDATE accounts SET balance = balance + 30 WHERE id = 2000",
                        "UPDATE 1",
                    ),
                    Do::Sql("COMMIT", "COMMIT"),
                    Do::Sql(BALANCES, "1|70, 2000|130"),
                ],
                until: Until::Now,
                text: "We killed {leader} and continued at once. These statements took {step}, including the election. The commit is \
                       atomic across both ranges, so the sum is still 200.",
                ask: None,
                next: "Restart {leader}",
            },
            Step {
                orders: &[
                    Do::Heal,
                    Do::Connect(Who::Leader),
                    Do::Sql(BALANCES, "1|70, 2000|130"),
                ],
                until: Until::Now,
                text: "{leader} was down during the commit, yet a new session on it sees the whole transfer. The table stays in the \
                       database lesson, where you can query it with `flotilla sql -d lesson` or psql.",
                ask: None,
                next: END,
            },
        ],
    },
];
