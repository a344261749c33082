//! The picture as lines of a terminal: the members, what clients see, what happened, and the keys; or a lesson.

use std::time::Duration;

use super::accounts::TOTAL;
use super::consistent::first_conflict;
use super::layout::{BLUE, BOLD, DIM, GREEN, Line, MARKED, RED, command_lines, fit, wrapped};
use super::lessons::LESSONS;
use super::picture::{Cut, HINT_AFTER, Member, Phase, Picture};
use super::plain;
use super::seen::Seen;
use super::shown::{Question, Shown};

/// Cells of the bar that shows how long a log is, and at most of the strip of saved writes.
const LOG_CELLS: u64 = 16;
const STRIP_CELLS: usize = 40;
/// Cells of one account.
const ACCOUNT_CELLS: usize = 6;
/// Cells of one log entry, and of the labels before the entries.
const ENTRY_CELLS: usize = 9;
const LABEL_CELLS: usize = 11;
/// Events that are shown, at most.
const NEWS: usize = 10;
/// Letters in a line of a lesson.
const TEXT_WIDTH: usize = 96;

/// A number as people write it: `6,033`.
pub(super) fn grouped(number: u64) -> String {
    match number / 1_000 {
        0 => number.to_string(),
        thousands => format!("{},{:03}", grouped(thousands), number % 1_000),
    }
}

/// The whole screen. A low screen omits sections, and keeps the keys and the lesson longest.
pub(super) fn lines(picture: &mut Picture, page: &str, width: usize, height: usize) -> Vec<String> {
    let line = || Line::new(width);
    let logs = picture.members.iter().map(|member| member.status.last);
    let longest = logs.max().unwrap_or(0);
    let chosen = picture.chosen().map(|member| &member.name);
    let members = picture.members.iter().map(|member| {
        let is_chosen = chosen == Some(&member.name);
        of_member(line(), member, longest, is_chosen)
    });
    let members: Vec<_> = members.chain([line()]).collect();
    let mut sections = vec![(2, of_addresses(picture, page, width)), (6, members)];
    if picture.lesson.is_some() {
        sections.push((5, of_logs(picture, width)));
    }
    sections.push((4, vec![of_clients(width, picture)]));
    sections.push((1, of_bank(width, picture)));
    let mut last = vec![line()];
    match &picture.lesson {
        Some(lesson) => of_lesson(lesson, picture.stopped.is_some(), width, &mut last),
        None => {
            let keys = of_keys(picture, width);
            let above: usize = sections.iter().map(|(_, lines)| lines.len()).sum();
            let room = height.saturating_sub(above + 2 + keys.len());
            last.extend(of_news(picture, width, room));
            last.push(of_hint(line(), picture));
            last.extend(keys);
        }
    }
    sections.push((7, last));
    fit(sections, height)
}

fn of_addresses(picture: &Picture, page: &str, width: usize) -> Vec<Line> {
    let line = || Line::new(width);
    let title = format!("    {}", plain::title(picture));
    let mut lines = vec![
        line().add(BOLD, "flotilla demo").add(DIM, &title),
        line().add(DIM, "  page     ").add("", page),
    ];
    let urls: Vec<_> = picture.members.iter().map(Member::client_url).collect();
    let mut label = "  clients";
    for urls in wrapped(&urls.join(" "), width.saturating_sub(LABEL_CELLS)) {
        let start = format!("{label:LABEL_CELLS$}");
        lines.push(line().add(DIM, &start).add("", &urls));
        label = "";
    }
    lines.push(line());
    lines
}

