//! A run as a film: what members did and said, by the tick, for people who look at it later. `flotilla sim --page` shows it.
//!
//! A run is the same with and without one. Nothing here draws a number, reads a disk, or asks a member for more than it publishes anyway;
//! and nothing is worked out while nobody watches.

use std::collections::BTreeMap;

use multiraft::forward::ForwardMessage;
use multiraft::tap::{Event, Grouped, Lead, Message, Says};
use raft_log::Entry;
use raft_node::core::Role;

use super::fault::{Fault, SECOND, Scheduled};
use super::letter::Letter;
use super::{GROUP, NodeId, World, words};

/// Messages of a film. Those that come after them are not told.
const MESSAGES_MAX: usize = 300_000;

/// See the module. Members are named by their place, from 0; times are ticks.
#[derive(Debug, Default)]
pub struct Film {
    /// The tick that the run got to.
    pub end: u64,
    /// The hash of everything that happened.
    pub hash: u64,
    /// What a checker found, which ended the run.
    pub finding: Option<String>,
    /// All members that there ever were.
    pub members: Vec<Track>,
    /// Faults that began, in order.
    pub faults: Vec<Shown>,
    /// What happened, in order.
    pub lines: Vec<Line>,
    /// What members sent each other, in order.
    pub messages: Vec<Sent>,
    /// From this tick on there were too many of them to tell.
    pub silent_from: Option<u64>,
    /// The directions that carry nothing, from a tick on.
    pub cuts: Vec<(u64, Vec<(usize, usize)>)>,
    /// When clients were told that a write of theirs is saved.
    pub saved: Vec<u64>,
    /// All entries that a log ever held, by index and term.
    pub entries: BTreeMap<(u64, u64), Entry>,
    /// Messages of each direction in the newest tick that had any.
    counts: (u64, BTreeMap<(usize, usize), u64>),
}

/// One member.
#[derive(Debug, Default)]
pub struct Track {
    /// What it was like, whenever that changed.
    pub states: Vec<State>,
    /// Where each term begins in its log, from a tick on: index and term.
    pub logs: Vec<(u64, Vec<(u64, u64)>)>,
    terms: Vec<u64>,
    lead: Lead,
    /// The newest term in which it asked for votes.
    asked: u64,
    /// Why its process is about to end.
    reason: Option<&'static str>,
}

/// What a member is like from a tick on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// The tick.
    pub at: u64,
    /// Whether its process runs.
    pub phase: Phase,
    /// It believes to lead.
    pub leads: bool,
    /// Its term.
    pub term: u64,
    /// The last entry of its log.
    pub last: u64,
    /// The last entry that it knows to be committed.
    pub commit: u64,
    /// When it campaigns unless it hears a leader, and how long it waits in all.
    pub campaign: Option<(u64, u64)>,
}

/// Whether a member's process runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// It does not.
    #[default]
    Down,
    /// It does.
    Serves,
    /// It never will again: the member has left.
    Gone,
}

/// A fault that began.
#[derive(Debug)]
pub struct Shown {
    /// Its number in the seed's list.
    pub number: usize,
    /// When it began.
    pub at: u64,
    /// When it ends; the same tick for one that is over at once.
    pub until: u64,
    /// What it does, in words.
    pub text: String,
    /// Somebody asked for it: the seed has no such fault.
    pub is_asked_for: bool,
}

/// A line of what happened.
#[derive(Debug)]
pub struct Line {
    /// When.
    pub at: u64,
    /// What kind of thing it was.
    pub kind: Kind,
    /// What it was, in words.
    pub text: String,
}

/// What people may want to stop at.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A member begins to lead.
    Elected,
    /// A member drops entries, where a leader has others.
    Overwritten,
    /// A member takes a snapshot up.
    Snapshot,
    /// A member's process ends or starts.
    Process,
    /// Nothing was saved for a second or more.
    Gap,
    /// A fault begins.
    Fault,
    /// A checker found something.
    Finding,
    /// Anything else.
    Other,
}

