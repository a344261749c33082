//! Finds where a page of a scan ends while its pieces arrive. Keys are passed over and nothing is kept, as with the answer to a Range.

use flotilla_etcd::codec::HEAD_BYTES;

use super::wire::varint;

/// Numbers of fields in `ranged.proto`: two of `ExecuteResponse`, one of `Result`, two of `Found`.
const TIMESTAMP: u64 = 2;
const RESULTS: u64 = 4;
const FOUND: u64 = 1;
const PAIRS: u64 = 1;
const NEXT: u64 = 3;

/// The answer to a request of one scan.
#[derive(Debug, Default)]
pub(super) struct Page {
    pub(super) at: u64,
    /// None unless the answer is a page.
    pub(super) pairs: Option<u32>,
    /// Empty at the end of the interval.
    pub(super) next: Vec<u8>,
    /// Bytes that have arrived.
    pub(super) bytes: usize,
    /// Where the next field begins, behind the head of the frame.
    field: usize,
    /// Where the messages around that field end.
    ends: Vec<usize>,
    /// The beginning of that field, while more of it is needed.
    partial: Vec<u8>,
}

impl Page {
    pub(super) fn push(&mut self, piece: &[u8]) {
        self.bytes += piece.len();
        let mut joined = std::mem::take(&mut self.partial);
        let known = match joined.is_empty() {
            true => piece,
            false => {
                joined.extend_from_slice(piece);
                &joined
            }
        };
        let first = self.bytes - known.len();
        while let Some(rest) = known.get(HEAD_BYTES + self.field - first..) {
            if self.read_field(rest).is_none() {
                self.partial = rest.to_vec();
                return;
            }
        }
    }

    /// None while too little of it has arrived. All fields of these messages are numbers, or have a length.
    fn read_field(&mut self, known: &[u8]) -> Option<()> {
        while self.ends.last() == Some(&self.field) {
            self.ends.pop();
        }
        let mut rest = known;
        let (tag, number) = (varint(&mut rest)?, varint(&mut rest)?);
        let content = self.field + known.len() - rest.len();
        let bytes = if tag & 7 == 0 { 0 } else { number as usize };
        let place = (self.ends.len(), tag >> 3);
        match place {
            (0, TIMESTAMP) => self.at = number,
            (1, FOUND) => self.pairs = Some(0),
            (2, PAIRS) => self.pairs = self.pairs.map(|pairs| pairs + 1),
            (2, NEXT) => self.next = rest.get(..bytes)?.to_vec(),
            _ => {}
        }
        self.field = content + bytes;
        if let (0, RESULTS) | (1, FOUND) = place {
            self.ends.push(std::mem::replace(&mut self.field, content));
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use flotilla_ranges::pb;

    use super::*;
    use crate::client::framed;

    #[test]
    fn page_is_found_in_pieces_of_any_length() {
        for (pairs, next) in [(0, ""), (1, ""), (5, "next key")] {
            let (key, value) = ("k".into(), vec![0x1a; 200].into());
            let found = pb::Found {
                pairs: vec![pb::KeyValue { key, value }; pairs],
                digest: vec![7; 16].into(),
                next: next.into(),
            };
            let is = Some(pb::result::Is::Found(found));
            let sent = framed(&pb::ExecuteResponse {
                timestamp: 1 << 60,
                results: vec![pb::Result { is }],
                affected: vec![pb::AffectedRange::default(); 2],
                ..pb::ExecuteResponse::default()
            });
            for length in 1..=sent.len() {
                let mut page = Page::default();
                sent.chunks(length).for_each(|piece| page.push(piece));
                let told = (page.at, page.pairs, &page.next[..], page.bytes);
                let expected = (1 << 60, Some(pairs as u32), next.as_bytes(), sent.len());
                assert_eq!(told, expected, "pieces of {length}");
            }
        }
    }
}
