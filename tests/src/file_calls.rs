//! Calls on files that fail when a test wants them to, in a real process, whoever makes them: our code or a crate.
//!
//! `file_calls.c` does it, a library that the process is started with. It is compiled by the test, and needs a C compiler and
//! Linux on x86-64. No sync is carried out meanwhile.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::str::FromStr;

use crate::symbols::Symbols;

const SOURCE: &str = include_str!("file_calls.c");
/// Begins the line on standard error that tells of the first call that a fault met.
pub const STRUCK: &str = "file call failed: ";

/// The variable that names a file with the milliseconds that each sync takes longer. A test may write it anew while the process runs.
pub const SLOW_SYNCS: &str = "FILE_CALLS_SLOW_SYNCS";

/// Kinds of calls, in the order that the library has them in.
pub const KINDS: [&str; 15] = [
    "create", "write", "sync", "truncate", "allocate", "rename", "unlink", "link", "mkdir", "open",
    "opendir", "read", "list", "stat", "close",
];
/// Errors by name and number; `short`: half of the bytes are read or written.
const ERRORS: [(&str, i32); 7] = [
    ("short", 0),
    ("EINTR", 4),
    ("EIO", 5),
    ("EACCES", 13),
    ("EMFILE", 24),
    ("ENOSPC", 28),
    ("EDQUOT", 122),
];

fn set_of(kinds: &[&str]) -> u32 {
    let bit = |(at, kind)| u32::from(kinds.contains(kind)) << at;
    KINDS.iter().enumerate().map(bit).sum()
}

/// The library, compiled.
#[derive(Debug)]
pub struct Library {
    path: PathBuf,
}

impl Library {
    /// Compiles it into a directory.
    ///
    /// # Errors
    /// Why the test has to be skipped.
    ///
    /// # Panics
    /// When there is a compiler that does not take the source.
    pub fn compile(dir: &Path) -> Result<Self, String> {
        if !cfg!(all(target_os = "linux", target_arch = "x86_64")) {
            return Err("calls on files are caught on Linux on x86-64 alone".to_owned());
        }
        let (source, path) = (dir.join("file_calls.c"), dir.join("file_calls.so"));
        fs::write(&source, SOURCE).expect("the directory can be written to");
        let compiled = Command::new("cc")
            .args(["-O2", "-shared", "-fPIC", "-o"])
            .args([&path, &source])
            .output()
            .map_err(|error| format!("there is no C compiler: {error}"))?;
        let told = String::from_utf8_lossy(&compiled.stderr);
        assert!(compiled.status.success(), "{told}");
        let library = Self { path };
        let tried = Command::new("true").envs(library.env(dir)).output();
        let tried = tried.map_err(|error| format!("there is no `true`: {error}"))?;
        match tried.status.success() {
            true => Ok(library),
            false => Err(String::from_utf8_lossy(&tried.stderr).into_owned()),
        }
    }

    /// The variables of a process whose calls on files below a directory are watched.
    ///
    /// # Panics
    /// When the directory above it is not there.
    #[must_use]
    pub fn env(&self, data_dir: &Path) -> Vec<(String, String)> {
        let parent = data_dir.parent().and_then(|dir| dir.canonicalize().ok());
        let name = data_dir.file_name().expect("a data directory has a name");
        let dir = parent.expect("it can be made").join(name);
        let text = |path: &Path| path.to_string_lossy().into_owned();
        vec![
            ("LD_PRELOAD".to_owned(), text(&self.path)),
            ("FILE_CALLS_DIR".to_owned(), text(&dir)),
        ]
    }
}

/// The variable that names what is to fail: each of these, one after the other.
#[must_use]
pub fn faults(faults: &[&Fault], symbols: &Symbols) -> (String, String) {
    let rules: Vec<String> = faults.iter().map(|fault| fault.rule(symbols)).collect();
    ("FILE_CALLS_FAULTS".to_owned(), rules.join(";"))
}

/// For how long calls fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lasting {
    /// One call.
    Once,
    /// All that are like it, for 300 ms. Of a full disk, and of descriptors that are used up, all calls that need them.
    Moment,
    /// The same, until the process ends.
    Ever,
}

impl Lasting {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Once, Self::Moment, Self::Ever];
    const NAMES: [&str; 3] = ["once", "moment", "ever"];

    /// In milliseconds, as the library has it.
    #[must_use]
    pub fn ms(self) -> i64 {
        [0, 300, -1][self as usize]
    }
}

/// One call that fails.
///
/// As text: `kind=write path=log/#.seg thread=flotilla-log in=Writer::write,Writer::run nth=3 error=EIO for=once`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fault {
    /// One of [`KINDS`].
    pub kind: String,
    /// Below the data directory, as [`general`] has it.
    pub path: String,
    /// The thread that makes the call; `*` for any.
    pub thread: String,
    /// Functions on its stack, the innermost first.
    pub within: Vec<String>,
    /// Which of these calls, from 1 on.
    pub nth: u32,
    /// The error's name, or `short`.
    pub error: String,
    /// For how long.
    pub lasting: Lasting,
    /// The process is killed at this call that changes something after the fault; 0 for never.
    pub kill: u32,
}

