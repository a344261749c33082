//! All that is known of the demo's cluster at a moment: one picture for terminal, page and lessons.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use multiraft::tap::{Event, Faults, Message, Says};
use serde::Serialize;

use super::consistent::{first_conflict, reconcile};
use super::protocol::{Cell, Status, Told};
use super::seen::Seen;
use super::shown::Shown;

/// What happened, at most.
const NEWS_MAX: usize = 200;
const EVENTS_MAX: usize = 1_000;
/// Messages of one frame of the page.
const MESSAGES_MAX: usize = 60;

/// How much longer a slow disk takes for each sync.
pub(super) const SLOWER_MS: u64 = 500;

/// Until a newcomer is shown what to press.
pub(super) const HINT_AFTER: Duration = Duration::from_secs(10);

/// What a member's process does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Phase {
    #[default]
    Down,
    Starts,
    Serves,
}

/// Which messages of a member are lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Cut {
    #[default]
    None,
    /// Those that it sends.
    Out,
    /// All.
    Both,
}

/// One member.
#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) name: String,
    /// Where clients and other members connect.
    pub(super) ports: (u16, u16),
    /// It came later than the cluster began.
    pub(super) joined: bool,
    pub(super) phase: Phase,
    /// Since when it is in that phase, or was cut off.
    pub(super) since: Instant,
    pub(super) cut: Cut,
    pub(super) is_slow: bool,
    /// It has not got a new place in the cluster yet.
    pub(super) has_lost_disk: bool,
    pub(super) status: Status,
    pub(super) tail: Vec<Cell>,
    /// When it heard a leader last.
    pub(super) heard: Instant,
    /// The last [`Order::Answer`](super::protocol::Order::Answer) that it answered.
    pub(super) obeyed: u64,
    /// Keys that [`Order::Fill`](super::protocol::Order::Fill) has saved.
    pub(super) filled: Option<u64>,
}

impl Member {
    pub(super) fn new(name: String, ports: (u16, u16), joined: bool) -> Self {
        Self {
            name,
            ports,
            joined,
            phase: Phase::Down,
            since: Instant::now(),
            cut: Cut::None,
            is_slow: false,
            has_lost_disk: false,
            status: Status::default(),
            tail: Vec::new(),
            heard: Instant::now(),
            obeyed: 0,
            filled: None,
        }
    }

    pub(super) fn runs(&self) -> bool {
        self.phase != Phase::Down
    }

    /// It believes to lead; of two that do, one has not heard of the other.
    pub(super) fn leads(&self) -> bool {
        self.runs() && self.status.leader.as_ref() == Some(&self.name)
    }

    /// The others can talk to it.
    pub(super) fn is_reached(&self) -> bool {
        self.runs() && self.cut == Cut::None
    }

    pub(super) fn client_url(&self) -> String {
        format!("http://127.0.0.1:{}", self.ports.0)
    }

    pub(super) fn peer_url(&self) -> String {
        format!("http://127.0.0.1:{}", self.ports.1)
    }

    /// An entry at the end of its log.
    pub(super) fn entry(&self, index: u64) -> Option<&Cell> {
        self.tail.iter().find(|cell| cell.index == index)
    }

    /// How long until it campaigns if it hears nothing, of how long.
    pub(super) fn patience(&self, now: Instant) -> Option<(Duration, Duration)> {
        let (_, all) = self.status.campaign.filter(|_| self.runs())?;
        let all = Duration::from_millis(all);
        let silent = now.saturating_duration_since(self.heard);
        Some((all.saturating_sub(silent), all))
    }
}

/// A line of what happened.
#[derive(Clone, Debug)]
pub(super) struct News {
    pub(super) at: Instant,
    pub(super) text: String,
    /// The command that does the same by hand, where somebody did it.
    pub(super) by_hand: String,
}

/// See the module.
pub(super) struct Picture {
    pub(super) begun: Instant,
    pub(super) members: Vec<Member>,
    /// The one that keys act on; none for the leader.
    pub(super) selected: Option<String>,
    /// How much longer messages take.
    pub(super) late_ms: u64,
    /// Somebody did something.
    pub(super) is_touched: bool,
    /// The newest last; `told` counts all that there have ever been.
    pub(super) news: VecDeque<News>,
    pub(super) told: u64,
    /// What members told, but for usual messages.
    events: VecDeque<(Instant, Event)>,
    pub(super) messages: Vec<Message>,
    pub(super) seen: Seen,
    pub(super) lesson: Option<Shown>,
    /// The picture at the moment when the lesson asked its question.
    pub(super) held: Option<Box<Picture>>,
    /// In a copy of the held picture: that moment.
    pub(super) stopped: Option<Instant>,
}

impl Picture {
    pub(super) fn new() -> Self {
        Self {
            begun: Instant::now(),
            members: Vec::new(),
            selected: None,
            late_ms: 0,
            is_touched: false,
            news: VecDeque::new(),
            told: 0,
            events: VecDeque::new(),
            messages: Vec::new(),
            seen: Seen::new(),
            lesson: None,
            held: None,
            stopped: None,
        }
    }

