//! The picture as lines of a terminal: the members, what clients see, what happened, and the keys; or a lesson.

use std::sync::LazyLock;
use std::time::Duration;

use super::accounts::TOTAL;
use super::lessons::LESSONS;
use super::picture::{Cut, HINT_AFTER, Member, Phase, Picture};
use super::plain;
use super::seen::Seen;
use super::shown::{Question, Shown};

const BOLD: &str = "1";
const DIM: &str = "2";
const RED: &str = "31";
const GREEN: &str = "32";
const BLUE: &str = "36";
const MARKED: &str = "7";

/// Cells of the bar that shows how long a log is, and at most of the strip of saved writes.
const LOG_CELLS: u64 = 16;
const STRIP_CELLS: usize = 40;
/// Cells of one account.
const ACCOUNT_CELLS: usize = 6;
/// Lines of what happened.
const NEWS: usize = 10;
/// Letters in a line of a lesson.
const TEXT_WIDTH: usize = 96;

/// People who set `NO_COLOR` get bold and dim text alone.
static HAS_COLOURS: LazyLock<bool> =
    LazyLock::new(|| std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty()));

/// A line that ends at the edge of the screen.
struct Line {
    text: String,
    left: usize,
}

impl Line {
    fn new(width: usize) -> Self {
        Self {
            text: String::new(),
            left: width,
        }
    }

    fn add(mut self, style: &str, text: &str) -> Self {
        // Another line, or another colour, is no part of a text.
        let text = text.chars().filter(|letter| !letter.is_control());
        let shown: String = text.take(self.left).collect();
        self.left -= shown.chars().count();
        match style {
            RED | GREEN | BLUE if !*HAS_COLOURS => self.text.push_str(&shown),
            "" => self.text.push_str(&shown),
            _ => self.text.push_str(&format!("\x1b[{style}m{shown}\x1b[0m")),
        }
        self
    }
}

/// A number as people write it: `6,033`.
pub(super) fn grouped(number: u64) -> String {
    match number / 1_000 {
        0 => number.to_string(),
        thousands => format!("{},{:03}", grouped(thousands), number % 1_000),
    }
}

/// Text in lines of so many letters at most; a longer word has a line of its own.
fn wrapped(text: &str, width: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in text.split_whitespace() {
        let line = lines.last_mut().expect("there is always one");
        if line.is_empty() {
            line.push_str(word);
        } else if line.chars().count() + 1 + word.chars().count() <= width {
            line.push(' ');
            line.push_str(word);
        } else {
            lines.push(word.to_owned());
        }
    }
    lines
}

/// The whole screen. What does not fit goes from the top, blank lines first, so that the keys are always there.
pub(super) fn lines(picture: &mut Picture, page: &str, width: usize, height: usize) -> Vec<String> {
    let line = || Line::new(width);
    let urls: Vec<_> = picture.members.iter().map(Member::client_url).collect();
    let title = format!("    {}", plain::title(picture));
    let mut lines = vec![
        line().add(BOLD, "flotilla demo").add(DIM, &title),
        line().add(DIM, "  page     ").add("", page),
        line().add(DIM, "  clients  ").add("", &urls.join("  ")),
        line(),
    ];
    let logs = picture.members.iter().map(|member| member.status.last);
    let longest = logs.max().unwrap_or(0);
    let chosen = picture.chosen().map(|member| &member.name);
    lines.extend(picture.members.iter().map(|member| {
        let is_chosen = chosen == Some(&member.name);
        of_member(line(), member, longest, is_chosen)
    }));
    lines.push(line());
    lines.push(of_clients(width, picture));
    lines.extend(of_bank(width, picture));
    lines.push(line());
    match &picture.lesson {
        Some(lesson) => of_lesson(lesson, width, &mut lines),
        None => {
            let keys = of_keys(picture, width);
            let room = height.saturating_sub(lines.len() + 1 + keys.len());
            of_news(picture, width, room.clamp(1, NEWS), &mut lines);
            lines.push(of_hint(line(), picture));
            lines.extend(keys);
        }
    }
    if lines.len() > height {
        lines.retain(|line| !line.text.is_empty());
    }
    let above = lines.len().saturating_sub(height);
    lines.drain(..above);
    lines.into_iter().map(|line| line.text).collect()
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
    let seen = &mut picture.seen;
    seen.bar(std::time::Instant::now());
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

fn of_news(picture: &Picture, width: usize, most: usize, lines: &mut Vec<Line>) {
    for news in picture.news.iter().rev().take(most) {
        let line = Line::new(width).add(DIM, &format!("  {:<8}", ago(news.at.elapsed())));
        let line = line.add("", &news.text);
        lines.push(match news.by_hand.as_str() {
            "" => line,
            by_hand => line.add(DIM, &format!("   $ {by_hand}")),
        });
    }
}

fn of_hint(line: Line, picture: &Picture) -> Line {
    if !picture.is_hint_due() {
        return line;
    }
    // It pulses once.
    let is_new = picture.begun.elapsed() < HINT_AFTER + Duration::from_secs(1);
    let style = if is_new { MARKED } else { BOLD };
    line.add("", "  ").add(style, "press K to kill the leader")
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
        ("1–0", "lessons"),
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

fn of_lesson(lesson: &Shown, width: usize, lines: &mut Vec<Line>) {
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
    for row in &lesson.rows {
        let bytes = format!("  {}", row.hex);
        lines.push(
            line()
                .add(DIM, &format!("{:>24}  ", row.name))
                .add(BOLD, &row.value)
                .add(DIM, &bytes),
        );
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
    let keys = match &lesson.next {
        None => line().add(DIM, "waiting for the cluster …"),
        Some(_) if asks => line()
            .add(BOLD, "↑ ↓")
            .add(DIM, " choose  ")
            .add(BOLD, "Enter")
            .add(DIM, " answer"),
        Some(next) => line().add(BOLD, "Enter").add("", &format!(" {next}")),
    };
    lines.push(keys.add(BOLD, "   Esc").add(DIM, " leave the lesson"));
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

    /// Without styles.
    fn text(line: &str) -> String {
        let mut parts = line.split('\x1b');
        let first = parts.next().unwrap_or_default().to_owned();
        parts.fold(first, |text, part| text + part.split_once('m').unwrap().1)
    }

    #[test]
    fn screen_fits_its_terminal_and_always_names_the_keys() {
        let mut picture = Picture::new();
        for number in 0..5 {
            let name = crate::demo::running::name_of(number);
            picture
                .members
                .push(Member::new(name, (22_379, 22_380), false));
        }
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

    #[test]
    fn line_ends_at_the_edge_and_text_between_words() {
        let line = Line::new(5).add("", "ab").add(BOLD, "cdefg").add("", "h");
        assert_eq!(line.text, "ab\x1b[1mcde\x1b[0m");
        assert_eq!(wrapped("one two  three", 7), ["one two", "three"]);
        assert_eq!(grouped(1_006_033), "1,006,033");
    }
}
