//! A film as the page gets it: `kv-server/page/reel.d.ts` says how it looks there. Times are ticks.

use bytes::Bytes;
use flotilla_sim::world::Plan;
use flotilla_sim::world::fault::SECOND;
use flotilla_sim::world::film::{Film, Kind, Phase, Shown, State, Track, name};
use multiraft::tap::Message;
use serde::Serialize;

use super::bug_names;
use crate::words::entry_text;

/// Ticks of one bar of saved writes.
const BAR: u64 = SECOND / 10;

#[derive(Serialize)]
struct Reel<'a> {
    /// Plays the same run, without a page.
    command: String,
    /// Bugs that this build has.
    bugs: Vec<String>,
    trace: String,
    /// When faults and clients end.
    calm: u64,
    end: u64,
    finding: Option<&'a str>,
    silent_from: Option<u64>,
    members: Vec<Member<'a>>,
    faults: Vec<Fault<'a>>,
    events: Vec<Event<'a>>,
    messages: Vec<Sent<'a>>,
    cuts: Vec<(u64, Vec<(String, String)>)>,
    saved: Vec<u32>,
    /// Index, term, and what it does.
    entries: Vec<(u64, u64, String)>,
}

/// Tick, phase, whether it leads, term, last entry, last committed one, when it campaigns, and how long it waits for that.
type Row = (u64, &'static str, bool, u64, u64, u64, u64, u64);

#[derive(Serialize)]
struct Member<'a> {
    name: String,
    states: Vec<Row>,
    /// Where terms begin in its log, from a tick on: index and term.
    logs: &'a [(u64, Vec<(u64, u64)>)],
}

#[derive(Serialize)]
struct Fault<'a> {
    number: usize,
    at: u64,
    until: u64,
    text: &'a str,
    asked: bool,
}

#[derive(Serialize)]
struct Event<'a> {
    at: u64,
    kind: &'static str,
    text: &'a str,
}

#[derive(Serialize)]
struct Sent<'a> {
    at: u64,
    nth: u64,
    #[serde(flatten)]
    message: &'a Message,
}

fn kind(kind: Kind) -> &'static str {
    match kind {
        Kind::Elected => "elected",
        Kind::Overwritten => "overwritten",
        Kind::Snapshot => "snapshot",
        Kind::Process => "process",
        Kind::Gap => "gap",
        Kind::Fault => "fault",
        Kind::Finding => "finding",
        Kind::Other => "other",
    }
}

fn member((at, track): (usize, &Track)) -> Member<'_> {
    let state = |state: &State| {
        let phase = match state.phase {
            Phase::Down => "down",
            Phase::Serves => "serves",
            Phase::Gone => "gone",
        };
        let (campaign, patience) = state.campaign.unwrap_or_default();
        (
            state.at,
            phase,
            state.leads,
            state.term,
            state.last,
            state.commit,
            campaign,
            patience,
        )
    };
    Member {
        name: name(at),
        states: track.states.iter().map(state).collect(),
        logs: &track.logs,
    }
}

fn fault(fault: &Shown) -> Fault<'_> {
    Fault {
        number: fault.number,
        at: fault.at,
        until: fault.until,
        text: &fault.text,
        asked: fault.is_asked_for,
    }
}

/// The film of a run, as JSON.
pub(super) fn of(plan: &Plan, film: &Film) -> Bytes {
    let mut saved = vec![0; usize::try_from(film.end / BAR + 1).unwrap_or_default()];
    for at in &film.saved {
        if let Some(bar) = saved.get_mut(usize::try_from(at / BAR).unwrap_or(usize::MAX)) {
            *bar += 1;
        }
    }
    let links = |links: &[(usize, usize)]| {
        let links = links.iter().map(|(from, to)| (name(*from), name(*to)));
        links.collect()
    };
    let entries = film.entries.iter();
    let reel = Reel {
        command: format!("flotilla sim {}", plan.options()),
        bugs: bug_names(),
        trace: format!("{:016x}", film.hash),
        calm: plan.ticks.min(film.end),
        end: film.end,
        finding: film.finding.as_deref(),
        silent_from: film.silent_from,
        members: film.members.iter().enumerate().map(member).collect(),
        faults: film.faults.iter().map(fault).collect(),
        events: film
            .lines
            .iter()
            .map(|line| Event {
                at: line.at,
                kind: kind(line.kind),
                text: &line.text,
            })
            .collect(),
        messages: film
            .messages
            .iter()
            .map(|sent| Sent {
                at: sent.at,
                nth: sent.nth,
                message: &sent.message,
            })
            .collect(),
        cuts: film
            .cuts
            .iter()
            .map(|(at, cut)| (*at, links(cut)))
            .collect(),
        saved,
        entries: entries
            .map(|((index, term), entry)| (*index, *term, entry_text(entry)))
            .collect(),
    };
    serde_json::to_vec(&reel)
        .expect("it has only names as keys")
        .into()
}
