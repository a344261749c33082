//! What members ask the leaders of ranges, and what these answer: `peer.proto`.

use bytes::Bytes;
use multiraft::ranged::{
    Answer, Attempt, Closed, Full, Hold, Limit, No, Operation, Outcome, Part, Question, RequestId,
    Share, Span, Taken, Timestamp, Told, Wish,
};
use prost::Message;
use raft_log::GroupId;

use flotilla_keyspace::mvcc::range::wire;
use flotilla_proto::peer::range_answer::Kind;
use flotilla_proto::peer::range_part::Share as SentShare;
use flotilla_proto::peer::range_question::{Kind as Asked, Wish as SentWish};
use flotilla_proto::peer::{
    RangeAnswer, RangeCall, RangePart, RangeQuestion, RangeRead, ReplicaReport, range_call::Op,
};

pub(in crate::ranged) fn call(op: Op) -> Bytes {
    RangeCall {
        op: Some(op),
        ..RangeCall::default()
    }
    .encode_to_vec()
    .into()
}

/// For a call by way of the map's group.
pub(super) fn call_about(range: GroupId, call: &[u8]) -> Bytes {
    let about = RangeCall {
        range: range.0,
        ..RangeCall::default()
    };
    [call, &about.encode_to_vec()].concat().into()
}

pub(super) fn read(at: Timestamp, operations: &[Operation]) -> Op {
    Op::Read(RangeRead {
        timestamp: at.0,
        operations: operations.iter().map(wire::send).collect(),
    })
}

pub(super) fn part(part: &Part) -> RangePart {
    let request = part.request.as_ref();
    let span = |Span { start, end }| flotilla_proto::range::Span { start, end };
    let (share, parts) = match &part.share {
        Share::Whole => (SentShare::Whole, Vec::new()),
        Share::Anchor(parts) => (SentShare::Anchor, parts.iter().cloned().map(span).collect()),
        Share::Further => (SentShare::Further, Vec::new()),
    };
    RangePart {
        timestamp: part.at.0,
        anchor: part.anchor.clone(),
        request_id: request.map_or_else(Bytes::new, |request| Bytes::copy_from_slice(&request.id)),
        hash: request.map_or(0, |request| request.hash),
        since: request.map_or(0, |request| request.since.0),
        operations: part.operations.iter().map(wire::send).collect(),
        share: share.into(),
        parts,
    }
}

/// None for one that no version sends, as below.
pub(super) fn operations(sent: Vec<flotilla_proto::v1::Operation>) -> Option<Vec<Operation>> {
    sent.into_iter()
        .map(|sent| wire::operation(sent).ok())
        .collect()
}

pub(super) fn to_part(sent: RangePart) -> Option<Part> {
    let request = match sent.request_id.is_empty() {
        true => None,
        false => Some(RequestId {
            id: sent.request_id[..].try_into().ok()?,
            hash: sent.hash,
            since: Timestamp(sent.since),
        }),
    };
    let span = |flotilla_proto::range::Span { start, end }| Span { start, end };
    let share = match SentShare::try_from(sent.share).ok()? {
        SentShare::Whole => Share::Whole,
        SentShare::Anchor => Share::Anchor(sent.parts.into_iter().map(span).collect()),
        SentShare::Further => Share::Further,
    };
    Some(Part {
        at: Timestamp(sent.timestamp),
        anchor: sent.anchor,
        share,
        request,
        operations: operations(sent.operations)?.into(),
    })
}

const WISHES: [(Wish, SentWish); 4] = [
    (Wish::None, SentWish::None),
    (Wish::Decide, SentWish::Decide),
    (Wish::Commit, SentWish::Commit),
    (Wish::Abort, SentWish::Abort),
];

pub(super) fn question(question: Question) -> RangeQuestion {
    let asked = |kind: Asked, at: Timestamp, key| RangeQuestion {
        kind: kind.into(),
        timestamp: at.0,
        key,
        ..RangeQuestion::default()
    };
    match question {
        Question::Part { first, at } => asked(Asked::Part, at, first),
        Question::Outcome { attempt, wish } => {
            let sent = WISHES.iter().find(|(known, _)| *known == wish);
            RangeQuestion {
                wish: sent.map_or(0, |(_, sent)| i32::from(*sent)),
                ..asked(Asked::Outcome, attempt.at, attempt.anchor)
            }
        }
        Question::Hold(hold) => RangeQuestion {
            end: hold.span.end,
            passes: hold.passes.0,
            ..asked(Asked::Hold, hold.after, hold.span.start)
        },
        Question::Settle {
            at,
            span: Span { start, end },
            is_committed,
        } => RangeQuestion {
            end,
            committed: is_committed,
            ..asked(Asked::Settle, at, start)
        },
        Question::Clean(attempt) => asked(Asked::Clean, attempt.at, attempt.anchor),
    }
}

