//! Seeded calls with extreme arguments, under a limit on the data segment. Each call succeeds or is refused, the data matches a model, and
//! the directory opens again with the same data after the process has ended without closing it.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::Read;
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::ops::RangeBounds;
use std::path::Path;
use std::sync::LazyLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use flotilla::{Batch, BlobMap, Bytes, Db, ErrorKind, Lease, Map, Result, Txn};
use flotilla_effort::pick;
use raft_log::vfs::sim::Rng;

use super::{child_dir, run_limited};

const NAME: &str = "hostile::each_call_succeeds_or_is_refused_and_the_directory_opens_again";
const MIB: usize = 1 << 20;
/// 256 MiB beside [`NOISE`]. Without the second setting, glibc keeps the large buffers that each thread has freed.
const LIMIT: &str = "ulimit -d 328704; export MALLOC_MMAP_THRESHOLD_=131072";
/// No call with shorter keys and names may be refused, unless its values are too large.
const ORDINARY_KEY_BYTES: usize = 31_000;
const ORDINARY_WRITE_BYTES: usize = 15 * MIB;
/// The value of a put whose deadline has passed. It counts as absent, whether or not the database has deleted it yet.
const OVERDUE: &[u8] = b"overdue";

/// All values are parts of this.
static NOISE: LazyLock<Bytes> = LazyLock::new(|| {
    let mut pattern = vec![0; 4_099];
    Rng::new(0).fill(&mut pattern);
    pattern.repeat(65 * MIB / 4_099).into()
});
static NAMES: LazyLock<[String; 4]> = LazyLock::new(|| {
    [
        "".into(),
        "/%".repeat(300),
        "n".repeat(31_900),
        "n".repeat(70_000),
    ]
});
const FILES: BlobMap<'_> = BlobMap::new("files");

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Space {
    Plain,
    /// With the index of its name.
    Map(usize),
    Blobs,
}

fn map(name: usize) -> Map<'static> {
    Map::new(&NAMES[name])
}

type Model = BTreeMap<(Space, Bytes), Bytes>;
type Bounds = (Bound<Bytes>, Bound<Bytes>);

#[derive(Clone, Copy)]
enum End {
    Never,
    Lease,
    At(SystemTime),
}

enum Call {
    Put(Space, Bytes, Bytes, End),
    Delete(Space, Bytes),
    DeleteRange(Space, Bounds),
    DropMap(usize),
    /// Reads the key, and the range.
    Read(Space, Bytes, Bounds),
}

impl Call {
    fn apply(&self, model: &mut Model) {
        match self {
            Self::Put(space, key, value, _) if value != OVERDUE => {
                model.insert((*space, key.clone()), value.clone());
            }
            Self::Put(space, key, ..) | Self::Delete(space, key) => {
                model.remove(&(*space, key.clone()));
            }
            Self::DeleteRange(space, keys) => {
                model.retain(|(other, key), _| other != space || !keys.contains(key));
            }
            Self::DropMap(name) => model.retain(|(space, _), _| *space != Space::Map(*name)),
            Self::Read(..) => {}
        }
    }

    /// The bytes that it adds to a write; `None` if it may be refused whatever their sum is.
    fn ordinary_bytes(&self) -> Option<usize> {
        let bound = |bound: &Bound<Bytes>| match bound {
            Included(key) | Excluded(key) => key.len(),
            Unbounded => 0,
        };
        let (space, key, rest) = match self {
            Self::Put(space, key, value, _) => (*space, key.len(), value.len()),
            Self::Delete(space, key) => (*space, key.len(), 0),
            Self::DeleteRange(space, keys) | Self::Read(space, _, keys) => {
                (*space, 1, bound(&keys.0) + bound(&keys.1))
            }
            Self::DropMap(name) => (Space::Map(*name), 1, 0),
        };
        let stored = match space {
            Space::Plain => key,
            Space::Map(name) => 1 + key + 3 * NAMES[name].len(),
            Space::Blobs => 1 + 2 * key,
        };
        (1..ORDINARY_KEY_BYTES)
            .contains(&stored)
            .then_some(4 * stored + rest)
    }
}

