//! What the readers of TOML and YAML find in a file.

/// One key with its value as a flag would have it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) key: String,
    pub(super) value: String,
    pub(super) line: usize,
}

/// What is wrong in a line.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Mistake {
    pub(super) line: usize,
    pub(super) text: String,
}

impl Mistake {
    pub(super) fn new(line: usize, text: &str) -> Self {
        let text = text.to_owned();
        Self { line, text }
    }
}

/// Keys that have no effect, each with the reason.
pub(super) type Ignored = Vec<(&'static str, &'static str)>;

/// The keys of a file, in either language.
#[derive(Debug, Default)]
pub(super) struct Found {
    pub(super) entries: Vec<Entry>,
    pub(super) ignored: Ignored,
    pub(super) mistakes: Vec<Mistake>,
}