impl Fault {
    fn rule(&self, symbols: &Symbols) -> String {
        let also: &[&str] = match self.error.as_str() {
            _ if self.lasting == Lasting::Once => &[],
            "ENOSPC" | "EDQUOT" => &["create", "write", "allocate", "link", "mkdir"],
            "EMFILE" => &["create", "open", "opendir"],
            _ => &[],
        };
        let number = ERRORS.iter().find(|(name, _)| *name == self.error);
        let mut rule = format!(
            "{} {} {} {} {} {} {} {}",
            set_of(&[&self.kind]),
            set_of(also),
            self.nth,
            self.lasting.ms(),
            number.expect("errors are checked when they are read").1,
            self.kill,
            pattern(&self.path),
            pattern(&self.thread),
        );
        for (step, function) in self.within.iter().enumerate() {
            let ranges = symbols.ranges(function);
            assert!(!ranges.is_empty(), "no function is called {function}");
            for (from, to) in ranges {
                rule.push_str(&format!(" {from:x}-{to:x}-{step}"));
            }
        }
        rule
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            kind,
            path,
            thread,
            nth,
            error,
            ..
        } = self;
        write!(f, "kind={kind} path={path} thread={thread}")?;
        if !self.within.is_empty() {
            write!(f, " in={}", self.within.join(","))?;
        }
        let lasting = Lasting::NAMES[self.lasting as usize];
        write!(f, " nth={nth} error={error} for={lasting}")?;
        if self.kill > 0 {
            write!(f, " kill={}", self.kill)?;
        }
        Ok(())
    }
}

impl FromStr for Fault {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut fault = Self {
            kind: String::new(),
            path: "*".to_owned(),
            thread: "*".to_owned(),
            within: Vec::new(),
            nth: 1,
            error: "EIO".to_owned(),
            lasting: Lasting::Once,
            kill: 0,
        };
        for part in text.split_whitespace() {
            let (key, value) = part
                .split_once('=')
                .ok_or_else(|| format!("expected key=value, found {part}"))?;
            let number = || {
                value
                    .parse::<u32>()
                    .map_err(|error| format!("{part}: {error}"))
            };
            match key {
                "kind" if KINDS.contains(&value) => fault.kind = value.to_owned(),
                "path" => fault.path = value.to_owned(),
                "thread" => fault.thread = value.to_owned(),
                "in" => fault.within = value.split(',').map(str::to_owned).collect(),
                "nth" => fault.nth = number()?,
                "error" if ERRORS.iter().any(|(name, _)| *name == value) => {
                    fault.error = value.to_owned();
                }
                "for" => {
                    let at = Lasting::NAMES.iter().position(|name| *name == value);
                    fault.lasting = Lasting::ALL[at.ok_or_else(|| format!("unknown: {part}"))?];
                }
                "kill" => fault.kill = number()?,
                _ => return Err(format!("unknown: {part}")),
            }
        }
        if fault.kind.is_empty() {
            return Err(format!("no kind= in {text:?}"));
        }
        Ok(fault)
    }
}

/// The name that all files and threads of a kind share: a number is `#`, a random name `@`, and a space `_`.
#[must_use]
pub fn general(name: &str) -> String {
    let mut out = String::new();
    let mut rest = name;
    while let Some(next) = rest.chars().next() {
        let (taken, sign) = if let Some(random) = rest.strip_prefix(".tmp") {
            let length = random.find(|c: char| !c.is_ascii_alphanumeric());
            out.push_str(".tmp");
            rest = random;
            (length.unwrap_or(random.len()), "@")
        } else if next.is_ascii_digit() {
            let length = rest.find(|c: char| !c.is_ascii_hexdigit());
            (length.unwrap_or(rest.len()), "#")
        } else {
            out.push(if next == ' ' { '_' } else { next });
            (next.len_utf8(), "")
        };
        if taken > 0 {
            out.push_str(sign);
        }
        rest = &rest[taken..];
    }
    out
}

/// The same as a pattern of fnmatch.
fn pattern(general: &str) -> String {
    let sign = |c: char| match c {
        '#' => "[0-9]*([0-9a-f])".to_owned(),
        '@' => "+([0-9A-Za-z])".to_owned(),
        '_' | '(' | ')' => "[^/]".to_owned(),
        _ => c.to_string(),
    };
    general.chars().map(sign).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_a_kind_are_one() {
        assert_eq!(general("engine/4/17.tab"), "engine/#/#.tab");
        assert_eq!(general("log/00000000000000af.seg"), "log/#.seg");
        assert_eq!(general("snap/.tmpA1b2C3"), "snap/.tmp@");
        assert_eq!(general("PEERS.tmp"), "PEERS.tmp");
        assert_eq!(general("log/7 (deleted)"), "log/#_(deleted)");
    }

    #[test]
    fn fault_reads_back_as_it_is_written() {
        let text = "kind=sync path=log thread=* in=a::b,c::d nth=3 error=EDQUOT for=moment kill=4";
        assert_eq!(text.parse::<Fault>().unwrap().to_string(), text);
        assert!("kind=sync error=EWHAT".parse::<Fault>().is_err());
        assert!("path=log".parse::<Fault>().is_err());
    }
}
