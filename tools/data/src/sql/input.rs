//! Statements and COPY data from a script or a terminal, and the history of the terminal.

use std::env;
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use bytes::{Buf, BytesMut};
use flotilla_sql_syntax::{is_blank, statement_length};
use rustyline::error::ReadlineError;
use rustyline::{Config, DefaultEditor};
use tokio::sync::mpsc;

use super::connection::MESSAGE_BYTES_MAX;
use crate::failure::{Failure, warn};
use crate::output::create_dirs;

const CHUNK_BYTES: usize = 64 << 10;
const HISTORY_ENTRIES_MAX: usize = 1_000;

/// A statement, or a line that begins with a backslash.
pub(super) struct Statement {
    pub(super) text: String,
    /// The script's name, and the number of the statement's first line in it.
    pub(super) origin: Option<(String, usize)>,
}

enum Source {
    /// Not read before it is needed: `-c` must leave standard input to the rest of a shell script.
    Unread(Box<dyn Read + Send>),
    /// A thread reads, so that the shell notices signals and the server's errors while it waits for input.
    Chunks(mpsc::Receiver<io::Result<Vec<u8>>>),
    Terminal(Box<Terminal>),
    Ended,
}

pub(super) struct Input {
    name: String,
    source: Source,
    /// Read, and not yet used.
    pending: BytesMut,
    /// The number of the line on which `pending` starts.
    line: usize,
    /// What follows a COPY statement on its line. It runs after the data.
    held: BytesMut,
}

/// What became of a request for more input.
#[derive(PartialEq)]
pub(super) enum Filled {
    More,
    End,
    /// Ctrl-C at a prompt.
    Interrupted,
}

impl Input {
    fn new(name: String, source: Source) -> Self {
        Self {
            name,
            source,
            pending: BytesMut::new(),
            line: 1,
            held: BytesMut::new(),
        }
    }

    pub(super) fn script(name: String, reader: Box<dyn Read + Send>) -> Self {
        Self::new(name, Source::Unread(reader))
    }

    pub(super) fn terminal(keeps_history: bool) -> Result<Self, Failure> {
        let terminal = Terminal::open(keeps_history)
            .map_err(|error| Failure::failed("setting up the terminal", error))?;
        Ok(Self::new(
            "the terminal".to_owned(),
            Source::Terminal(Box::new(terminal)),
        ))
    }

    pub(super) fn is_terminal(&self) -> bool {
        matches!(self.source, Source::Terminal(_))
    }

    /// Forgets what was typed or pasted and has not run.
    pub(super) fn discard(&mut self) {
        self.pending.clear();
        self.held.clear();
    }

    /// Appends to `pending`. The future may be dropped.
    async fn fill(&mut self, prompt: &str, is_statement: bool) -> io::Result<Filled> {
        if self.pending.len() >= MESSAGE_BYTES_MAX {
            return Err(io::Error::other(
                "a statement or a line is longer than 1 GiB",
            ));
        }
        self.source = match std::mem::replace(&mut self.source, Source::Ended) {
            Source::Unread(reader) => Source::Chunks(spawn_reader(reader)?),
            other => other,
        };
        let chunk = match &mut self.source {
            Source::Chunks(chunks) => chunks.recv().await.transpose()?,
            Source::Terminal(terminal) => match terminal.read(prompt, is_statement) {
                Ok(line) => Some(line.into_bytes()),
                Err(ReadlineError::Interrupted) => return Ok(Filled::Interrupted),
                Err(ReadlineError::Eof) => None,
                Err(error) => return Err(io::Error::other(error)),
            },
            _ => None,
        };
        let Some(chunk) = chunk else {
            // Ctrl-C also ends the program that fills our pipe. The caller must see the signal first, or it would run truncated input.
            tokio::task::yield_now().await;
            return Ok(Filled::End);
        };
        self.pending.extend_from_slice(&chunk);
        Ok(Filled::More)
    }

    fn take(&mut self, length: usize) -> BytesMut {
        let taken = self.pending.split_to(length);
        self.line += taken.iter().filter(|byte| **byte == b'\n').count();
        taken
    }

    fn line_length(&self) -> Option<usize> {
        self.pending
            .iter()
            .position(|byte| *byte == b'\n')
            .map(|end| end + 1)
    }

    /// The next statement. A script's last one needs no semicolon. `prompts` are for the first line and for the others.
    pub(super) async fn statement(
        &mut self,
        prompts: [&str; 2],
    ) -> Result<Option<Statement>, Failure> {
        let mut is_end = false;
        loop {
            if self.line == 1 && self.pending.starts_with("\u{feff}".as_bytes()) {
                self.pending.advance(3);
            }
            let (text, is_invalid) = match std::str::from_utf8(&self.pending) {
                Ok(text) => (text, false),
                Err(error) => (
                    std::str::from_utf8(&self.pending[..error.valid_up_to()])
                        .expect("this part is valid"),
                    is_end || error.error_len().is_some(),
                ),
            };
            // A zero would end the statement early at the server.
            let (text, is_invalid) = text
                .split_once('\0')
                .map_or((text, is_invalid), |(text, _)| (text, true));
            let first_line = text.find('\n').map(|end| &text[..=end]);
            let length = match first_line {
                Some(line) if is_blank(line) => Some(line.len()),
                _ if self.is_command(text) => first_line.map(str::len),
                _ => statement_length(text),
            };
            let length = match length {
                Some(length) => length,
                None if is_invalid => {
                    let line = self.line + text.matches('\n').count();
                    return Err(Failure::Failed(format!(
                        "{}:{line}: the text is not UTF-8, or has a zero byte",
                        self.name
                    )));
                }
                None if is_end && (text.is_empty() || self.is_terminal()) => return Ok(None),
                None if is_end => text.len(),
                None => {
                    let is_new = is_blank(text);
                    if let (Source::Terminal(terminal), true) = (&mut self.source, is_new) {
                        terminal.remember();
                    }
                    let filled = self.fill(prompts[usize::from(!is_new)], true).await;
                    match filled.map_err(|error| self.failed(&error))? {
                        Filled::More => {}
                        Filled::End => is_end = true,
                        Filled::Interrupted => self.discard(),
                    }
                    continue;
                }
            };
            let text = text[..length].to_owned();
            let origin = (!self.is_terminal()).then(|| (self.name.clone(), self.line));
            self.take(length);
            if !is_blank(&text) {
                return Ok(Some(Statement { text, origin }));
            }
        }
    }

