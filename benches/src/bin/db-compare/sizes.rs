//! The size of the directory: with compressible values, and while a few keys are overwritten again and again.

use std::time::{Duration, Instant};

use benches::compare::{Failure, mix, thousands};

use crate::data::{BATCH, Shape, scan_all, write_all};
use crate::options::Options;
use crate::report::{Table, megabytes};
use crate::stores::{self, Change, MEMORY, Mode, is_lsm};
use crate::system::{bytes_in, bytes_written, wait_until_idle};

const CITIES: [&str; 6] = ["Lisbon", "Osaka", "Nairobi", "Toronto", "Gdansk", "Lima"];
const STATES: [&str; 4] = ["created", "paid", "shipped", "returned"];
/// The keys that [`churn`] overwrites.
const FEW_KEYS: u64 = 1_000;

fn order(number: u64) -> Change {
    let draw = |field: u64, below: usize| mix(number << 3 | field) as usize % below;
    let value = format!(
        r#"{{"id":{number},"email":"user{}@example.com","city":"{}","state":"{}","cents":{},"created_at":"2026-03-{:02}T{:02}:{:02}:00Z","gift":false}}"#,
        draw(0, 100_000),
        CITIES[draw(1, CITIES.len())],
        STATES[draw(2, STATES.len())],
        draw(3, 50_000),
        draw(4, 28) + 1,
        draw(5, 24),
        draw(6, 60),
    );
    (Shape::Short.delete(number).0, Some(value.into()))
}

pub(crate) fn compressed(options: &Options) -> Result<Table, Failure> {
    let caption = format!(
        "A fill of {} JSON documents with LZ4 compression, in durable batches of 1,000. No database is compacted by command. The \
         brackets have that database's size divided by Flotilla's.",
        thousands(options.keys as f64)
    );
    let header = "database | keys/s | data, MB | written, MB | directory while open, MB | after the close, MB";
    let (mut table, mut ours) = (Table::new(&caption, header), None);
    for &name in options.engines.iter().filter(|name| is_lsm(name)) {
        let dir = tempfile::tempdir_in(&options.dir)?;
        let store = stores::open_as(name, dir.path(), MEMORY, Mode::Compressed)?;
        let (before, start) = (bytes_written()?, Instant::now());
        let done = write_all(&*store, (0..options.keys).map(order), BATCH, Duration::MAX)?;
        let rate = done.keys as f64 / start.elapsed().as_secs_f64();
        wait_until_idle();
        let open = bytes_in(dir.path())?;
        drop(store);
        let closed = bytes_in(dir.path())?;
        let (our_open, our_closed) = *ours.get_or_insert((open, closed));
        let size =
            |bytes, ours| format!("{} ({:.2})", megabytes(bytes), bytes as f64 / ours as f64);
        table.row(&[
            name.to_owned(),
            thousands(rate),
            megabytes(done.bytes),
            megabytes(bytes_written()? - before),
            size(open, our_open),
            size(closed, our_closed),
        ]);
        scan_all(
            &*stores::open_as(name, dir.path(), MEMORY, Mode::Compressed)?,
            done.keys,
        )?;
    }
    Ok(table)
}

pub(crate) fn churn(options: &Options) -> Result<Table, Failure> {
    let caption = "The directory while one thread overwrites 1,000 values of 100 bytes, one at a time. It is measured every 1,000 puts.";
    let header =
        "database | synced | puts | largest in the first half, MiB | in the second half, MiB";
    let mut table = Table::new(caption, header);
    for (mode, synced, puts) in [
        (Mode::Usual, "yes", options.keys / 5),
        (Mode::Unsynced, "no", options.keys),
    ] {
        for &name in options.engines.iter().filter(|name| is_lsm(name)) {
            let dir = tempfile::tempdir_in(&options.dir)?;
            let store = stores::open_as(name, dir.path(), MEMORY, mode)?;
            let mut largest = [0; 2];
            for put in 0..puts {
                store.put(&Shape::Short.overwrite(put % FEW_KEYS, put))?;
                if put % FEW_KEYS == 0 {
                    let half = &mut largest[usize::from(put >= puts / 2)];
                    *half = bytes_in(dir.path())?.max(*half);
                }
            }
            scan_all(&*store, FEW_KEYS)?;
            let [first, second] =
                largest.map(|bytes| format!("{:.1}", bytes as f64 / f64::from(1 << 20)));
            table.row(&[
                name.to_owned(),
                synced.to_owned(),
                thousands(puts as f64),
                first,
                second,
            ]);
        }
    }
    Ok(table)
}
