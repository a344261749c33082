//! Finds the key that a misspelt one stands for.

/// Longer keys are not compared: no real key is close to them.
const LENGTH_MAX: usize = 64;

/// The letters of a key, without case and separators.
pub(crate) fn letters(key: &str) -> Vec<u8> {
    let kept = key.bytes().filter(|byte| !matches!(byte, b'_' | b'-'));
    kept.map(|byte| byte.to_ascii_lowercase()).collect()
}

/// Whether a key is one of those that people use for comments in JSON.
pub(crate) fn is_comment(key: &str) -> bool {
    key.starts_with(['#', '/']) || letters(key).starts_with(b"comment")
}

/// The name that is closest to `key`, if it is at most two edits away; one edit for a short key.
pub(crate) fn nearest<'a>(key: &str, names: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    if key.len() > LENGTH_MAX {
        return None;
    }
    let key = letters(key);
    let edits_max = if key.len() <= 4 { 1 } else { 2 };
    let names = names.into_iter();
    let all = names.map(|name| (edits(&key, &letters(name)), name));
    let close = all.filter(|(edits, _)| *edits <= edits_max);
    close.min_by_key(|(edits, _)| *edits).map(|(_, name)| name)
}

/// The optimal string alignment distance: insertions, deletions, substitutions, and swaps of neighbours.
fn edits(from: &[u8], to: &[u8]) -> usize {
    let mut before: Vec<usize> = Vec::new();
    let mut last: Vec<usize> = (0..=to.len()).collect();
    for (i, a) in from.iter().enumerate() {
        let mut row = vec![i + 1];
        for (j, b) in to.iter().enumerate() {
            let mut best = (last[j] + usize::from(a != b)).min(last[j + 1].min(row[j]) + 1);
            if i > 0 && j > 0 && *a == to[j - 1] && from[i - 1] == *b {
                best = best.min(before[j - 1] + 1);
            }
            row.push(best);
        }
        before = std::mem::replace(&mut last, row);
    }
    last[to.len()]
}