/// Whether the calls of a write so far allow a refusal.
struct Demand {
    bytes: usize,
    bytes_max: usize,
    is_extreme: bool,
}

impl Demand {
    fn up_to(bytes_max: usize) -> Self {
        Self {
            bytes: 0,
            bytes_max,
            is_extreme: false,
        }
    }

    fn add(&mut self, call: &Call) {
        let bytes = call.ordinary_bytes();
        self.bytes += bytes.unwrap_or(0);
        self.is_extreme |=
            bytes.is_none_or(|bytes| bytes > 20 * MIB) || self.bytes > self.bytes_max;
    }

    #[track_caller]
    fn accepts(&self, result: Result<()>) -> bool {
        let Err(error) = result else { return true };
        let is_refusal = matches!(error.kind(), ErrorKind::Invalid | ErrorKind::TooLarge);
        assert!(is_refusal && self.is_extreme, "{:.500}", error.to_string());
        false
    }
}

/// Makes a call through a `Db` or a `Txn`, whose methods have the same names.
macro_rules! call {
    ($on:expr, $call:expr, $lease:expr, $model:expr) => {
        (|| -> Result<()> {
            match $call {
                Call::Put(Space::Plain, key, value, End::At(end)) => {
                    $on.put_until(key, value, *end).into_result()
                }
                Call::Put(Space::Plain, key, value, _) => $on.put(key, value).into_result(),
                Call::Put(Space::Map(name), key, value, end) => match (end, $on.map(map(*name))?) {
                    (End::Never, rows) => rows.put(key, value),
                    (End::Lease, rows) => rows.put_leased(key, value, $lease),
                    (End::At(end), rows) => rows.put_until(key, value, *end),
                },
                Call::Put(Space::Blobs, key, value, _) => {
                    $on.blobs(FILES)?.put_from(key, &value[..]).map(drop)
                }
                Call::Delete(Space::Plain, key) => $on.delete(key).into_result(),
                Call::Delete(Space::Map(name), key) => $on.map(map(*name))?.delete(key),
                Call::Delete(Space::Blobs, key) => $on.blobs(FILES)?.delete(key).map(drop),
                Call::DeleteRange(Space::Map(name), keys) => {
                    $on.map(map(*name))?.delete_range(keys.clone())
                }
                Call::DeleteRange(_, keys) => $on.delete_range(keys.clone()).into_result(),
                Call::DropMap(name) => $on.drop_map(&NAMES[*name]).map(drop),
                Call::Read(space, key, keys) => {
                    let (value, rows): (_, Result<Vec<_>>) = match space {
                        Space::Map(name) => {
                            let rows = $on.map(map(*name))?;
                            let found = rows.range(keys.clone()).keys();
                            (rows.get(key)?, found.collect())
                        }
                        _ => {
                            $on.count(keys.clone())?;
                            let found = $on.range(keys.clone()).map(|row| Ok(row?.key));
                            ($on.get(key)?, found.collect())
                        }
                    };
                    check_read($model, (*space, key, keys), value, &rows?);
                    Ok(())
                }
            }
        })()
    };
}

/// The plain writes of a transaction report their errors later.
trait IntoResult {
    fn into_result(self) -> Result<()>;
}

impl<T> IntoResult for Result<T> {
    fn into_result(self) -> Result<()> {
        self.map(drop)
    }
}

impl IntoResult for &mut Txn {
    fn into_result(self) -> Result<()> {
        Ok(())
    }
}

fn check_read(
    model: &Model,
    (space, key, keys): (Space, &Bytes, &Bounds),
    value: Option<Bytes>,
    found: &[Bytes],
) {
    let value = value.filter(|value| value != OVERDUE);
    assert!(
        value.as_ref() == model.get(&(space, key.clone())),
        "a key of {} bytes",
        key.len()
    );
    assert!(found.is_sorted() && found.iter().all(|key| keys.contains(key)));
    let mut expected = model
        .keys()
        .filter(|(other, key)| *other == space && keys.contains(key));
    assert!(expected.all(|(_, key)| found.contains(key)));
}