/// The last entries of each log, or those from where the logs differ. An entry is dim until its member knows that it is committed, and
/// red if the leader has another one at its index.
fn of_logs(picture: &Picture, width: usize) -> Vec<Line> {
    let (members, leader) = (&picture.members, picture.leader());
    let conflict = |member: &Member| first_conflict(member, leader?);
    let columns = (width.saturating_sub(LABEL_CELLS) / ENTRY_CELLS) as u64;
    let last = members.iter().map(|member| member.status.last).max();
    let last = last.unwrap_or(0);
    let before_conflicts = members.iter().filter_map(conflict).map(|index| index - 1);
    let first = before_conflicts.fold((last + 1).saturating_sub(columns), u64::min);
    let indexes = first.max(1)..(first.max(1) + columns).min(last + 1);
    let label = |style: &str, text: &str| {
        let text = format!("  {text}");
        Line::new(width).add(style, &format!("{text:LABEL_CELLS$}"))
    };
    let head = indexes.clone().fold(label(DIM, "term:key"), |line, index| {
        line.add(DIM, &format!("{:ENTRY_CELLS$}", format_index(index)))
    });
    let mut lines = vec![head];
    for member in members {
        let mut line = label(BOLD, &member.name);
        for index in indexes.clone() {
            let entry = member.entry(index);
            let text =
                entry.map_or_else(String::new, |cell| format!("{}:{}", cell.term, cell.text));
            let style = match conflict(member) {
                Some(from) if index >= from => RED,
                _ if index > member.status.commit => DIM,
                _ => "",
            };
            let cells = ENTRY_CELLS - 1;
            line = line.add(style, &format!("{text:cells$.cells$} "));
        }
        lines.push(line);
    }
    lines.push(Line::new(width));
    lines
}

fn format_index(index: u64) -> String {
    format!("#{}", grouped(index))
}

fn of_member(line: Line, member: &Member, longest: u64, is_chosen: bool) -> Line {
    let status = &member.status;
    let (word, style) = match (member.phase, member.cut) {
        (Phase::Down, _) => ("✕ down", RED),
        (Phase::Starts, _) => ("· starting", DIM),
        (_, Cut::Both) => ("⊘ cut off", RED),
        (_, Cut::Out) => ("⊘ cannot send", RED),
        _ if member.leads() => ("★ leader", BLUE),
        _ if status.leader.is_none() => ("? no leader", RED),
        _ => ("  follower", ""),
    };
    let cells = (status.last * LOG_CELLS).div_ceil(longest.max(1));
    let cells = usize::try_from(cells).unwrap_or_default();
    let bar = "█".repeat(cells);
    let sync = status.sync_us as f64 / 1e3;
    let (sync, sync_style) = match member.is_slow {
        true => (format!("  slow disk: {sync:.0} ms"), RED),
        false if member.runs() && status.sync_us > 0 => (format!("  syncs in {sync:.1} ms"), DIM),
        false => (String::new(), ""),
    };
    let state = format!("term {:<4}log to {:<9}", status.term, grouped(status.last));
    line.add(BOLD, if is_chosen { "▸ " } else { "  " })
        .add(BOLD, &member.name)
        .add(style, &format!(" {word:<15}"))
        .add("", &state)
        .add(style, &format!("{bar:<16}"))
        .add(sync_style, &sync)
}

/// What clients see.
fn of_clients(width: usize, picture: &mut Picture) -> Line {
    let now = picture.now();
    let seen = &mut picture.seen;
    seen.bar(now);
    let lost = format!("  {} lost", seen.lost);
    let saved = format!(" of {}", grouped(seen.saved));
    let stale = format!("  {} stale", seen.stale);
    let longest = format!("  longest wait {:.1} s", seen.longest.as_secs_f64());
    let words: usize = [&lost, &saved, &stale, &longest]
        .map(String::len)
        .iter()
        .sum();
    let cells = width.saturating_sub(9 + words).min(STRIP_CELLS);
    let strip = strip(seen, cells);
    let wrong = seen.lost + seen.stale;
    let style = if wrong == 0 { GREEN } else { RED };
    Line::new(width)
        .add(DIM, "  writes ")
        .add(BLUE, &format!("{strip:>cells$}"))
        .add(style, &lost)
        .add("", &saved)
        .add(style, &stale)
        .add(DIM, &longest)
}

