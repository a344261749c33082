//! Keys as commands: on a screen at once, without one after Enter.

use std::io::{ErrorKind, IsTerminal, Read};
use std::thread;

use rustix::process::getpgrp;
use rustix::termios::tcgetpgrp;
use tokio::sync::mpsc::Sender;

use super::acts::Act;
use super::command::{Command, Steer};

/// Bytes of one key, at most.
const KEY_BYTES: usize = 8;

/// Reads standard input on a thread of its own, until it ends.
pub(super) fn listen(commands: Sender<Command>) {
    let input = std::io::stdin();
    // A process in the background that reads from the terminal is stopped.
    if input.is_terminal() && tcgetpgrp(&input).is_ok_and(|group| group != getpgrp()) {
        return;
    }
    thread::spawn(move || {
        let mut bytes = [0; KEY_BYTES];
        loop {
            let count = match input.lock().read(&mut bytes) {
                Ok(count @ 1..) => count,
                // The process was stopped, and goes on.
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                _ => return,
            };
            for command in commands_of(&bytes[..count]) {
                if commands.blocking_send(command).is_err() {
                    return;
                }
            }
        }
    });
}

/// What keys stand for. An arrow is three bytes, which come together.
fn commands_of(mut bytes: &[u8]) -> Vec<Command> {
    let mut commands = Vec::new();
    while let [first, rest @ ..] = bytes {
        let (steer, rest) = match bytes {
            [b'\x1b'] => (Some(Steer::Leave), rest),
            [b'\x1b', b'[', b'A' | b'D' | b'Z', rest @ ..] => (Some(Steer::Up), rest),
            [b'\x1b', b'[', b'B' | b'C', rest @ ..] => (Some(Steer::Down), rest),
            // Other keys that are several bytes mean nothing here.
            [b'\x1b', ..] => return commands,
            [b'\t', ..] => (Some(Steer::Down), rest),
            [b'\r' | b' ', ..] => (Some(Steer::Next), rest),
            _ => (None, rest),
        };
        commands.extend(steer.map(Command::Steer).or_else(|| command_of(*first)));
        bytes = rest;
    }
    commands
}

fn command_of(byte: u8) -> Option<Command> {
    let act = match byte {
        b'k' | b'K' => Act::Kill,
        b'c' => Act::Cut,
        b'C' => Act::CutOut,
        b's' | b'S' => Act::SlowDisk,
        b'l' | b'L' => Act::LoseDisk,
        b'h' | b'H' => Act::Heal,
        b'a' | b'A' => Act::Add,
        b'w' | b'W' => Act::Load,
        b't' | b'T' => Act::Transfer,
        b'r' | b'R' => Act::Split,
        b'1'..=b'9' => return Some(Command::Lesson(usize::from(byte - b'1'))),
        b'0' => return Some(Command::Lesson(9)),
        b'p' | b'P' => return Some(Command::Lesson(10)),
        // Ctrl-C, Ctrl-D and Ctrl-Z are bytes on a screen.
        b'q' | b'Q' | 3 | 4 => return Some(Command::Quit),
        26 => return Some(Command::Pause),
        b'o' | b'O' => return Some(Command::Browse),
        _ => return None,
    };
    Some(Command::Do(act))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn letters_are_acts_digits_lessons_and_arrows_choose() {
        let acts = [Act::Kill, Act::Cut, Act::CutOut].map(Command::Do);
        assert_eq!(commands_of(b"KcC\n"), acts);
        assert_eq!(commands_of(b"0p"), [9, 10].map(Command::Lesson));
        assert_eq!(
            commands_of(b"\x1b[B\x1b[B"),
            [Steer::Down; 2].map(Command::Steer)
        );
        assert_eq!(commands_of(b"\x1b[15~"), []);
        assert_eq!(commands_of(b"\x03"), [Command::Quit]);
    }
}
