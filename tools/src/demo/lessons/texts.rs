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

pub(in crate::demo) const LESSONS: [Lesson; 10] = [
    Lesson {
        title: "Who takes over when the leader dies?",
        closer: "raft-node/src/core/election.rs; Raft paper, section 5.2",
        steps: &[
            Step {
                orders: &[Do::Kill(Who::Leader)],
                until: Until::Now,
                text: "{leader} led, and its process is gone. Nobody tells the others; they only stop hearing from it. Each waits for a time \
                       of its own, one to two seconds. The first whose time is up asks for votes, and a majority is enough.",
                ask: Some(Ask {
                    question: "{third} has not voted yet. When does it still refuse {second}?",
                    choices: [
                        "When its own log is newer.",
                        "When it wants to lead itself.",
                        "Never: the first that asks gets the vote.",
                    ],
                    right: 0,
                    why: "Else a leader could lack a write that was saved.",
                }),
                next: "See who leads",
            },
            Step {
                orders: &[],
                until: Until::NewLeader,
                text: "{new} leads in term {term}, with the votes of {votes}. Clients waited for {gap}. Of {saved} saved writes {lost} are lost.",
                ask: None,
                next: "Start {leader} again",
            },
            Step {
                orders: &[Do::Heal],
                until: Until::Now,
                text: "{leader} runs again on the disk that it had. It has heard of term {term}, and follows {new}.",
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
                text: "Messages take 300 ms longer now, so that you can watch. The leader {leader} writes your entry to its log, and sends it to \
                       {second} and {third} at the same moment. Each answers once the entry is on its disk, not before. After {took} you were told \
                       “saved”.",
                ask: Some(Ask {
                    question: "Why does {second} not answer at once?",
                    choices: [
                        "The leader has to hear {third} first.",
                        "It could lose power, and would have promised what it does not have.",
                        "It asks the leader whether the entry is right.",
                    ],
                    right: 1,
                    why: "What is not on disk yet is gone after a power cut.",
                }),
                next: "At full speed",
            },
            Step {
                orders: &[Do::Heal, Do::Put(Who::Leader, "lesson")],
                until: Until::TookLessThan(300),
                text: "The same way, without our delay: {took}.",
                ask: None,
                next: END,
            },
        ],
    },
    Lesson {
        title: "When may a client be told “saved”?",
        closer: "raft-node/src/core/quorum.rs; Raft paper, section 5.3",
        steps: &[
            Step {
                orders: &[Do::SlowDisk(Who::Third), Do::Put(Who::Leader, "lesson")],
                until: Until::TookLessThan(400),
                text: "The disk of {third} needs half a second more for each write, and yours took {took}, as before: {leader} and {second} are two \
                       of three.",
                ask: Some(Ask {
                    question: "Now the disk of {second} becomes as slow. What about writes?",
                    choices: [
                        "They go on as before.",
                        "They are refused.",
                        "Each waits for one of the two slow disks.",
                    ],
                    right: 2,
                    why: "One disk is no majority, however quick it is.",
                }),
                next: "Slow it, and write",
            },
            Step {
                orders: &[Do::SlowDisk(Who::Second), Do::Put(Who::Leader, "lesson")],
                until: Until::TookAtLeast(500),
                text: "This write took {took}: it waited for one of the slow disks.",
                ask: Some(Ask {
                    question: "{third} loses its disk. Is a saved write gone?",
                    choices: [
                        "Yes, if {third} was one of the two.",
                        "No: it was on two disks at least, so one still has it.",
                        "Only until {third} is back.",
                    ],
                    right: 1,
                    why: "That is why two have to have it before a client hears “saved”.",
                }),
                next: "Lose the disk, and see",
            },
            Step {
                orders: &[Do::Heal, Do::LoseDisk(Who::Third)],
                until: Until::Now,
                text: "{third} came with an empty disk, and the others refused it: it had lost what it voted and acknowledged. So it was removed, \
                       added again, and got all from them. Of {saved} saved writes {lost} are lost.",
                ask: None,
                next: END,
            },
        ],
    },
    Lesson {
        title: "Which side is right after a cut?",
        closer: "raft-node/src/core/election.rs; Raft paper, section 5.4",
        steps: &[
            Step {
                orders: &[
                    Do::Cut(Who::Leader),
                    Do::Send(Who::Leader, &["x1", "x2", "x3"]),
                ],
                until: Until::Has(Who::Leader, "x3"),
                text: "{leader} led, and we cut it off. We sent it three more writes, x1 to x3. They are on its disk, and on no other. So nobody was \
                       told “saved”. Other clients pause, so that you can read the logs.",
                ask: Some(Ask {
                    question: "{second} and {third} hear no leader. What do they do?",
                    choices: [
                        "They elect one of them: two of three are a majority.",
                        "They wait until {leader} is back.",
                        "Each serves its own clients.",
                    ],
                    right: 0,
                    why: "{leader} alone can never have a majority, so there are never two leaders that save writes.",
                }),
                next: "See whom they elect",
            },
            Step {
                orders: &[],
                until: Until::OtherEntry("x1"),
                text: "{new} leads in term {term}, and has gone on: entry {entry} is another one there.",
                ask: Some(Ask {
                    question: "The cut heals. What becomes of {leader}’s three writes?",
                    choices: [
                        "{new} takes them over, after its own.",
                        "{leader} drops them and takes {new}’s entries.",
                        "Both stay, and clients see two versions.",
                    ],
                    right: 1,
                    why: "Nobody was told “saved”, so no promise is broken.",
                }),
                next: "Heal, and see",
            },
            Step {
                orders: &[Do::Heal],
                until: Until::Absent("x1"),
                text: "{leader} dropped its three writes, and has the entries of {new} now. No client finds x1.",
                ask: Some(Ask {
                    question: "We cut the leader off again, and the others ask for votes at the same moment. Who wins?",
                    choices: [
                        "The one with the lower id.",
                        "Each of them, until they hear of each other.",
                        "Nobody: each has voted for itself.",
                    ],
                    right: 2,
                    why: "A member has one vote in each term.",
                }),
                next: "Split the vote",
            },
            Step {
                orders: &[Do::SplitVote],
                until: Until::Now,
                text: "A split vote is rare, so we helped: {leader} is cut off, and messages take 1.5 s. {second} and {third} both asked for \
                       votes in term {split} before they heard of each other. Each voted for itself, and nobody has a majority.",
                ask: None,
                next: "At full speed",
            },
            Step {
                orders: &[Do::SlowNetwork(0)],
                until: Until::NewLeader,
                text: "Each waited anew, for a time of its own, and one was first: {new} leads in term {term}, with the votes of {votes}. Term \
                       {split} never had a leader.",
                ask: None,
                next: END,
            },
        ],
    },
    Lesson {
        title: "How do two logs that differ become one?",
        closer: "raft-node/src/core/replication.rs; Raft paper, section 5.3",
        steps: &[
            Step {
                orders: &[
                    Do::Cut(Who::Leader),
                    Do::Send(Who::Leader, &["y1", "y2"]),
                    Do::ChangeLeader,
                ],
                until: Until::OtherEntry("y1"),
                text: "We cut {leader} off, which led. It has two entries that nobody else has. The others went on, with one leader and then another. \
                       Now {new} leads in term {term}, and does not know that the logs differ from entry {entry} on.",
                ask: Some(Ask {
                    question: "The cut heals, and {new} sends its newest entry. Can {leader} take it?",
                    choices: [
                        "Yes, behind its own.",
                        "Yes, in the place of its last one.",
                        "No: it lacks the entry before it.",
                    ],
                    right: 2,
                    why: "Each entry is sent with the name of the one before it: index and term.",
                }),
                next: "Heal, and see",
            },
            Step {
                orders: &[Do::Heal],
                until: Until::Lacked(Who::Leader),
                text: "{new} named entry {lacked}, which {leader} does not have, and {leader} said so. {new} went back to where both logs agree, and sent \
                       all that follows. What only {leader} had is cut off.",
                ask: Some(Ask {
                    question: "Can a saved write be cut off like this?",
                    choices: [
                        "Yes, if its leader is cut off at once.",
                        "No: a leader needs a majority, and somebody in it has each saved write.",
                        "Yes, but its client is told.",
                    ],
                    right: 1,
                    why: "A member that has the write votes for nobody that lacks it.",
                }),
                next: END,
            },
        ],
    },
    Lesson {
        title: "What if a member missed more than the log still has?",
        closer: "multiraft/src/transfer.rs; Raft paper, section 7",
        steps: &[
            Step {
                orders: &[Do::Kill(Who::Third), Do::Fill(Who::Leader, 6_500, 4_096)],
                until: Until::Now,
                text: "{third} is stopped. Meanwhile we have written {filled} entries of 4 KiB. No log grows for ever: the others keep the newest 5,000 \
                       entries, and {third} needs older ones.",
                ask: Some(Ask {
                    question: "What does {third} get when it is back?",
                    choices: [
                        "The whole state, then the log from there.",
                        "The newest 5,000 entries.",
                        "Nothing: it has to be added anew.",
                    ],
                    right: 0,
                    why: "The state has the effect of all entries that went into it.",
                }),
                next: "Start it",
            },
            Step {
                orders: &[Do::Heal],
                until: Until::TookState(Who::Third),
                text: "It got the whole state as of entry {index}, in {pieces} pieces, then the log from there.",
                ask: Some(Ask {
                    question: "{third} dies halfway. What does it get then?",
                    choices: [
                        "All pieces again.",
                        "The missing pieces.",
                        "The newest entries.",
                    ],
                    right: 1,
                    why: "Pieces that have arrived are on its disk.",
                }),
                next: END,
            },
        ],
    },
    Lesson {
        title: "How does a cluster grow without a moment of doubt?",
        closer: "raft-node/src/core/change.rs; Raft paper, section 6",
        steps: &[Step {
            orders: &[Do::Add],
            until: Until::Now,
            text: "{fourth} had no vote until it had nearly all of the log. Then, for a moment, two lists counted, the old one and the new one, and each \
                   decision needed a majority of both. Now {voters} vote.",
            ask: Some(Ask {
                question: "Do four members stand more failures than three?",
                choices: [
                    "Yes, two.",
                    "No: three of four must live, so one may fail.",
                    "Yes, as long as the leader lives.",
                ],
                right: 1,
                why: "Two halves of four could each believe that they are enough. So clusters have three members, or five.",
            }),
            next: END,
        }],
    },
    Lesson {
        title: "Why does a read ask the others?",
        closer: "raft-node/src/core/read.rs; Raft paper, section 8",
        steps: &[
            Step {
                orders: &[Do::PutValue(Who::Leader, "k", "1"), Do::Cut(Who::Leader)],
                until: Until::NewLeader,
                text: "The key k had the value 1 when we cut {leader} off, which led. {new} leads now.",
                ask: Some(Ask {
                    question: "We write 2 at {new}, and ask {leader} for k. What should it answer?",
                    choices: [
                        "1: that is what it has.",
                        "2.",
                        "Nothing, while it hears nobody.",
                    ],
                    right: 2,
                    why: "It cannot know whether there is something newer.",
                }),
                next: "Write, and ask",
            },
            Step {
                orders: &[
                    Do::PutValue(Who::New, "k", "2"),
                    Do::ReadStale(Who::Leader, "k"),
                    Do::ReadFresh(Who::Leader, "k"),
                ],
                until: Until::Found("1", "no answer"),
                text: "We asked {leader} twice. The read that may be stale says {stale}. The other one needs a majority to confirm who leads, and got \
                       {fresh}: better none than a wrong one.",
                ask: Some(Ask {
                    question: "Which of the two is `etcdctl get`?",
                    choices: [
                        "The first; it is faster.",
                        "The second.",
                        "The first at a follower, the second at the leader.",
                    ],
                    right: 1,
                    why: "`--consistency=s` asks for the first.",
                }),
                next: "Heal",
            },
            Step {
                orders: &[Do::Heal, Do::ReadFresh(Who::Leader, "k")],
                until: Until::Found("1", "2"),
                text: "{leader} hears the others again, and says {fresh}.",
                ask: None,
                next: END,
            },
        ],
    },
    Lesson {
        title: "What exactly is on the disk?",
        closer: "docs/FORMAT.md; raft-log/src/log/check",
        steps: &[
            Step {
                orders: &[
                    Do::PutValue(Who::Leader, "greeting", "hello"),
                    Do::ShowBytes(Who::Third, "greeting"),
                ],
                until: Until::Now,
                text: "We wrote hello to the key greeting. These are the {bytes} bytes that the disk of {third} got for it, in the file {file}.",
                ask: Some(Ask {
                    question: "One of these bits flips. Who notices?",
                    choices: [
                        "Nobody, until a client reads the key.",
                        "The checksum of the batch, at the next look.",
                        "The disk.",
                    ],
                    right: 1,
                    why: "Disks do not always notice; that is why each batch and each record has a checksum.",
                }),
                next: "Flip one in a copy",
            },
            Step {
                orders: &[Do::FlipBit(Who::Third)],
                until: Until::Now,
                text: "We flipped a bit in a copy. `flotilla log verify` says: {verdict}",
                ask: Some(Ask {
                    question: "It happens on the disk of {third} itself. Who repairs it?",
                    choices: [
                        "{leader} and {second}; {third} has no vote until then.",
                        "Nobody: what was there is lost.",
                        "{third}, from its last backup.",
                    ],
                    right: 0,
                    why: "They have every saved write.",
                }),
                next: END,
            },
        ],
    },
    Lesson {
        title: "How can one disk serve many rafts?",
        closer: "multiraft/src/host.rs",
        steps: &[
            Step {
                orders: &[Do::Keyspaces],
                until: Until::Now,
                text: "There are two more keyspaces now, each with a Raft group of its own: {leader} leads the first, {second} leads orders, and {third} \
                       leads stock. Each member still has one log on its disk.",
                ask: Some(Ask {
                    question: "{second} dies. Which groups stop?",
                    choices: [
                        "All three, for a second or two.",
                        "None.",
                        "The one that it leads, for a second or two.",
                    ],
                    right: 2,
                    why: "The others still have their leaders, and a majority.",
                }),
                next: "Write to all three",
            },
            Step {
                orders: &[Do::FillAll(2_000)],
                until: Until::Now,
                text: "Three groups, three leaders, one log on each disk. A sync carries what all of them wrote meanwhile: {each} entries each, just now. \
                       A group without work sends nothing.",
                ask: None,
                next: END,
            },
        ],
    },
];