/// A message on its way.
#[derive(Debug)]
pub struct Sent {
    /// When it was sent.
    pub at: u64,
    /// How many its sender had sent to the same member in that tick before.
    pub nth: u64,
    /// What it says, and whether it is lost.
    pub message: Message,
    /// When it arrives.
    due: Option<u64>,
}

/// How members are called.
#[must_use]
pub fn name(at: usize) -> String {
    format!("m{}", at + 1)
}

/// What people are shown of a letter. Answers to requests and the pieces of snapshots are left out.
fn says(letter: &Letter) -> Option<Says> {
    match letter {
        Letter::Raft(message) => Some(Says::of(message)),
        Letter::Forward(ForwardMessage::Propose { .. } | ForwardMessage::Ask { .. }) => {
            Some(Says::Requests { count: 1 })
        }
        _ => None,
    }
}

impl Film {
    pub(super) fn say(&mut self, at: u64, kind: Kind, text: impl Into<String>) {
        let text = text.into();
        self.lines.push(Line { at, kind, text });
    }

    pub(super) fn track(&mut self, at: usize) -> &mut Track {
        while self.members.len() <= at {
            self.members.push(Track::default());
        }
        &mut self.members[at]
    }

    /// A log holds an entry.
    pub(super) fn holds(&mut self, entry: &Entry) {
        let key = (entry.index.0, entry.term.0);
        self.entries.entry(key).or_insert_with(|| entry.clone());
    }

    /// A client was told that its write is saved.
    pub(super) fn saved(&mut self, now: u64) {
        let last = self.saved.last().copied().unwrap_or(0);
        if now - last >= SECOND {
            let seconds = (now - last) as f64 / SECOND as f64;
            self.say(
                now,
                Kind::Gap,
                format!("a write is acknowledged, after {seconds:.1} s without one"),
            );
        }
        self.saved.push(now);
    }

    fn state(&mut self, at: usize, state: State) {
        let states = &mut self.track(at).states;
        let last = states.last_mut();
        let tick = state.at;
        match last {
            Some(last) if last.at == tick => *last = state,
            Some(last)
                if (State {
                    at: tick,
                    ..last.clone()
                }) == state => {}
            _ => states.push(state),
        }
    }

    /// Brings a log up to date. Returns how many entries it had, and how many of them are still there.
    fn log(&mut self, now: u64, at: usize, terms: &[u64]) -> (usize, usize) {
        let track = self.track(at);
        let had = track.terms.len();
        let mut kept = had.min(terms.len());
        // Logs that agree on an entry agree on all before it.
        while kept > 0 && track.terms[kept - 1] != terms[kept - 1] {
            kept -= 1;
        }
        let new = &terms[kept..];
        let is_known = kept == had && new.iter().all(|term| Some(term) == track.terms.last());
        track.terms.truncate(kept);
        track.terms.extend(new);
        if !is_known {
            let mut begins: Vec<(u64, u64)> = Vec::new();
            for (index, term) in (1..).zip(&track.terms) {
                if begins.last().is_none_or(|(_, last)| last != term) {
                    begins.push((index, *term));
                }
            }
            track.logs.push((now, begins));
        }
        (had, kept)
    }

    /// A fault begins. Returns its place.
    pub(super) fn fault(&mut self, now: u64, scheduled: &Scheduled) -> usize {
        let Scheduled { number, fault, .. } = scheduled;
        let members = self.members.len();
        let ticks = match fault {
            Fault::Pause { ticks, .. } => *ticks,
            _ => fault.lasts().unwrap_or(0),
        };
        let mut text = match fault {
            // Some are for members that have not come yet.
            Fault::Partition { cut, .. } => {
                let here = cut.iter().filter(|(from, to)| *from.max(to) < members);
                words::partition(&here.copied().collect::<Vec<_>>())
            }
            _ => fault.to_string(),
        };
        if ticks > 0 {
            text += &format!(", for {:.1} s", ticks as f64 / SECOND as f64);
        }
        let is_asked_for = matches!(fault, Fault::WhatIf(_));
        let line = match is_asked_for {
            true => format!("what if: {text}"),
            false => format!("fault {number}: {text}"),
        };
        self.say(now, Kind::Fault, line);
        self.faults.push(Shown {
            number: *number,
            at: now,
            until: now + ticks,
            text,
            is_asked_for,
        });
        self.faults.len() - 1
    }