/// The ranges side by side, each with its leader, and the amounts below the names of their accounts.
fn of_bank(width: usize, picture: &Picture) -> Vec<Line> {
    let Some(accounts) = &picture.seen.accounts else {
        return Vec::new();
    };
    let [mut leaders, mut names, mut amounts] =
        ["  ranges ", "", ""].map(|title| Line::new(width).add(DIM, &format!("{title:9}")));
    for range in &accounts.ranges {
        let (style, leader) = match picture.name_of(range.leader) {
            Some(name) => (BLUE, format!(" ★ {name}")),
            None => (RED, " none".to_owned()),
        };
        let cells = ACCOUNT_CELLS * range.accounts.len();
        leaders = leaders
            .add(DIM, "│")
            .add(style, &format!("{leader:cells$}"));
        (names, amounts) = (names.add(DIM, "│"), amounts.add(DIM, "│"));
        for (name, amount) in &range.accounts {
            names = names.add(DIM, &format!("{name:^ACCOUNT_CELLS$}"));
            amounts = amounts.add("", &format!("{amount:^ACCOUNT_CELLS$}"));
        }
    }
    let sum = accounts.sum();
    let style = if sum == TOTAL { GREEN } else { RED };
    vec![
        leaders.add(DIM, "│"),
        names.add(DIM, "│ sum"),
        amounts.add(DIM, "│").add(style, &format!(" {sum}")),
    ]
}

/// Saved writes of the last half minute, two bars to a cell.
fn strip(seen: &Seen, cells: usize) -> String {
    // The one that is not over yet says nothing.
    let bars = seen.bars.iter().rev().skip(1).take(2 * cells);
    let bars: Vec<_> = bars.collect();
    let cells = bars.chunks(2).map(|pair| {
        let saved: u32 = pair.iter().map(|bar| bar.saved).sum();
        match saved {
            0 if pair.iter().any(|bar| bar.waits) => '_',
            0 => ' ',
            1..=9 => '▁',
            10..=199 => '▃',
            _ => '▆',
        }
    });
    let cells: Vec<_> = cells.collect();
    cells.into_iter().rev().collect()
}

fn ago(time: Duration) -> String {
    match time.as_secs() {
        0 => "now".to_owned(),
        seconds @ 1..120 => format!("−{seconds} s"),
        seconds => format!("−{} min", seconds / 60),
    }
}

/// The newest events that fit into `room` lines, and at least one. A command is shown whole or not at all.
fn of_news(picture: &Picture, width: usize, room: usize) -> Vec<Line> {
    let mut lines = Vec::new();
    for news in picture.news.iter().rev().take(NEWS) {
        let text = wrapped(&news.text, width.saturating_sub(LABEL_CELLS));
        if !lines.is_empty() && lines.len() + text.len() > room {
            break;
        }
        let mut label = format!("  {}", ago(news.at.elapsed()));
        for text in text {
            let start = format!("{label:LABEL_CELLS$}");
            lines.push(Line::new(width).add(DIM, &start).add("", &text));
            label.clear();
        }
        if news.by_hand.is_empty() {
            continue;
        }
        let beside = format!("   $ {}", news.by_hand);
        let last = lines.pop().expect("a text has a line");
        if beside.chars().count() <= last.left {
            lines.push(last.add(DIM, &beside));
            continue;
        }
        lines.push(last);
        let mut command = command_lines(&news.by_hand, width);
        if lines.len() + command.len() > room {
            command = vec!["    (the page shows the command)".to_owned()];
            command.truncate(room.saturating_sub(lines.len()));
        }
        lines.extend(command.iter().map(|text| Line::new(width).add(DIM, text)));
    }
    lines
}

fn of_hint(line: Line, picture: &Picture) -> Line {
    if !picture.is_hint_due() {
        return line;
    }
    // It pulses once.
    let is_new = picture.begun.elapsed() < HINT_AFTER + Duration::from_secs(1);
    let style = if is_new { MARKED } else { BOLD };
    let victim = match (picture.chosen(), picture.leader()) {
        (Some(chosen), Some(leader)) if chosen.name != leader.name => chosen.name.as_str(),
        _ => "the leader",
    };
    let hint = format!("press K to kill {victim}");
    line.add("", "  ").add(style, &hint)
}