pub(super) fn to_question(sent: RangeQuestion) -> Option<Question> {
    let at = Timestamp(sent.timestamp);
    let wish = SentWish::try_from(sent.wish).ok()?;
    let (wish, _) = WISHES.iter().find(|(_, known)| *known == wish)?;
    let attempt = |anchor| Attempt { anchor, at };
    Some(match Asked::try_from(sent.kind).ok()? {
        Asked::Part => Question::Part {
            first: sent.key,
            at,
        },
        Asked::Outcome => Question::Outcome {
            attempt: attempt(sent.key),
            wish: *wish,
        },
        Asked::Settle => Question::Settle {
            at,
            span: Span {
                start: sent.key,
                end: sent.end,
            },
            is_committed: sent.committed,
        },
        Asked::Hold => Question::Hold(Hold {
            after: at,
            span: Span {
                start: sent.key,
                end: sent.end,
            },
            passes: Timestamp(sent.passes),
        }),
        Asked::Clean => Question::Clean(attempt(sent.key)),
    })
}

fn answer(kind: Kind, at: Timestamp, outcomes: Vec<Outcome>) -> RangeAnswer {
    RangeAnswer {
        kind: kind.into(),
        timestamp: at.0,
        results: outcomes.into_iter().map(wire::result).collect(),
        ..RangeAnswer::default()
    }
}

pub(in crate::ranged) fn plain(kind: Kind) -> RangeAnswer {
    answer(kind, Timestamp::ZERO, Vec::new())
}

fn of_limit(limit: Limit) -> Kind {
    match limit {
        Limit::Answer => Kind::LongAnswer,
        Limit::Deleted => Kind::ManyDeleted,
    }
}

pub(super) fn drawn(first: Timestamp, drops: u64) -> RangeAnswer {
    let drawn = answer(Kind::Yes, first, Vec::new());
    RangeAnswer { drops, ..drawn }
}

pub(super) fn reported(replicas: Vec<ReplicaReport>) -> RangeAnswer {
    let reported = plain(Kind::Yes);
    RangeAnswer {
        replicas,
        ..reported
    }
}

pub(super) fn told(told: Told) -> RangeAnswer {
    match told {
        Told::Found(outcomes, true) => answer(Kind::Yes, Timestamp::ZERO, outcomes),
        Told::Found(outcomes, false) => answer(Kind::Unfit, Timestamp::ZERO, outcomes),
        Told::History(floor) => answer(Kind::BelowFloor, floor, Vec::new()),
        Told::Moved => plain(Kind::Moved),
        Told::Beyond(limit) => plain(of_limit(limit)),
        Told::Nothing => plain(Kind::Nothing),
    }
}

pub(super) fn taken(taken: Taken) -> RangeAnswer {
    match taken {
        // Its first result says that there are results, of which there may be none.
        Taken::Yes(Some(outcomes)) => answer(Kind::Yes, Timestamp(1), outcomes),
        Taken::Yes(None) => plain(Kind::Yes),
        Taken::Already(at) => answer(Kind::Already, at, Vec::new()),
        Taken::Failed(at) => answer(Kind::Failed, at, Vec::new()),
        Taken::BelowFloor => plain(Kind::BelowFloor),
        Taken::Nothing => plain(Kind::Nothing),
        Taken::No(no) => match no {
            No::Unfit(outcomes) => answer(Kind::Unfit, Timestamp::ZERO, outcomes),
            No::Late => plain(Kind::Late),
            No::Moved => plain(Kind::Moved),
            No::Expired => plain(Kind::Expired),
            No::Reused => plain(Kind::Reused),
            No::Beyond(limit) => plain(of_limit(limit)),
            No::Full(Full::Queue) => plain(Kind::FullQueue),
            No::Full(Full::Disk) => plain(Kind::FullDisk),
        },
    }
}

