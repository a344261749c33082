//! Errors of the system in plain words, for lines that operators read.

/// An error of the system as people say it: `connection refused` for `Connection refused (os error 111)`.
#[must_use]
pub fn plain(text: &str) -> String {
    match text.split_once(" (os error ") {
        Some((before, after)) if after.ends_with(')') => {
            let (outer, inner) = before.rsplit_once(": ").unwrap_or(("", before));
            let colon = if outer.is_empty() { "" } else { ": " };
            let mut chars = inner.chars();
            let first = chars.next().map(|first| first.to_ascii_lowercase());
            let inner: String = first.into_iter().chain(chars).collect();
            format!("{outer}{colon}{inner}")
        }
        _ => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_of_an_error_is_left_out_and_other_texts_stay() {
        for (text, expected) in [
            ("Connection refused (os error 111)", "connection refused"),
            ("connect: Broken pipe (os error 32)", "connect: broken pipe"),
            ("Member A has left", "Member A has left"),
        ] {
            assert_eq!(plain(text), expected);
        }
    }
}
