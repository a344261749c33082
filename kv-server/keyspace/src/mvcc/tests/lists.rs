//! Lists whose keys are written one by one, and in parts, against lists in one piece.

use super::*;
use flotilla_proto::etcdserverpb::RangeResponse;
use flotilla_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use flotilla_proto::mvccpb::KeyValue;

/// A range whose keys are written one by one, put together again; and whether any were.
fn written(rig: &Rig, request: &RangeRequest) -> Result<(bool, RangeResponse), Error> {
    let mut written = Vec::new();
    let mut answer = rig
        .store
        .scan(request.clone())?
        .list(&rig.store, &mut |kv| written.push(kv))?;
    let is_written = !written.is_empty();
    if is_written {
        assert!(answer.kvs.is_empty(), "keys are in one place");
        answer.kvs = written;
    }
    Ok((is_written, answer))
}

/// The same by asking for each part by itself.
fn by_steps(
    rig: &Rig,
    request: &RangeRequest,
    keys_max: usize,
    bytes_max: usize,
) -> Result<Vec<KeyValue>, Error> {
    let (mut rest, mut found) = (request.clone(), Vec::new());
    loop {
        let part = rig.store.range_part(&rest, keys_max, bytes_max)?;
        assert!(part.kvs.len() <= keys_max);
        found.extend(part.kvs);
        let Some(last) = found.last().filter(|_| part.more) else {
            return Ok(found);
        };
        rest.key = [last.key.as_ref(), &[0]].concat().into();
    }
}

#[test]
fn lists_key_by_key_and_in_parts_are_the_lists_themselves() {
    let (mut lists, mut refused) = (0, 0);
    for seed in seeds(15) {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut rig = Rig::new();
        for _ in 0..80 {
            let op = random_op(&mut rng, rig.store.revision());
            drop(rig.one(op));
        }
        for _ in 0..200 {
            let newest = rig.store.revision();
            let request = RangeRequest {
                revision: [0, rng.random_range(1..newest + 2)][rng.random_range(0..2)],
                limit: rng.random_range(-1..6),
                keys_only: rng.random(),
                count_only: rng.random_range(0..8) == 0,
                sort_order: [SortOrder::None, SortOrder::Ascend, SortOrder::Descend]
                    [rng.random_range(0..3)]
                .into(),
                sort_target: [SortTarget::Key, SortTarget::Mod][rng.random_range(0..2)].into(),
                min_mod_revision: [0, newest / 2][rng.random_range(0..2)],
                range_end: ["", "\0", "b", "e"][rng.random_range(0..4)].into(),
                key: ["\0", "a", "b"][rng.random_range(0..3)].into(),
                ..Default::default()
            };
            let whole = rig.store.range(&request);
            let list = written(&rig, &request);
            lists += i32::from(list.as_ref().is_ok_and(|(is_written, _)| *is_written));
            refused += i32::from(list.is_err());
            let list = list.map(|(_, answer)| answer);
            assert_eq!(list, whole, "seed {seed}: {request:?} key by key");
            if !request.range_end.is_empty() {
                let plain = RangeRequest {
                    limit: 0,
                    count_only: false,
                    sort_order: 0,
                    sort_target: 0,
                    min_mod_revision: 0,
                    ..request
                };
                let (keys_max, bytes_max) = (rng.random_range(1..5), rng.random_range(1..12));
                let stepped = by_steps(&rig, &plain, keys_max, bytes_max);
                let whole = rig.store.range(&plain).map(|answer| answer.kvs);
                assert_eq!(stepped, whole, "seed {seed}: {plain:?} by steps");
            }
        }
    }
    let (lists_min, refused_min) = if seeds(15).count() == 15 {
        (40, 100)
    } else {
        (0, 0)
    };
    assert!(
        lists > lists_min && refused > refused_min,
        "{lists} key by key, {refused} refused"
    );
}