/// The keys, with what the first two do to the member that is chosen.
fn of_keys(picture: &Picture, width: usize) -> Vec<Line> {
    let (kill, cut) = match picture.chosen() {
        None => ("kill".to_owned(), "cut off".to_owned()),
        Some(Member { name, cut, .. }) if *cut != Cut::None => {
            (format!("kill {name}"), format!("reconnect {name}"))
        }
        Some(chosen) if !chosen.runs() => (format!("start {}", chosen.name), "cut off".to_owned()),
        Some(Member { name, .. }) => (format!("kill {name}"), format!("cut {name} off")),
    };
    let keys = [
        ("K", kill.as_str()),
        ("C", &cut),
        ("S", "slow disk"),
        ("L", "lose a disk"),
        ("H", "heal"),
        ("A", "add"),
        ("W", "load"),
        ("T", "transfer"),
        ("R", "split a range"),
        ("↑ ↓", "select"),
        ("1–0 P", "lessons"),
        ("O", "page"),
        ("Q", "quit"),
    ];
    let mut lines = vec![Line::new(width)];
    for (key, what) in keys {
        let last = lines.last_mut().expect("there is always one");
        if last.left < 3 + key.chars().count() + what.chars().count() {
            lines.push(Line::new(width));
        }
        let last = lines.pop().expect("there is always one");
        lines.push(
            last.add("", "  ")
                .add(BOLD, key)
                .add(DIM, &format!(" {what}")),
        );
    }
    lines
}

fn of_lesson(lesson: &Shown, is_held: bool, width: usize, lines: &mut Vec<Line>) {
    let line = || Line::new(width).add("", "  ");
    let paragraph = |style: &'static str, text: &str| -> Vec<Line> {
        let text = wrapped(text, TEXT_WIDTH.min(width.saturating_sub(4)));
        text.iter().map(|text| line().add(style, text)).collect()
    };
    let place = format!(
        "   lesson {} of {}, step {} of {}",
        lesson.number,
        LESSONS.len(),
        lesson.step,
        lesson.steps
    );
    lines.push(line().add(BOLD, lesson.title).add(DIM, &place));
    lines.push(Line::new(width));
    lines.extend(paragraph("", &lesson.text));
    let names = lesson.rows.iter().map(|row| row.name.len());
    let cells = names.max().unwrap_or(0);
    for row in &lesson.rows {
        let name = line().add(DIM, &format!("{:>cells$}  ", row.name));
        let (start, bytes) = (name.add(BOLD, &row.value), format!("  {}", row.hex));
        if bytes.len() <= start.left {
            lines.push(start.add(DIM, &bytes));
            continue;
        }
        lines.push(start);
        for bytes in wrapped(&row.hex, width.saturating_sub(cells + 4)) {
            lines.push(line().add(DIM, &format!("{:cells$}  {bytes}", "")));
        }
    }
    if let Some(ask) = &lesson.ask {
        lines.push(Line::new(width));
        lines.extend(paragraph(BOLD, &ask.question));
        for (at, text) in ask.choices.iter().enumerate() {
            let (sign, style) = sign_of(ask, at);
            lines.extend(paragraph(style, &format!("{sign} {text}")));
        }
        if let Some((_, why)) = &ask.answer {
            lines.extend(paragraph("", why));
        }
    }
    lines.push(Line::new(width));
    lines.push(line().add(DIM, &format!("read more: {}", lesson.closer)));
    let asks = lesson.ask.as_ref().is_some_and(|ask| ask.answer.is_none());
    let has_chosen = lesson.ask.as_ref().is_some_and(|ask| ask.chosen.is_some());
    let keys = match &lesson.next {
        None => line().add(DIM, "waiting for the cluster …"),
        Some(_) if asks && !has_chosen => line().add(BOLD, "↑ ↓").add(DIM, " choose"),
        Some(_) if asks => line()
            .add(BOLD, "↑ ↓")
            .add(DIM, " choose  ")
            .add(BOLD, "Enter")
            .add(DIM, " answer"),
        Some(next) => line().add(BOLD, "Enter").add("", &format!(" {next}")),
    };
    let keys = keys.add(BOLD, "   Esc").add(DIM, " leave the lesson");
    lines.push(keys.add(BLUE, if is_held { "   picture paused" } else { "" }));
}