    fn is_command(&self, text: &str) -> bool {
        let word = text.trim().trim_end_matches(';');
        text.trim_start().starts_with('\\')
            || (self.is_terminal()
                && matches!(word, "exit" | "quit" | "help" | ".help" | ".tables"))
    }

    fn failed(&self, error: &io::Error) -> Failure {
        Failure::failed(
            format!("reading {}", self.name),
            crate::failure::chain(error),
        )
    }

    /// Moves to the line after a COPY statement.
    pub(super) async fn start_copy(&mut self) -> io::Result<()> {
        while self.line_length().is_none()
            && !self.is_terminal()
            && self.fill("", false).await? == Filled::More
        {}
        self.held = self
            .pending
            .split_to(self.line_length().unwrap_or(self.pending.len()));
        Ok(())
    }

    /// More data for COPY, or `None` at the end of the input. With `has_marker`, a line with only `\.` ends the data too. The future may
    /// be dropped.
    pub(super) async fn copy_data(&mut self, has_marker: bool) -> io::Result<Option<BytesMut>> {
        let mut is_end = false;
        loop {
            let mut length = if has_marker { 0 } else { self.pending.len() };
            for line in self.pending[length..].split_inclusive(|byte| *byte == b'\n') {
                if !is_end && !line.ends_with(b"\n") {
                    break;
                }
                if matches!(line, b"\\." | b"\\.\n" | b"\\.\r\n") {
                    if length == 0 {
                        self.take(line.len());
                        is_end = true;
                    }
                    break;
                }
                length += line.len();
            }
            if length > 0 {
                return Ok(Some(self.take(length)));
            }
            if is_end {
                self.held.unsplit(self.pending.split());
                self.pending = self.held.split();
                return Ok(None);
            }
            match self.fill(">> ", false).await? {
                Filled::More => {}
                Filled::End => is_end = true,
                Filled::Interrupted => return Err(io::Error::other("canceled by the user")),
            }
        }
    }
}

/// Reads in a thread, which ends with the input, with the receiver or with the process.
fn spawn_reader(
    mut reader: Box<dyn Read + Send>,
) -> io::Result<mpsc::Receiver<io::Result<Vec<u8>>>> {
    let (sender, chunks) = mpsc::channel(2);
    std::thread::Builder::new()
        .name("sql-input".to_owned())
        .spawn(move || {
            let mut buffer = vec![0; CHUNK_BYTES];
            loop {
                let chunk = match reader.read(&mut buffer) {
                    Ok(0) => return,
                    Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                    read => read.map(|length| buffer[..length].to_vec()),
                };
                if sender.blocking_send(chunk).is_err() {
                    return;
                }
            }
        })?;
    Ok(chunks)
}

struct Terminal {
    editor: DefaultEditor,
    history_file: Option<PathBuf>,
    /// The lines since the last entry of the history.
    entry: String,
}

impl Terminal {
    fn open(keeps_history: bool) -> rustyline::Result<Self> {
        let config = Config::builder()
            .max_history_size(HISTORY_ENTRIES_MAX)?
            .history_ignore_space(true);
        let directory = |name| {
            env::var_os(name)
                .map(PathBuf::from)
                .filter(|path| path.is_absolute())
        };
        let state =
            directory("XDG_STATE_HOME").or_else(|| Some(directory("HOME")?.join(".local/state")));
        let mut terminal = Self {
            editor: DefaultEditor::with_config(config.build())?,
            history_file: state
                .filter(|_| keeps_history)
                .map(|state| state.join("flotilla/sql_history")),
            entry: String::new(),
        };
        terminal.use_history_file(|editor, file| {
            file.parent().map_or(Ok(()), create_dirs)?;
            if file.is_file() {
                fs::set_permissions(file, Permissions::from_mode(0o600))?;
                editor.load_history(file)?;
            }
            Ok(())
        });
        Ok(terminal)
    }

    /// After a failure the shell continues with a history in memory.
    fn use_history_file(
        &mut self,
        work: fn(&mut DefaultEditor, &PathBuf) -> rustyline::Result<()>,
    ) {
        if let Some(file) = &self.history_file
            && let Err(error) = work(&mut self.editor, file)
        {
            warn(&format!(
                "the history is not saved: {}: {error}",
                file.display()
            ));
            self.history_file = None;
        }
    }

    fn read(&mut self, prompt: &str, is_statement: bool) -> rustyline::Result<String> {
        let line = self.editor.readline(prompt)? + "\n";
        if is_statement {
            self.entry.push_str(&line);
        }
        Ok(line)
    }

    /// Adds the lines that were typed to the history, unless they mention a password.
    fn remember(&mut self) {
        let entry = std::mem::take(&mut self.entry);
        if !entry.to_ascii_lowercase().contains("passw")
            && self
                .editor
                .add_history_entry(entry.trim_end())
                .is_ok_and(|is_new| is_new)
        {
            self.use_history_file(|editor, file| editor.append_history(file));
        }
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        self.remember();
    }
}
