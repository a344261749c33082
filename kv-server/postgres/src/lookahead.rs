//! Looks at the messages that have arrived behind the current one. The input may end anywhere.

fn after_name<'a>(body: &'a [u8], name: &str) -> Option<&'a [u8]> {
    body.strip_prefix(name.as_bytes())?.strip_prefix(b"\0")
}

/// Whether the next message is Describe of this statement.
pub(crate) fn describes(input: &[u8], statement: &str) -> bool {
    matches!(input, [b'D', _, _, _, _, b'S', body @ ..] if after_name(body, statement).is_some())
}

/// Whether the next message is Execute of this portal, perhaps after its Describe.
pub(crate) fn executes(mut input: &[u8], portal: &str) -> bool {
    if let [b'D', _, _, _, _, b'P', body @ ..] = input {
        input = after_name(body, portal).unwrap_or_default();
    }
    matches!(input, [b'E', _, _, _, _, body @ ..] if after_name(body, portal).is_some())
}

/// Whether the next messages are Bind and Execute of the unnamed portal, and both have arrived in full.
pub(crate) fn binds_and_executes(input: &[u8]) -> bool {
    let [b'B', a, b, c, d, 0, ..] = *input else {
        return false;
    };
    let rest = input[1..]
        .get(u32::from_be_bytes([a, b, c, d]) as usize..)
        .unwrap_or_default();
    // The name is followed by the row limit.
    executes(&rest[..rest.len().saturating_sub(size_of::<u32>())], "")
}
