//! Decimal digits for the text forms of values. `std::fmt` would take most of the time of a large result.

/// Appends a number, with zeros in front up to a width of at most 20.
#[inline]
pub(crate) fn write(mut number: u64, width: usize, out: &mut Vec<u8>) {
    if width == 2 && number < 100 {
        return out.extend_from_slice(&[b'0' + number as u8 / 10, b'0' + number as u8 % 10]);
    }
    let (mut digits, mut first) = ([b'0'; 20], 20);
    while number > 0 {
        first -= 1;
        (digits[first], number) = (b'0' + (number % 10) as u8, number / 10);
    }
    out.extend_from_slice(&digits[first.min(digits.len() - width)..]);
}

/// Appends `coefficient` divided by 10^`scale`. The scale is at most 19.
pub(crate) fn write_scaled(coefficient: i64, scale: usize, out: &mut Vec<u8>) {
    if coefficient < 0 {
        out.push(b'-');
    }
    write(coefficient.unsigned_abs(), scale + 1, out);
    if scale > 0 {
        out.insert(out.len() - scale, b'.');
    }
}

/// The ASCII text that a function appends.
pub(crate) fn collect(write: &dyn Fn(&mut Vec<u8>)) -> String {
    let mut out = Vec::with_capacity(16);
    write(&mut out);
    String::from_utf8(out).expect("the text is ASCII")
}