    /// The moment that the picture shows.
    pub(super) fn now(&self) -> Instant {
        self.stopped.unwrap_or_else(Instant::now)
    }

    /// Keeps the present state for [`Self::to_show`].
    pub(super) fn hold(&mut self) {
        let mut held = self.copy();
        held.stopped = Some(Instant::now());
        held.messages.clear();
        for member in held.members.iter_mut().filter(|member| member.is_slow) {
            // The average may not include a slow sync yet.
            member.status.sync_us = member.status.sync_us.max(SLOWER_MS * 1_000);
        }
        self.held = Some(Box::new(held));
    }

    /// The picture for the terminal and the page: the held one while a question is open, and always a state that Raft allows.
    pub(super) fn to_show(&self) -> Self {
        let ask = self.lesson.as_ref().and_then(|lesson| lesson.ask.as_ref());
        let is_open = ask.is_some_and(|ask| ask.answer.is_none());
        let held = self.held.as_deref().filter(|_| is_open);
        let mut shown = held.unwrap_or(self).copy();
        shown.selected.clone_from(&self.selected);
        shown.lesson.clone_from(&self.lesson);
        reconcile(&mut shown.members);
        shown
    }

    /// The state of the cluster and its clients.
    fn copy(&self) -> Self {
        Self {
            begun: self.begun,
            members: self.members.clone(),
            late_ms: self.late_ms,
            is_touched: self.is_touched,
            news: self.news.clone(),
            messages: self.messages.clone(),
            seen: self.seen.clone(),
            stopped: self.stopped,
            ..Self::new()
        }
    }

    /// No member that the leader can reach still has entries that the leader will replace.
    pub(super) fn logs_agree(&self) -> bool {
        let leader = self.leader().filter(|leader| leader.is_reached());
        let mut reached = self.members.iter().filter(|member| member.is_reached());
        leader.is_none_or(|leader| reached.all(|member| first_conflict(member, leader).is_none()))
    }

    /// Nobody has done anything yet, and may not know how.
    pub(super) fn is_hint_due(&self) -> bool {
        !self.is_touched && self.leader().is_some() && self.begun.elapsed() > HINT_AFTER
    }

    pub(super) fn member(&self, name: &str) -> Option<&Member> {
        self.members.iter().find(|member| member.name == name)
    }

    pub(super) fn member_mut(&mut self, name: &str) -> Option<&mut Member> {
        self.members.iter_mut().find(|member| member.name == name)
    }

    /// The name of the member with this id, while it runs.
    pub(super) fn name_of(&self, id: u64) -> Option<&str> {
        let mut running = self.members.iter().filter(|member| member.runs());
        let member = running.find(|member| id != 0 && member.status.id == id)?;
        Some(&member.name)
    }

    /// The members that serve clients and can talk to the others.
    pub(super) fn serving(&self) -> impl Iterator<Item = &Member> {
        let reached = self.members.iter().filter(|member| member.is_reached());
        reached.filter(|member| member.phase == Phase::Serves)
    }

    /// More than half of the members run and can talk to each other.
    pub(super) fn has_majority(&self) -> bool {
        let reached = self.members.iter().filter(|member| member.is_reached());
        2 * reached.count() > self.members.len()
    }

    /// The member that leads; of several that believe so, the one in the latest term.
    pub(super) fn leader(&self) -> Option<&Member> {
        let leaders = self.members.iter().filter(|member| member.leads());
        leaders.max_by_key(|member| member.status.term)
    }

    /// The member that keys act on.
    pub(super) fn chosen(&self) -> Option<&Member> {
        match &self.selected {
            Some(name) => self.member(name),
            None => self.leader(),
        }
    }

    /// All members run, can talk to each other, and follow one leader with everything that it has committed.
    pub(super) fn is_whole(&self) -> bool {
        let Some(leader) = self.leader() else {
            return false;
        };
        let status = &leader.status;
        self.members.iter().all(|member| {
            let named = status.voters.contains(&member.name);
            let follows = member.status.leader.as_ref() == Some(&leader.name);
            let is_level = member.status.last >= status.commit && member.status.term == status.term;
            member.phase == Phase::Serves && member.is_reached() && named && follows && is_level
        }) && status.voters.len() == self.members.len()
    }

    /// All members but this one run, and can talk to each other.
    pub(super) fn are_well_but(&self, name: &str) -> bool {
        let mut others = self.members.iter().filter(|member| member.name != name);
        others.all(|member| member.phase == Phase::Serves && member.is_reached())
    }

    /// What is wrong with the network of a member.
    pub(super) fn faults(&self, name: &str) -> Faults {
        let mut faults = Faults {
            late_ms: self.late_ms,
            ..Faults::default()
        };
        for other in self.members.iter().filter(|other| other.name != name) {
            let own = self.member(name).map_or(Cut::None, |member| member.cut);
            if own != Cut::None || other.cut == Cut::Both {
                faults.to.insert(other.name.clone());
            }
            if own == Cut::Both || other.cut != Cut::None {
                faults.from.insert(other.name.clone());
            }
        }
        faults
    }

    /// Adds a line to what happened.
    pub(super) fn say(&mut self, text: impl Into<String>) {
        self.say_with(text, "");
    }