pub(super) fn closed(closed: Closed) -> RangeAnswer {
    match closed {
        Closed::Failed(at) => answer(Kind::Failed, at, Vec::new()),
        Closed::Already(at) => answer(Kind::Already, at, Vec::new()),
        Closed::Expired => plain(Kind::Expired),
        Closed::Reused => plain(Kind::Reused),
        Closed::Nothing => plain(Kind::Nothing),
    }
}

pub(super) fn answered(answer: Option<Answer>) -> RangeAnswer {
    match answer {
        Some(Answer::Yes) => plain(Kind::Yes),
        Some(Answer::No) => plain(Kind::No),
        Some(Answer::Open) => plain(Kind::Open),
        Some(Answer::BelowFloor) => plain(Kind::BelowFloor),
        Some(Answer::Settled(end)) => RangeAnswer {
            end,
            ..plain(Kind::Settled)
        },
        None => plain(Kind::Nothing),
    }
}

/// An answer as it is read.
pub(in crate::ranged) struct Heard {
    pub(in crate::ranged) kind: Kind,
    pub(in crate::ranged) at: Timestamp,
    outcomes: Vec<Outcome>,
    end: Bytes,
    pub(in crate::ranged) replicas: Vec<ReplicaReport>,
    pub(in crate::ranged) drops: u64,
    /// The whole response, for a caller that expects further fields.
    pub(in crate::ranged) encoded: Bytes,
}

pub(in crate::ranged) fn hear(sent: Bytes) -> Option<Heard> {
    let answer = RangeAnswer::decode(sent.clone()).ok()?;
    let kind = Kind::try_from(answer.kind).ok()?;
    let outcomes: Option<_> = answer.results.into_iter().map(wire::outcome).collect();
    Some(Heard {
        kind,
        at: Timestamp(answer.timestamp),
        outcomes: outcomes?,
        end: answer.end,
        replicas: answer.replicas,
        drops: answer.drops,
        encoded: sent,
    })
}

pub(super) fn to_answer(heard: Heard) -> Option<Answer> {
    Some(match heard.kind {
        Kind::Yes => Answer::Yes,
        Kind::No => Answer::No,
        Kind::Open => Answer::Open,
        Kind::BelowFloor => Answer::BelowFloor,
        Kind::Settled => Answer::Settled(heard.end),
        _ => return None,
    })
}

pub(super) fn to_told(heard: Heard) -> Told {
    let Heard { at, outcomes, .. } = heard;
    match heard.kind {
        Kind::Yes => Told::Found(outcomes, true),
        Kind::Unfit => Told::Found(outcomes, false),
        Kind::BelowFloor => Told::History(at),
        Kind::Moved => Told::Moved,
        Kind::LongAnswer => Told::Beyond(Limit::Answer),
        Kind::ManyDeleted => Told::Beyond(Limit::Deleted),
        _ => Told::Nothing,
    }
}

pub(super) fn to_taken(heard: Heard) -> Taken {
    let Heard { at, outcomes, .. } = heard;
    let no = match heard.kind {
        Kind::Yes => return Taken::Yes((at > Timestamp::ZERO).then_some(outcomes)),
        Kind::Already => return Taken::Already(at),
        Kind::Failed => return Taken::Failed(at),
        Kind::BelowFloor => return Taken::BelowFloor,
        Kind::Nothing | Kind::No | Kind::Open | Kind::Settled | Kind::Lags | Kind::Elsewhere => {
            return Taken::Nothing;
        }
        Kind::Unfit => No::Unfit(outcomes),
        Kind::Late => No::Late,
        Kind::Moved => No::Moved,
        Kind::Expired => No::Expired,
        Kind::Reused => No::Reused,
        Kind::LongAnswer => No::Beyond(Limit::Answer),
        Kind::ManyDeleted => No::Beyond(Limit::Deleted),
        Kind::FullQueue => No::Full(Full::Queue),
        Kind::FullDisk => No::Full(Full::Disk),
    };
    Taken::No(no)
}

pub(super) fn to_closed(heard: Heard) -> Closed {
    let at = heard.at;
    match heard.kind {
        Kind::Failed => Closed::Failed(at),
        Kind::Already => Closed::Already(at),
        Kind::Expired => Closed::Expired,
        Kind::Reused => Closed::Reused,
        _ => Closed::Nothing,
    }
}