/// A hash of each row, which needs one row in memory at a time.
fn digests(rows: impl Iterator<Item = (Space, Bytes, Bytes)>) -> Vec<(Space, usize, u64)> {
    let rows = rows.filter(|(_, _, value)| value != OVERDUE);
    let digest = |(space, key, value): (Space, Bytes, Bytes)| {
        let mut hasher = DefaultHasher::new();
        (
            &key,
            value.len(),
            value.iter().step_by(997).collect::<Vec<_>>(),
        )
            .hash(&mut hasher);
        (space, key.len(), hasher.finish())
    };
    rows.map(digest).collect()
}

fn stored(db: &Db) -> Vec<(Space, usize, u64)> {
    let plain = db.range("a"..).map(Result::unwrap);
    let plain = plain.map(|entry| (Space::Plain, entry.key, entry.value));
    let maps = (0..NAMES.len()).flat_map(|name| {
        let rows = db.map(map(name)).into_iter().flat_map(|rows| rows.iter());
        rows.map(Result::unwrap)
            .map(move |(key, value)| (Space::Map(name), key, value))
    });
    let files = db.blobs(FILES).unwrap();
    let blobs = files.sizes().iter().map(Result::unwrap).map(|(key, size)| {
        let (mut blob, mut value) = (files.reader(&key).unwrap().unwrap(), vec![0; size as usize]);
        blob.read_exact(&mut value).unwrap();
        (Space::Blobs, key, value.into())
    });
    digests(plain.chain(maps).chain(blobs))
}

struct World {
    rng: Rng,
    db: Db,
    lease: Lease,
    model: Model,
}

/// The arguments.
impl World {
    fn below(&mut self, bound: usize) -> usize {
        self.rng.below(bound as u64) as usize
    }

    fn one_of<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())]
    }

    /// One in `odds` is near a limit of the library or of the engine, or beyond it.
    fn key(&mut self, odds: usize) -> Bytes {
        let len = match self.below(odds) {
            0 => {
                let (near_library, near_engine) =
                    (31_980 + self.below(30), 65_490 + self.below(50));
                self.one_of(&[
                    0,
                    32_000,
                    32_001,
                    near_library,
                    near_engine,
                    70_000,
                    3 * MIB,
                ])
            }
            _ => self.one_of(&[1, 1, 1, 2, 2, 1_025, 14_000]),
        };
        let mut key = vec![self.one_of(&[0, 255]); len];
        key.iter_mut()
            .take(1)
            .for_each(|first| *first = b'a' + self.below(3) as u8);
        key.into()
    }

    /// They start after the keys of maps.
    fn bounds(&mut self) -> Bounds {
        let [from, to] = [(); 2].map(|()| self.key(2));
        let from = from.max(Bytes::from_static(b"a"));
        match self.below(5) {
            0 => (Excluded(from), Included(to)),
            1 => (Included(from), Unbounded),
            _ => (Included(from), Excluded(to)),
        }
    }

    fn value(&mut self) -> Bytes {
        let len = match self.below(100) {
            0 | 1 => self.one_of(&[15, 16, 17, 19, 39, 64]) * MIB,
            2..20 => self.one_of(&[MIB, 2 * MIB, 3 * MIB, 4 * MIB + 1]),
            _ => self.one_of(&[0, 1, 1_024, 1_025, 256 << 10, (256 << 10) + 1]),
        };
        let start = self.below(4_099);
        NOISE.slice(start..start + len)
    }

    fn call(&mut self) -> Call {
        let name = self.one_of(&[0, 0, 0, 0, 1, 1, 1, 1, 1, 2, 3]);
        let ranged = self.one_of(&[Space::Plain, Space::Map(name)]);
        let space = self.one_of(&[ranged, ranged, ranged, Space::Blobs]);
        match self.below(20) {
            0..9 => {
                let far = self.one_of(&[1 << 35, 1 << 48, i64::MAX as u64]);
                let end = [
                    End::Never,
                    End::Lease,
                    End::At(UNIX_EPOCH + Duration::from_secs(far)),
                ];
                // A plain put of a key that is too long fails its whole transaction.
                let key = self.key(if space == Space::Plain { 40 } else { 5 });
                Call::Put(space, key, self.value(), self.one_of(&end))
            }
            9 => {
                let past = UNIX_EPOCH - Duration::from_secs(self.one_of(&[0, 1, 1 << 60]));
                Call::Put(ranged, self.key(40), OVERDUE.into(), End::At(past))
            }
            10..14 => Call::Delete(space, self.key(2)),
            14 | 15 => Call::DeleteRange(ranged, self.bounds()),
            16 => Call::DropMap(name),
            _ => Call::Read(ranged, self.key(3), self.bounds()),
        }
    }
}