    /// The same with the command that does it by hand.
    pub(super) fn say_with(&mut self, text: impl Into<String>, by_hand: impl Into<String>) {
        let text = text.into();
        if self.news.back().is_some_and(|last| last.text == text) {
            return;
        }
        if self.news.len() == NEWS_MAX {
            self.news.pop_front();
        }
        self.told += 1;
        self.news.push_back(News {
            at: Instant::now(),
            text,
            by_hand: by_hand.into(),
        });
    }

    /// The newest event since a moment for which `find` gives something.
    pub(super) fn find<T>(&self, since: Instant, find: impl Fn(&Event) -> Option<T>) -> Option<T> {
        let events = self.events.iter().rev();
        let mut events = events.take_while(|(at, _)| *at >= since);
        events.find_map(|(_, event)| find(event))
    }

    /// Takes what a member tells.
    pub(super) fn hear(&mut self, name: &str, told: Told) {
        let now = Instant::now();
        if let Told::Event(event) = told {
            return self.happen(event);
        }
        let Some(member) = self.member_mut(name) else {
            return;
        };
        match told {
            Told::Status(status) => {
                if status.campaign != member.status.campaign {
                    member.heard = now;
                }
                member.status = status;
            }
            Told::Tail(tail) => member.tail = tail,
            Told::Serves => (member.phase, member.since) = (Phase::Serves, now),
            Told::Obeyed(number) => member.obeyed = number,
            Told::Filled(keys) => member.filled = Some(keys),
            Told::Event(_) => unreachable!("it was taken above"),
        }
    }

    fn happen(&mut self, event: Event) {
        let is_usual = match &event {
            Event::Message(message) => {
                if self.messages.len() < MESSAGES_MAX {
                    self.messages.push(message.clone());
                }
                if let (Says::AsksForVote { term }, false) = (message.says, message.lost) {
                    // It asks all others at once.
                    let text = format!("{} asks for votes in term {term}", message.from);
                    if !self.news.iter().rev().take(8).any(|news| news.text == text) {
                        self.say(text);
                    }
                }
                !matches!(message.says, Says::Lacks { .. } | Says::AsksForVote { .. })
            }
            _ => {
                self.say(event.to_string());
                false
            }
        };
        if !is_usual {
            if self.events.len() == EVENTS_MAX {
                self.events.pop_front();
            }
            self.events.push_back((Instant::now(), event));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn picture(names: &[&str]) -> Picture {
        let mut picture = Picture::new();
        for name in names {
            let mut member = Member::new((*name).to_owned(), (1, 2), false);
            member.phase = Phase::Serves;
            member.status = Status {
                term: 2,
                leader: Some("a".to_owned()),
                voters: names.iter().map(|name| (*name).to_owned()).collect(),
                ..Status::default()
            };
            picture.members.push(member);
        }
        picture
    }

    #[test]
    fn cut_takes_all_messages_or_those_that_the_member_sends() {
        let mut picture = picture(&["a", "b", "c"]);
        assert!(picture.is_whole());
        let names = |set: std::collections::BTreeSet<String>| Vec::from_iter(set).join("");
        let mut faults = |cut, name: &str| {
            picture.members[0].cut = cut;
            let faults = picture.faults(name);
            (names(faults.to), names(faults.from))
        };
        let text = |to: &str, from: &str| (to.to_owned(), from.to_owned());
        assert_eq!(faults(Cut::Both, "a"), text("bc", "bc"));
        assert_eq!(faults(Cut::Both, "b"), text("a", "a"));
        assert_eq!(faults(Cut::Out, "a"), text("bc", ""));
        assert_eq!(faults(Cut::Out, "b"), text("", "a"));
        assert!(!picture.is_whole());
    }

    #[test]
    fn open_question_holds_the_picture_until_it_is_answered() {
        let mut picture = picture(&["a", "b", "c"]);
        let lesson = |answer| Shown {
            ask: Some(crate::demo::shown::Question {
                question: String::new(),
                choices: Vec::new(),
                chosen: None,
                answer,
                right: (0, String::new()),
            }),
            ..Shown::default()
        };
        picture.lesson = Some(lesson(None));
        picture.hold();
        picture.members[0].phase = Phase::Down;
        picture.say("a is down");
        let shown = picture.to_show();
        assert!(shown.members[0].leads() && shown.news.is_empty() && shown.lesson.is_some());
        assert_eq!(shown.now(), picture.to_show().now());

        picture.lesson = Some(lesson(Some((0, String::new()))));
        let shown = picture.to_show();
        assert!(shown.leader().is_none() && shown.news.len() == 1 && shown.stopped.is_none());
    }

    #[test]
    fn of_two_leaders_the_one_in_the_later_term_leads() {
        let mut picture = picture(&["a", "b", "c"]);
        assert_eq!(picture.leader().unwrap().name, "a");
        let later = Status {
            term: 3,
            leader: Some("b".to_owned()),
            ..Status::default()
        };
        picture.hear("b", Told::Status(later));
        assert_eq!(picture.leader().unwrap().name, "b");
    }
}
