//! The lines on which the keys and blocks of a text start, for error messages.

use std::collections::BTreeMap;

/// Keys that are nested deeper are not recorded.
const DEPTH_MAX: usize = 4;

/// Line numbers by the path of a key, such as `acl.tokens.default`.
#[derive(Debug, Default)]
pub(crate) struct Lines {
    /// In ascending order. The blocks of a key are listed under its path followed by `{`.
    by_path: BTreeMap<String, Vec<usize>>,
    /// The path of the key that the parser is in.
    path: Vec<String>,
    /// The offset up to which newlines are counted, and their number.
    counted: (usize, usize),
}

impl Lines {
    /// The line on which a key is set last.
    pub(crate) fn of_key(&self, path: &str) -> Option<usize> {
        self.by_path.get(path)?.last().copied()
    }

    /// The line of the `n`th block of a key, from 0.
    pub(crate) fn of_block(&self, path: &str, n: usize) -> Option<usize> {
        self.by_path.get(&format!("{path}{{"))?.get(n).copied()
    }

    /// The first line from `from` on that has `key` at any depth below `path`.
    pub(crate) fn below(&self, path: &str, key: &str, from: usize) -> Option<usize> {
        let (start, end) = (format!("{path}."), format!(".{key}"));
        let paths = self.by_path.iter();
        let paths = paths.filter(|(path, _)| path.starts_with(&start) && path.ends_with(&end));
        let firsts = paths.filter_map(|(_, all)| all.get(all.partition_point(|line| *line < from)));
        firsts.min().copied()
    }

    pub(super) fn depth(&self) -> usize {
        self.path.len()
    }

    /// Records a key and descends into it. `before` is all text in front of the key.
    pub(super) fn enter(&mut self, key: &str, before: &str) {
        self.path.push(key.to_owned());
        self.record("", before);
    }

    /// Records the start of a block of the current key.
    pub(super) fn open(&mut self, before: &str) {
        self.record("{", before);
    }

    pub(super) fn return_to(&mut self, depth: usize) {
        self.path.truncate(depth);
    }

    fn record(&mut self, suffix: &str, before: &str) {
        let (offset, newlines) = self.counted;
        let newlines = newlines + before[offset..].matches('\n').count();
        self.counted = (before.len(), newlines);
        if self.path.len() <= DEPTH_MAX {
            let lines = self.by_path.entry(self.path.join(".") + suffix);
            lines.or_default().push(newlines + 1);
        }
    }

    /// Records the keys of a text that is valid JSON.
    pub(super) fn scan_json(&mut self, text: &str) {
        let bytes = text.as_bytes();
        let (mut at, mut depths) = (0, Vec::new());
        while let Some(byte) = bytes.get(at) {
            let start = at;
            at += 1;
            match byte {
                b'{' => {
                    self.open(&text[..start]);
                    depths.push(self.depth());
                }
                b'}' => self.return_to(depths.pop().unwrap_or(0)),
                b'"' => {
                    while bytes[at] != b'"' {
                        at += if bytes[at] == b'\\' { 2 } else { 1 };
                    }
                    at += 1;
                    if text[at..].trim_start().starts_with(':') {
                        self.return_to(depths.last().copied().unwrap_or(0));
                        self.enter(&text[start + 1..at - 1], &text[..start]);
                    }
                }
                _ => {}
            }
        }
    }
}
