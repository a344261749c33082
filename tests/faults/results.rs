//! What came of the runs, in a file from which a sweep goes on, and in tables.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::path::Path;

use super::run::{Run, Verdict};

/// One line for each run: verdict, run, and the first line of what is wrong, separated by tabs.
pub(crate) struct Results {
    file: Option<File>,
    all: BTreeMap<String, Verdict>,
}

impl Results {
    /// With those that a file has from before.
    pub(crate) fn open(path: Option<&Path>) -> Self {
        let mut all = BTreeMap::new();
        let text = path.and_then(|path| fs::read_to_string(path).ok());
        for line in text.iter().flat_map(|text| text.lines()) {
            let mut parts = line.split('\t');
            let verdict = parts.next().unwrap_or_default();
            let verdict = Verdict::ALL.into_iter().find(|one| one.name() == verdict);
            if let Some((verdict, run)) = verdict.zip(parts.next()) {
                all.insert(run.to_owned(), verdict);
            }
        }
        let open = |path| OpenOptions::new().create(true).append(true).open(path);
        let file = path.map(|path| open(path).unwrap());
        Self { file, all }
    }

    /// The latest verdict of a run, or `None` if it has not been made.
    pub(crate) fn verdict(&self, run: &Run) -> Option<Verdict> {
        self.all.get(&run.to_string()).copied()
    }

    pub(crate) fn add(&mut self, run: &Run, verdict: Verdict, text: &str) {
        if let Some(file) = &mut self.file {
            let first = text.lines().next().unwrap_or_default();
            writeln!(file, "{}\t{run}\t{first}", verdict.name()).unwrap();
        }
        self.all.insert(run.to_string(), verdict);
    }

    /// Counts by what `key` begins with in the text of a run, for each verdict that there is.
    fn table(&self, key: &str) -> String {
        let mut rows: BTreeMap<&str, BTreeMap<Verdict, usize>> = BTreeMap::new();
        for (run, verdict) in &self.all {
            let mut parts = run.split_whitespace();
            let value = parts.find_map(|part| part.strip_prefix(key)).unwrap_or("-");
            for row in [value, "all"] {
                *rows.entry(row).or_default().entry(*verdict).or_default() += 1;
            }
        }
        let verdicts: BTreeSet<Verdict> = self.all.values().copied().collect();
        let cells = |cells: Vec<String>| format!("| {} |\n", cells.join(" | "));
        let names = verdicts.iter().map(|verdict| verdict.name());
        let head = [key.trim_end_matches('=').to_owned(), "runs".to_owned()];
        let mut text = cells(head.into_iter().chain(names).collect());
        text.push_str(&format!("|---|{}\n", "---:|".repeat(verdicts.len() + 1)));
        for (value, counts) in rows {
            let all: usize = counts.values().sum();
            let count = |verdict| counts.get(verdict).map_or(String::new(), usize::to_string);
            let row = [value.to_owned(), all.to_string()].into_iter();
            text.push_str(&cells(row.chain(verdicts.iter().map(count)).collect()));
        }
        text
    }

    /// Tables of the outcomes.
    pub(crate) fn tables(&self) -> String {
        let keys = ["kind=", "error=", "scene=", "then=", "for="];
        keys.map(|key| self.table(key)).join("\n")
    }
}