/// The ways to write.
impl World {
    fn alone(&mut self) {
        let (call, mut demand) = (self.call(), Demand::up_to(ORDINARY_WRITE_BYTES));
        demand.add(&call);
        if demand.accepts(call!(self.db, &call, &self.lease, &self.model)) {
            call.apply(&mut self.model);
        }
    }

    fn batch(&mut self) {
        let (mut batch, mut model) = (Batch::new(), self.model.clone());
        let mut demand = Demand::up_to(ORDINARY_WRITE_BYTES);
        for _ in 0..self.one_of(&[1, 2, 12]) {
            let call = self.call();
            let added = match &call {
                // A batch is the program's own memory.
                Call::Put(_, _, value, _) if value.len() > 17 * MIB => continue,
                Call::Put(Space::Plain, key, value, end) => Ok(match end {
                    End::Never => batch.put(key, value),
                    End::Lease => batch.put_leased(key, value, &self.lease),
                    End::At(end) => batch.put_until(key, value, *end),
                }),
                Call::Delete(Space::Plain, key) => Ok(batch.delete(key)),
                Call::DeleteRange(Space::Plain, keys) => Ok(batch.delete_range(keys.clone())),
                Call::Put(Space::Map(name), key, value, End::Never) => {
                    (self.db.map(map(*name))).and_then(|rows| batch.put_in(&rows, key, value))
                }
                Call::Delete(Space::Map(name), key) => {
                    (self.db.map(map(*name))).and_then(|rows| batch.delete_in(&rows, key))
                }
                _ => continue,
            };
            demand.add(&call);
            if demand.accepts(added.map(drop)) {
                call.apply(&mut model);
            }
        }
        let written = match self.rng.chance(1, 2) {
            true => self.db.write(batch),
            false => self.db.submit(batch).wait(),
        };
        if demand.accepts(written.map(drop)) {
            self.model = model;
        }
    }

    fn transaction(&mut self, is_exclusive: bool) {
        let mut demand = Demand::up_to(if is_exclusive {
            usize::MAX
        } else {
            ORDINARY_WRITE_BYTES
        });
        let (db, mut model, start) = (self.db.clone(), Model::new(), self.rng.next_u64());
        let mut run = |txn: &mut Txn| {
            // An expiry may make `transact` run again.
            (self.rng, model) = (Rng::new(start), self.model.clone());
            self.calls_in(txn, &mut model, &mut demand)
        };
        let result = match is_exclusive {
            true => db.update(&mut run),
            false => db.transact(&mut run),
        };
        if demand.accepts(result) {
            self.model = model;
        }
    }