/// The sign before an answer, and its style.
fn sign_of(ask: &Question, at: usize) -> (char, &'static str) {
    let is_chosen = ask.chosen == Some(at);
    match &ask.answer {
        Some((right, _)) if *right == at => ('✓', GREEN),
        Some(_) if is_chosen => ('✕', RED),
        Some(_) => ('○', DIM),
        None if is_chosen => ('●', BLUE),
        None => ('○', ""),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::demo::protocol::Cell;

    /// Without styles.
    fn text(line: &str) -> String {
        let mut parts = line.split('\x1b');
        let first = parts.next().unwrap_or_default().to_owned();
        parts.fold(first, |text, part| text + part.split_once('m').unwrap().1)
    }

    #[test]
    fn screen_fits_its_terminal_and_always_names_the_keys() {
        let mut picture = picture(5);
        for number in 0..30 {
            picture.say_with(format!("you killed {number}, which led"), "kill -9 12345");
        }
        for (width, height) in [(80, 24), (140, 50), (60, 12), (40, 6)] {
            let lines = lines(&mut picture, "http://127.0.0.1:2378/#key=0", width, height);
            let lines: Vec<_> = lines.iter().map(|line| text(line)).collect();
            assert!(lines.len() <= height, "{lines:#?}");
            assert!(lines.iter().all(|line| line.chars().count() <= width));
            assert!(lines.last().unwrap().ends_with("Q quit"), "{lines:#?}");
        }
    }

    /// The screen of a terminal of 80 by 24.
    fn screen(picture: &mut Picture) -> String {
        let lines = lines(picture, "http://127.0.0.1:2378/#key=0", 79, 24);
        assert!(lines.len() <= 24, "{lines:#?}");
        let screen = Vec::from_iter(lines.iter().map(|line| text(line))).join("\n");
        assert!(!screen.contains('…'), "{screen}");
        screen
    }

    fn picture(members: usize) -> Picture {
        let mut picture = Picture::new();
        for number in 0..members {
            let name = crate::demo::running::name_of(number);
            let member = Member::new(name, (32_379, 32_380), false);
            picture.members.push(member);
        }
        picture
    }

    #[test]
    fn small_terminal_shows_addresses_events_and_commands_whole() {
        let mut picture = picture(5);
        let long = "it receives messages, but the ones it sends are lost";
        let command = "iptables -A OUTPUT -o eth0 -j DROP    # on the machine of a";
        picture.say_with(format!("you cut a off in one direction: {long}"), command);
        let screen = screen(&mut picture);
        assert_eq!(screen.matches("http://127.0.0.1:32379").count(), 5);
        for part in ["longest wait 0.0 s", "are lost", command] {
            assert!(screen.contains(part), "{part}:\n{screen}");
        }
    }

    #[test]
    fn lesson_on_a_small_terminal_shows_where_the_logs_differ() {
        let mut picture = picture(3);
        let logs = [(1, "x1", 11), (2, "begins", 24), (2, "begins", 11)];
        for (member, (term, key, last)) in picture.members.iter_mut().zip(logs) {
            let cell = |index| Cell {
                index,
                term: if index < 11 { 1 } else { term },
                text: if index == 11 { key } else { "k" }.to_owned(),
            };
            member.tail = (9..=last).map(cell).collect();
            member.phase = Phase::Serves;
            member.status.term = term;
            member.status.last = last;
            member.status.leader = Some("b".to_owned());
        }
        picture.lesson = Some(Shown {
            text: "word ".repeat(60),
            ask: Some(Question {
                question: "Why?".to_owned(),
                choices: vec!["So.".to_owned(); 3],
                chosen: Some(0),
                answer: Some((0, "word ".repeat(30))),
                right: (0, String::new()),
            }),
            next: Some("Done".to_owned()),
            ..Shown::default()
        });
        let screen = screen(&mut picture);
        for part in ["#11", "1:x1", "2:begins", "★ leader", "Why?", "Enter Done"] {
            assert!(screen.contains(part), "{part}:\n{screen}");
        }
    }

    #[test]
    fn large_number_has_groups_of_three_digits() {
        assert_eq!(grouped(1_006_033), "1,006,033");
    }
}
