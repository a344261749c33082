//! Compares the figures in `docs/reference/limits.md` with the code. The page names a constant after its figure:
//! `4 KiB<!-- kv-server/ranges/src/request.rs KEY_BYTES_MAX -->`. Most of these constants are private, so the test reads their source.

use std::fs;

/// The figure at the end of a text, as a count, in bytes or in seconds.
fn figure(text: &str) -> Option<f64> {
    let units = [
        (" bytes", 1),
        (" KiB", 1 << 10),
        (" MiB", 1 << 20),
        (" GiB", 1 << 30),
        (" s", 1),
        (" minutes", 60),
        ("", 1),
    ];
    let (text, factor) = units
        .into_iter()
        .find_map(|(unit, factor)| Some((text.strip_suffix(unit)?, factor)))?;
    let number: f64 = text.rsplit(' ').next()?.replace(',', "").parse().ok()?;
    Some(number * f64::from(factor))
}

/// The value of a constant outside tests, if it has the form `A`, `A << B` or `Duration::from_secs(A)`.
fn constant(source: &str, name: &str) -> Option<f64> {
    let (_, rest) = source.split_once(&format!("const {name}:"))?;
    let (_, value) = rest.split_once(';')?.0.split_once('=')?;
    let value = value
        .rsplit("else")
        .next()?
        .replace("Duration::from_secs", "");
    let value = value.replace(['_', ' ', '\n', '(', ')', '{', '}'], "");
    let (number, shift) = value.split_once("<<").unwrap_or((&value, "0"));
    Some((number.parse::<u64>().ok()? << shift.parse::<u32>().ok()?) as f64)
}

#[test]
fn documented_limits_equal_their_constants() {
    let read = |path: &str| fs::read_to_string(crate::workspace().join(path)).expect(path);
    let page = read("docs/reference/limits.md");
    let rows = page.lines().filter(|line| line.starts_with('|'));
    let marked = rows
        .flat_map(|row| row.split(" -->"))
        .filter_map(|part| part.split_once("<!-- "));
    let mut count = 0;
    for (text, place) in marked {
        let (file, name) = place.split_once(' ').expect(place);
        let documented = figure(text).expect(text);
        assert_eq!(
            constant(&read(file), name),
            Some(documented),
            "{place} differs from docs/reference/limits.md: {text}"
        );
        count += 1;
    }
    assert!(count >= 60, "the page names only {count} constants");
}