    fn calls_in(&mut self, txn: &mut Txn, model: &mut Model, demand: &mut Demand) -> Result<()> {
        let mut savepoints = Vec::new();
        let savepoint_odds = self.one_of(&[2, 5, 30]);
        for _ in 0..self.one_of(&[2, 15, 60]) {
            if self.below(savepoint_odds) == 0 {
                savepoints.push((txn.savepoint(), model.clone()));
            }
            let at = self.below(12 * savepoints.len().max(1));
            if let Some((savepoint, before)) = savepoints.get(at) {
                txn.roll_back_to(savepoint)?;
                *model = before.clone();
                savepoints.truncate(at + self.below(2));
            } else if self.rng.chance(1, 12) && !savepoints.is_empty() {
                savepoints.remove(at % savepoints.len());
            }
            let call = self.call();
            demand.add(&call);
            if demand.accepts(call!(txn, &call, &self.lease, model)) {
                call.apply(model);
            }
        }
        Ok(())
    }

    /// Calls that must leave the data as it is.
    fn other(&mut self) {
        let (key, keys, old) = (self.key(2), self.bounds(), self.value());
        let (number, db) = (self.one_of(&[i64::MIN, -1, 0, i64::MAX]), self.db.clone());
        let result = match self.below(6) {
            0 => db.keyspace(&"k".repeat(key.len())).map(drop),
            1 => db.drop_keyspace(&"d".repeat(key.len())).map(drop),
            2 => db.watch(keys).map(drop),
            3 => db
                .lease(self.one_of(&[Duration::ZERO, Duration::MAX]))
                .map(drop),
            4 => db.compact(number).or_else(|_| db.at(number).map(drop)),
            _ => db.compare_and_swap(key, Some(&old), Some(&old)).map(drop),
        };
        if let Err(error) = result {
            let is_refusal = [
                ErrorKind::Invalid,
                ErrorKind::TooLarge,
                ErrorKind::Compacted,
            ];
            assert!(
                is_refusal.contains(&error.kind()),
                "{:.500}",
                error.to_string()
            );
        }
    }
}

/// Leaves the database open, so that the next process replays its log.
fn write(dir: &Path, seed: u64) -> Vec<(Space, usize, u64)> {
    let db = Db::options().compression(seed % 2 == 1).open(dir).unwrap();
    let mut world = World {
        rng: Rng::new(seed),
        lease: db.lease(Duration::MAX).unwrap(),
        db,
        model: Model::new(),
    };
    for step in 0..pick(40, 60, 200) {
        let way = world.below(10);
        eprintln!("step {step}, way {way}");
        match way {
            0..3 => world.alone(),
            3 | 4 => world.batch(),
            5 | 6 => world.transaction(false),
            7 | 8 => world.transaction(true),
            _ => world.other(),
        }
        let expected = world
            .model
            .iter()
            .map(|((space, key), value)| (*space, key.clone(), value.clone()));
        assert_eq!(stored(&world.db), digests(expected));
    }
    stored(&std::mem::ManuallyDrop::new(world).db)
}

#[test]
fn each_call_succeeds_or_is_refused_and_the_directory_opens_again() {
    if let Some(path) = child_dir() {
        let (step, dir) = (
            path.file_name().unwrap().to_str().unwrap(),
            path.with_file_name("db"),
        );
        let found = match step.parse() {
            Ok(seed) => write(&dir, seed),
            Err(_) => stored(
                &Db::options()
                    .read_only(step == "read-only")
                    .open(dir)
                    .unwrap(),
            ),
        };
        return println!("\nfound {found:?}");
    }
    let only = flotilla_effort::number("FLOTILLA_SEED");
    for seed in only.map_or(0..pick(2, 8, 300), |seed| seed..seed + 1) {
        println!("reproduce: FLOTILLA_SEED={seed} cargo test --workspace --test db hostile");
        let dir = tempfile::tempdir().unwrap();
        let [written, read_only, opened] =
            [seed.to_string().as_str(), "read-only", "open"].map(|step| {
                let output = run_limited(LIMIT, NAME, &dir.path().join(step));
                output
                    .lines()
                    .find(|line| line.starts_with("found"))
                    .unwrap()
                    .to_owned()
            });
        assert_eq!([&read_only, &opened], [&written; 2]);
    }
}