    /// Nothing came of a fault that has just begun.
    pub(super) fn was_in_vain(&mut self, fault: usize) {
        let fault = &mut self.faults[fault];
        fault.until = fault.at;
        let mut lines = self.lines.iter_mut().rev();
        if let Some(line) = lines.find(|line| line.text.ends_with(&fault.text)) {
            line.text += "; it has no effect";
        }
    }

    /// A message is given to the network, and arrives then, if it does. Returns its place.
    fn sent(
        &mut self,
        now: u64,
        link: (usize, usize),
        letter: &Letter,
        due: Option<u64>,
    ) -> Option<usize> {
        if self.counts.0 != now {
            self.counts = (now, BTreeMap::new());
        }
        let count = self.counts.1.entry(link).or_default();
        let nth = *count;
        *count += 1;
        let says = says(letter)?;
        if self.messages.len() == MESSAGES_MAX {
            self.silent_from.get_or_insert(now);
            return None;
        }
        let message = Message {
            from: name(link.0),
            to: name(link.1),
            says,
            lost: false,
            late_ms: 0,
        };
        if matches!(says, Says::Votes { .. } | Says::HandsOver) {
            let event = Event::Message(message.clone());
            self.say(now, Kind::Other, event.to_string());
        }
        self.messages.push(Sent {
            at: now,
            nth,
            message,
            due,
        });
        Some(self.messages.len() - 1)
    }

    fn ended(&mut self, now: u64, hash: u64) {
        (self.end, self.hash) = (now, hash);
        for sent in &mut self.messages {
            sent.message.lost = sent.due.is_none();
            // The next tick is as soon as can be.
            let late = sent.due.map_or(0, |due| due.saturating_sub(sent.at + 1));
            sent.message.late_ms = late * 1_000 / SECOND;
        }
    }
}

impl World {
    /// Notes something for people who watch, if there are any.
    pub(super) fn tell(&self, note: impl FnOnce(&mut Film, u64)) {
        if let Some(film) = &self.film {
            note(&mut film.get(), self.now);
        }
    }

    /// A member has had a turn, or is looked at for the last time.
    pub(super) fn film_turn(&self, at: usize) {
        let Some(film) = &self.film else {
            return;
        };
        let member = &self.members[at];
        let (node, now) = (&member.node, self.now);
        let status = node.core_status();
        let (term, leads) = (status.term.0, status.role == Role::Leader);
        let campaign = node.campaign();
        let campaign = campaign.map(|(local, ticks)| (member.world_time(local), ticks));
        let terms = self.witness.terms(at);
        let mut film = film.get();
        let (had, kept) = film.log(now, at, terms);
        if kept < had {
            let which = match had - kept {
                1 => format!("entry {}", Grouped(had as u64)),
                _ => format!(
                    "entries {} to {}",
                    Grouped(kept as u64 + 1),
                    Grouped(had as u64)
                ),
            };
            let text = format!("{} discards {which}: the leader's log differs", name(at));
            film.say(now, Kind::Overwritten, text);
        }
        film.state(
            at,
            State {
                at: now,
                phase: Phase::Serves,
                leads,
                term,
                last: terms.len() as u64,
                commit: status.commit.0,
                campaign,
            },
        );
        if status.role == Role::Candidate && film.track(at).asked < term {
            film.track(at).asked = term;
            let text = format!("{} asks for votes in term {term}", name(at));
            film.say(now, Kind::Other, text);
        }
        let votes = || {
            let mut votes = node.up().handle.elected_by(GROUP);
            votes.sort();
            let names = votes.into_iter().map(|NodeId(id)| name(id as usize - 1));
            names.collect()
        };
        let event = film.track(at).lead.look(&name(at), term, leads, votes);
        if let Some(event) = event {
            let kind = if leads { Kind::Elected } else { Kind::Other };
            film.say(now, kind, event.to_string());
        }
    }

