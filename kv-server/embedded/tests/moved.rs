//! Shows that a directory moves between systems and builds: `.ci/portable` and `.ci/long state` compare the outputs of this program.
//!
//! `show DIR` prints a digest of each keyspace, without a change to the directory. `write DIR` adds data of each kind, and ends without a
//! close.
#![expect(clippy::print_stdout, reason = "the output is the result")]

use std::io::Read;

use flotilla::{BlobMap, Db, KeyspaceKind, Map};

type Outcome = Result<(), Box<dyn std::error::Error>>;

/// The number of rows, and their hash by FNV-1a.
fn digest(rows: impl Iterator<Item = String>) -> (usize, u64) {
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    rows.fold((0, 0xcbf2_9ce4_8422_2325), |(count, hash), row| {
        (count + 1, row.bytes().fold(hash, step))
    })
}

fn show(dir: &str) -> Outcome {
    let db = Db::options().read_only(true).open(dir)?;
    for keyspace in db.keyspaces()? {
        let (name, rows) = (
            &keyspace.name,
            match keyspace.kind {
                KeyspaceKind::Etcd => {
                    let entries = db.raw().keyspace(&keyspace.name)?.range(..);
                    let entries = entries.collect::<Result<Vec<_>, _>>()?.into_iter();
                    // A lease may end while the directory is open for writing.
                    let lasting = entries.filter(|entry| entry.lease == 0);
                    digest(
                        lasting
                            .map(|entry| format!("{:?}", (entry.key, entry.value, entry.version))),
                    )
                }
                #[cfg(feature = "sharding")]
                KeyspaceKind::Ranged
                    if keyspace.name == "moved-ranges" || keyspace.name == "bank" =>
                {
                    let rows = db
                        .ranged(&keyspace.name, flotilla::Spread::Hashed(1))?
                        .begin()?
                        .range(..)?;
                    digest(rows.iter().map(|row| format!("{row:?}")))
                }
                _ => continue,
            },
        );
        println!("{name} {rows:?}");
    }
    Ok(db.close()?)
}

fn write(dir: &str) -> Outcome {
    let db = Db::open(dir)?;
    let moved = db.keyspace("moved")?;
    let rows = moved.map(Map::<u64, String>::new("rows"))?;
    moved.update(|txn| {
        let rows = txn.map(Map::<u64, String>::new("rows"))?;
        (0..20_000).try_for_each(|n| rows.put(n, format!("row {n}")))
    })?;
    db.shrink()?;
    // These are only in the log.
    rows.put(7, "changed")?;
    let blobs = moved.blobs(BlobMap::<u64>::new("blobs"))?;
    blobs.put_from(1, std::io::repeat(7).take(1 << 20))?;
    #[cfg(feature = "sharding")]
    db.ranged("moved-ranges", flotilla::Spread::Hashed(2))?
        .transact(|txn| {
            txn.put("a", "1").put("z", "2");
            Ok(())
        })?;
    std::process::exit(0)
}

fn main() -> Outcome {
    match &std::env::args().skip(1).collect::<Vec<_>>()[..] {
        [command, dir] if command == "show" => show(dir),
        [command, dir] if command == "write" => write(dir),
        _ => Err("usage: moved (show | write) DIR".into()),
    }
}
