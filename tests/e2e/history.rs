//! Two judges of strict serializability. Ours replays transactions in the order of their timestamps, and holds that order against real
//! time. `adya` is told no timestamps: it looks for cycles among the transactions that read and append to lists.
#![expect(
    clippy::unwrap_used,
    reason = "a test stops at the first thing that is not as it must be"
)]

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde_json::{Value, json};

/// One thing that a transaction did.
#[derive(Clone, Debug)]
pub(super) enum Step {
    Get(String, Option<Bytes>),
    Put(String, Option<Bytes>),
    /// The [`checksum`] of all keys.
    Scan(u32),
    ReadList(String, Vec<u64>),
    Append(String, u64),
}

/// A transaction whose outcome is settled.
#[derive(Clone, Debug)]
pub(super) struct Record {
    pub(super) client: usize,
    pub(super) begun: Instant,
    pub(super) ended: Instant,
    /// Of its commit; after a conflict that of its reads, which must be right all the same.
    pub(super) timestamp: u64,
    pub(super) is_committed: bool,
    pub(super) steps: Vec<Step>,
}

pub(super) fn checksum(
    pairs: impl IntoIterator<Item = (impl AsRef<[u8]>, impl AsRef<[u8]>)>,
) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    for (key, value) in pairs {
        hasher.update(&[key.as_ref(), b"=", value.as_ref(), b"\n"].concat());
    }
    hasher.finalize()
}

pub(super) fn list(value: Option<&Bytes>) -> Vec<u64> {
    value.map_or_else(Vec::new, |value| serde_json::from_slice(value).unwrap())
}

pub(super) fn appended(value: Option<&Bytes>, element: u64) -> Bytes {
    json!([list(value), vec![element]].concat())
        .to_string()
        .into()
}

pub(super) fn check_by_timestamps(records: &[Record]) -> Result<(), String> {
    let mut ordered: Vec<_> = records.iter().collect();
    ordered.sort_by_key(|record| record.timestamp);
    if let Some(pair) = ordered
        .windows(2)
        .find(|pair| pair[0].timestamp == pair[1].timestamp)
    {
        return Err(format!("one timestamp was given twice: {pair:?}"));
    }
    let mut state = BTreeMap::new();
    let mut last_begun = *ordered.first().ok_or("the history is empty")?;
    for record in ordered {
        if record.ended < last_begun.begun {
            return Err(format!(
                "against real time, {record:?} follows {last_begun:?}"
            ));
        }
        if record.begun > last_begun.begun {
            last_begun = record;
        }
        match record.is_committed {
            true => replay(record, &mut state)?,
            false => replay(record, &mut state.clone())?,
        }
    }
    Ok(())
}

fn replay<'a>(record: &'a Record, state: &mut BTreeMap<&'a String, Bytes>) -> Result<(), String> {
    for step in &record.steps {
        let wrong = |expected| {
            Err(format!(
                "wrong read {step:?} of {record:?}; expected {expected}"
            ))
        };
        match step {
            Step::Get(key, seen) if state.get(key) != seen.as_ref() => {
                return wrong(format!("{:?}", state.get(key)));
            }
            Step::ReadList(key, seen) if list(state.get(key)) != *seen => {
                return wrong(format!("{:?}", state.get(key)));
            }
            Step::Scan(seen) if checksum(&*state) != *seen => return wrong(format!("{state:?}")),
            Step::Get(..) | Step::ReadList(..) | Step::Scan(_) => None,
            Step::Put(key, Some(value)) => state.insert(key, value.clone()),
            Step::Put(key, None) => state.remove(key),
            Step::Append(key, element) => state.insert(key, appended(state.get(key), *element)),
        };
    }
    Ok(())
}

pub(super) fn check_by_adya(records: &[Record]) -> Result<(), String> {
    let mut events = Vec::new();
    for record in records {
        let end = if record.is_committed { "ok" } else { "fail" };
        for (time, kind) in [(record.begun, "invoke"), (record.ended, end)] {
            let steps = record.steps.iter().filter_map(|step| match step {
                Step::ReadList(key, seen) => {
                    Some(json!(["r", key, (kind == "ok").then_some(seen)]))
                }
                Step::Append(key, element) => Some(json!(["append", key, element])),
                _ => None,
            });
            let steps: Vec<_> = steps.collect();
            if !steps.is_empty() {
                events.push((
                    time,
                    json!({"type": kind, "process": record.client, "value": steps}),
                ));
            }
        }
    }
    events.sort_by_key(|(time, _)| *time);
    let events: Value = events.into_iter().map(|(_, event)| event).collect();
    let history = adya::History::from_json(&events.to_string()).unwrap();
    let options = adya::Opts {
        models: vec!["strict-serializable".to_owned()],
        ..adya::Opts::default()
    };
    let report = adya::check(&history, adya::Workload::ListAppend, &options);
    match report.valid {
        adya::Valid::True => Ok(()),
        _ => Err(format!("{:?}", report.anomalies)),
    }
}

#[test]
fn both_judges_refuse_wrong_histories() {
    let zero = Instant::now();
    let record = |second: u64, timestamp, steps| Record {
        client: usize::try_from(second).unwrap(),
        begun: zero + Duration::from_secs(second),
        ended: zero + Duration::from_millis(second * 1_000 + 1),
        timestamp,
        is_committed: true,
        steps,
    };
    let verdicts = |is_committed, timestamp, x: &[u64], y: &[u64]| {
        let appends = ["x", "y"].map(|key| Step::Append(key.to_owned(), 1));
        let reads =
            [("x", x), ("y", y)].map(|(key, seen)| Step::ReadList(key.to_owned(), seen.to_vec()));
        let history = [
            Record {
                is_committed,
                ..record(0, 5, appends.into())
            },
            record(1, timestamp, reads.into()),
        ];
        [
            check_by_timestamps(&history).is_ok(),
            check_by_adya(&history).is_ok(),
        ]
    };
    assert_eq!(verdicts(true, 6, &[1], &[1]), [true; 2]);
    assert_eq!(verdicts(true, 4, &[], &[]), [false; 2], "stale");
    assert_eq!(verdicts(true, 6, &[1], &[]), [false; 2], "half of it");
    assert_eq!(verdicts(true, 6, &[1, 1], &[1, 1]), [false; 2], "twice");
    assert_eq!(verdicts(false, 6, &[1], &[1]), [false; 2], "refused");
    for unwritten in [
        Step::Get("x".to_owned(), Some("1".into())),
        Step::Scan(checksum([("x", "1")])),
    ] {
        check_by_timestamps(&[record(0, 1, vec![unwritten])]).unwrap_err();
    }
}
