//! Batches in temporary files. No file outlives its statement, so the format has no version.

use flotilla_sql_types::Result;
use xxhash_rust::xxh3::xxh3_64;

use super::batch::Batch;
use super::column::{Column, Data, Kind, Strings, Unit};
use crate::txn::spill::{damaged, frame, framed, read_values, write_value};

const VALUES: u8 = 0;
const INTS: u8 = 1;
/// The layout of strings is this number plus the position of their kind.
const STRINGS: u8 = 2;
const KINDS: [Kind; 4] = [Kind::Text, Kind::Bytes, Kind::Uuid, Kind::Json];

/// The number of rows, then for each column its slot, layout, nulls and values, and a checksum.
pub(super) fn write_batch(batch: &Batch) -> Vec<u8> {
    let mut out = Vec::with_capacity(batch.size() + 32 * (batch.columns.len() + 1));
    out.extend(batch.len.to_le_bytes());
    for (slot, column) in &batch.columns {
        out.extend(slot.to_le_bytes());
        framed(&mut out, &mut |out| {
            out.extend(Column::nulls_of(&[column]).into_iter().map(u8::from))
        });
        framed(&mut out, &mut |out| match column.data() {
            Data::Ints(unit, numbers) => {
                out.push(INTS);
                framed(out, &mut |out| write_value(&unit.value(0), out));
                out.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
            }
            Data::Strings(kind, strings) => {
                out.push(STRINGS + KINDS.iter().take_while(|other| *other != kind).count() as u8);
                (0..batch.len).for_each(|row| framed(out, &mut |out| out.extend(strings.get(row))));
            }
            _ => {
                out.push(VALUES);
                (0..batch.len).for_each(|row| write_value(&column.value(row), out));
            }
        });
    }
    out.extend(xxh3_64(&out).to_le_bytes());
    out
}

pub(super) fn read_batch(bytes: &[u8]) -> Result<Batch> {
    let checked = bytes
        .split_last_chunk()
        .filter(|(content, sum)| xxh3_64(content).to_le_bytes() == **sum);
    let (len, mut input) = checked
        .and_then(|(content, _)| content.split_first_chunk())
        .ok_or_else(damaged)?;
    let mut batch = Batch::new(usize::from_le_bytes(*len));
    while let Some((slot, mut rest)) = input.split_first_chunk() {
        let (nulls, content) = frame(&mut rest).zip(frame(&mut rest)).ok_or_else(damaged)?;
        let column = read_column(content, nulls.iter().map(|is_null| *is_null != 0).collect())?;
        batch.set(usize::from_le_bytes(*slot), column.into());
        input = rest;
    }
    Ok(batch)
}

fn read_column(mut input: &[u8], nulls: Vec<bool>) -> Result<Column> {
    Ok(match *input.split_off_first().ok_or_else(damaged)? {
        INTS => {
            let zero = read_values(frame(&mut input).ok_or_else(damaged)?)?;
            let (unit, _) = zero.first().and_then(Unit::of).ok_or_else(damaged)?;
            let numbers = input
                .as_chunks()
                .0
                .iter()
                .map(|bytes| i64::from_le_bytes(*bytes));
            Column::of_ints(unit, numbers.collect(), nulls)
        }
        layout @ STRINGS.. => {
            let mut strings = Strings::with_capacity(0, input.len());
            while let Some(bytes) = frame(&mut input) {
                strings.push(bytes);
            }
            let kind = KINDS.get(usize::from(layout - STRINGS));
            Column::of_strings(*kind.ok_or_else(damaged)?, strings, nulls)
        }
        _ => {
            let mut column = Column::default();
            read_values(input)?
                .into_iter()
                .for_each(|value| column.push(value));
            column
        }
    })
}
