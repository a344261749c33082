//! Entry points for the fuzz targets in `tests/fuzz`. No input may cause a panic, in a decoder or in the use of what it has accepted.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use flotilla_machine::Membership;
use raft_log::{Index, Term};

use crate::consul::{Item, archive};
use crate::mvcc::NewCluster;
use crate::replay::Replay;
use crate::state::backup::RestoreChange;
use crate::state::codec::{self, Latest, Meta, TABLES};
use crate::state::live::Live;
use crate::state::log_entry::{Proposed, without_token};
use crate::state::snapshot::{Content, Pairs};
use crate::state::{expiry, full_disk, revisions};
use flotilla_engine::memory::MemoryEngine;
use flotilla_proto::command::KeyspaceKind;

/// Feeds the input to the decoders of rows, log entries and streams of all kinds of keyspace.
pub fn records(data: &[u8]) {
    let record = Bytes::copy_from_slice(data);
    let _ = Meta::decode(record.clone()).map(|meta| meta.encode());
    let _ = Latest::decode(record.clone());
    let _ = Live::decode(record.clone());
    let _ = expiry::decode(record.clone());
    let _ = expiry::canonical(record.clone(), &mut BytesMut::new());
    let _ = revisions::decode_revisions(record.clone());
    let _ = Proposed::decode(without_token(record.clone()));
    let _ = full_disk::passes_full_disk(&record);
    let _ = crate::lease::decode_answer(record.clone());
    for (key, record) in rows(record.clone())
        .into_iter()
        .map(|((_, key), record)| (key, record))
    {
        let _ = Item::decode(&key, &record).map(|item| item.record());
        let _ = codec::decode_lease(&key, record);
    }
    crate::ranged::fuzzing::records(&record);
    archive::chunks(data)
        .flatten()
        .flat_map(archive::rows)
        .for_each(drop);
    if let Ok((mut content, _)) = Content::open_with(data) {
        content.record_bytes_max = 64;
        while let Ok(Some(_)) = content.next() {}
    }
}

/// Installs a snapshot with the rows of the input, as a restore does, and reads the state again.
pub fn snapshot(data: &[u8]) {
    for kind in [KeyspaceKind::Etcd, KeyspaceKind::Consul] {
        let _ = install(kind, data);
    }
}

fn install(kind: KeyspaceKind, data: &[u8]) -> io::Result<Vec<u8>> {
    let (index, term) = (Index(100), Term(1));
    let meta = Meta {
        index,
        term,
        revision: 100,
        ..Meta::new(kind)
    };
    let mut content = Vec::new();
    let mut pairs = Pairs::begin(&meta, &mut content)?;
    for ((place, key), record) in rows(Bytes::copy_from_slice(data)) {
        pairs.add(TABLES[place].0, &key, &record)?;
    }
    pairs.end()?;
    let (engine, content) = (Arc::new(MemoryEngine::new()), io::Cursor::new(content));
    let replay = Replay::open(engine, kind, (index, term), Box::new(content))?;
    let new = NewCluster {
        change: RestoreChange {
            membership: Membership::default(),
            bump_revision: 0,
            mark_compacted: false,
        },
        keyspaces: Vec::new(),
        successors: BTreeMap::new(),
    };
    let mut restored = Vec::new();
    replay.write_restored(&new, &mut restored)?;
    Ok(restored)
}

/// Cuts the input into rows. Each starts with three bytes: the table's place in [`TABLES`], and the lengths of its key and its record.
fn rows(mut data: Bytes) -> BTreeMap<(usize, Bytes), Bytes> {
    let mut rows = BTreeMap::new();
    while let Some(head) = data.first_chunk::<3>() {
        let [table, key, record] = head.map(usize::from);
        data.advance(3);
        let [key, record] = [key, record].map(|bytes| data.split_to(bytes.min(data.len())));
        rows.insert((table % TABLES.len(), key), record);
    }
    rows
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::state::types::LeaseInfo;

    #[test]
    fn rows_of_the_input_reach_the_state() {
        let record = codec::encode_lease(&LeaseInfo {
            id: 7,
            ttl: 5,
            remaining_ttl: None,
            granted: Index(1),
        });
        let head = [4, 8, u8::try_from(record.len()).unwrap()];
        let input = [&head[..], &[7; 8], &record].concat();
        let restored = install(KeyspaceKind::Etcd, &input).unwrap();
        assert!(restored.windows(8).any(|key| key == [7; 8]));
    }

    #[test]
    fn stray_parts_of_revisions_are_refused_or_give_a_readable_snapshot() {
        let table = TABLES.iter().position(|it| it.0 == codec::REVISION);
        let mut parts = Vec::new();
        for revision in [-2, 1, 2, i64::MAX] {
            for position in [&[0, 0, 0, 0][..], &[0, 0, 0, 0, 0], &[0, 0, 0, 1]] {
                for bytes in [0, 20] {
                    let key = [&revision.to_be_bytes(), position].concat();
                    let head = [table.unwrap(), key.len(), bytes].map(|n| n as u8);
                    parts.push([&head[..], &key, &vec![codec::FORMAT; bytes]].concat());
                }
            }
        }
        let mut accepted = 0;
        for first in &parts {
            for second in &parts {
                let input = [&first[..], second].concat();
                if let Ok(restored) = install(KeyspaceKind::Etcd, &input) {
                    let (mut content, _) = Content::open(&restored[..]).unwrap();
                    while content.next().unwrap().is_some() {}
                    accepted += 1;
                }
            }
        }
        assert!(accepted > 0);
    }

    #[test]
    fn short_inputs_never_panic() {
        let mut random = rand::rngs::StdRng::seed_from_u64(1);
        for _ in 0..2_000 {
            let length = random.random_range(0..40);
            let input: Vec<u8> = (0..length).map(|_| random.random_range(0..18)).collect();
            records(&input);
            snapshot(&input);
        }
    }
}
