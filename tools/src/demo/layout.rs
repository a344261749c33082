//! Fits styled text to a terminal: lines, wrapping, and what to omit on a low screen.

use std::sync::LazyLock;

pub(super) const BOLD: &str = "1";
pub(super) const DIM: &str = "2";
pub(super) const RED: &str = "31";
pub(super) const GREEN: &str = "32";
pub(super) const BLUE: &str = "36";
pub(super) const MARKED: &str = "7";

/// The indentation of a command after its first line.
const CONTINUED: [char; 6] = [' '; 6];

/// People who set `NO_COLOR` get bold and dim text alone.
static HAS_COLOURS: LazyLock<bool> =
    LazyLock::new(|| std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty()));

/// A line that ends at the edge of the screen, with `…` if it was cut.
pub(super) struct Line {
    text: String,
    pub(super) left: usize,
}

impl Line {
    pub(super) fn new(width: usize) -> Self {
        Self {
            text: String::new(),
            left: width,
        }
    }

    pub(super) fn add(mut self, style: &str, text: &str) -> Self {
        // Another line, or another colour, is no part of a text.
        let text = text.chars().filter(|letter| !letter.is_control());
        let mut shown: String = text.clone().take(self.left).collect();
        if text.skip(self.left).any(|letter| letter != ' ') && shown.pop().is_some() {
            shown.push('…');
        }
        self.left -= shown.chars().count();
        match style {
            RED | GREEN | BLUE if !*HAS_COLOURS => self.text.push_str(&shown),
            "" => self.text.push_str(&shown),
            _ => self.text.push_str(&format!("\x1b[{style}m{shown}\x1b[0m")),
        }
        self
    }
}

/// Text in lines of so many letters at most; a longer word has a line of its own.
pub(super) fn wrapped(text: &str, width: usize) -> Vec<String> {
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

/// A shell command after a prompt. All lines but the last end with a backslash, so that the command can be copied.
pub(super) fn command_lines(command: &str, width: usize) -> Vec<String> {
    let width = width.max(3 * CONTINUED.len());
    let mut rest: Vec<char> = format!("    $ {command}").chars().collect();
    let mut lines = Vec::new();
    while rest.len() > width {
        // Between single quotes, a backslash does not continue the line.
        let (mut is_quoted, mut gap) = (false, None);
        for (at, letter) in rest[..width - 1].iter().enumerate() {
            is_quoted ^= *letter == '\'';
            if *letter == ' ' && !is_quoted && at > CONTINUED.len() {
                gap = Some(at + 1);
            }
        }
        let line: String = rest.drain(..gap.unwrap_or(width - 1)).collect();
        lines.push(format!("{line}\\"));
        // Indentation would split a word that continues.
        if gap.is_some() {
            rest = [&CONTINUED[..], &rest[..]].concat();
        }
    }
    lines.push(rest.into_iter().collect());
    lines
}

/// Joins sections, each with a rank, into at most `height` lines. Blank lines are omitted first, then whole sections from the lowest
/// rank up, and finally the top of the last section that is left.
pub(super) fn fit(mut sections: Vec<(u8, Vec<Line>)>, height: usize) -> Vec<String> {
    while sections.len() > 1 {
        let lines = sections.iter().flat_map(|(_, lines)| lines);
        if lines.filter(|line| !line.text.is_empty()).count() <= height {
            break;
        }
        let lowest = (0..sections.len()).min_by_key(|at| sections[*at].0);
        sections.remove(lowest.expect("there are sections"));
    }
    let lines = sections.into_iter().flat_map(|(_, lines)| lines);
    let mut lines: Vec<_> = lines.map(|line| line.text).collect();
    while lines.len() > height {
        let blank = lines.iter().rposition(String::is_empty);
        lines.remove(blank.unwrap_or(0));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_line_ends_with_a_sign_and_text_wraps_between_words() {
        let line = Line::new(5).add("", "ab").add(BOLD, "cdefg").add("", "h");
        assert_eq!(line.text, "ab\x1b[1mcd…\x1b[0m");
        assert_eq!(wrapped("one two  three", 7), ["one two", "three"]);
    }

    #[test]
    fn long_command_continues_outside_quotes_and_joins_to_the_same_words() {
        let long = "x".repeat(70);
        let command = format!("flotilla txn 'put anna 105' 'put eva 145' --flag={long} end");
        let lines = command_lines(&command, 32);
        for line in &lines {
            assert!(line.chars().count() <= 32, "{lines:#?}");
            assert!([0, 2].contains(&line.matches('\'').count()), "{lines:#?}");
        }
        let joined = lines.join("\n").replace("\\\n", "");
        let words: Vec<_> = joined.split_whitespace().skip(1).collect();
        assert_eq!(words.join(" "), command);
    }
}