    /// A member's process has started; with a log that is begun `anew`, because the old one was damaged.
    pub(super) fn film_start(&self, at: usize, anew: bool) {
        self.tell(|film, now| {
            let terms = self.witness.terms(at);
            let is_first = film.track(at).states.is_empty();
            let (had, kept) = film.log(now, at, terms);
            let mut text = match is_first {
                true => format!("{} starts with an empty disk", name(at)),
                false => format!(
                    "{} starts: its log ends at {}",
                    name(at),
                    Grouped(terms.len() as u64)
                ),
            };
            if anew {
                text += ", because the log was damaged and is being rebuilt";
            } else if kept < had {
                text += match had - kept {
                    1 => "; one entry was not synced".to_owned(),
                    lost => format!("; {lost} entries were not synced"),
                }
                .as_str();
            }
            film.say(now, Kind::Process, text);
        });
        self.film_turn(at);
    }

    /// Why a member stops by itself, or does not start.
    pub(super) fn film_reason(&self, at: usize, reason: Option<&'static str>) {
        self.tell(|film, _| film.track(at).reason = reason);
    }

    /// A member's process has ended, if it ran.
    pub(super) fn film_crash(&self, at: usize, was_up: bool, power: bool) {
        self.tell(|film, now| {
            let is_gone = self.members[at].gone;
            let track = film.track(at);
            let reason = track.reason.take();
            track.lead = Lead::default();
            let last = track.states.last().cloned().unwrap_or_default();
            let text = match (was_up, reason) {
                (true, _) if is_gone => format!("{} was removed and is stopped", name(at)),
                (true, None) if power => format!("{} loses power", name(at)),
                (true, None) => format!("{} crashes", name(at)),
                (true, Some(reason)) => format!("{} stops: {reason}", name(at)),
                (false, Some(reason)) => format!("{} does not start: {reason}", name(at)),
                (false, None) => return,
            };
            let phase = if is_gone { Phase::Gone } else { Phase::Down };
            film.state(
                at,
                State {
                    at: now,
                    phase,
                    leads: false,
                    campaign: None,
                    ..last
                },
            );
            film.say(now, Kind::Process, text);
        });
    }

    /// A member has left, and does not run.
    pub(super) fn film_gone(&self, at: usize) {
        self.tell(|film, now| {
            let last = film.track(at).states.last().cloned().unwrap_or_default();
            let gone = State {
                at: now,
                phase: Phase::Gone,
                ..last
            };
            film.state(at, gone);
        });
    }

    /// A message was given to the network. Returns its place in the film.
    pub(super) fn film_letter(
        &self,
        link: (usize, usize),
        letter: &Letter,
        due: Option<u64>,
    ) -> Option<usize> {
        let film = self.film.as_ref()?;
        film.get().sent(self.now, link, letter, due)
    }

    /// A copy of a message has arrived, or nobody was there to take it.
    pub(super) fn film_arrival(&self, sent: Option<usize>, is_taken: bool) {
        let Some(sent) = sent else {
            return;
        };
        self.tell(|film, now| {
            let due = &mut film.messages[sent].due;
            match is_taken {
                true => *due = due.or(Some(now)),
                // The other copy may have been there before.
                false => *due = due.filter(|due| *due != now),
            }
        });
    }

    /// Other directions carry something now.
    pub(super) fn film_cuts(&self) {
        self.tell(|film, now| film.cuts.push((now, self.network.cuts())));
    }

    /// The run is over, or a checker has ended it: what members are like now, and what it all was.
    pub(super) fn film_end(&self) {
        if self.film.is_none() {
            return;
        }
        for at in 0..self.members.len() {
            if self.members[at].node.is_up() {
                self.film_turn(at);
            }
        }
        self.tell(|film, now| film.ended(now, self.trace.hash()));
    }
}
