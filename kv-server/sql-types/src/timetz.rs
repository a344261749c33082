//! `time with time zone`. A value is 12 bytes that sort as the type does: the time in UTC, then the offset to the west.

use std::fmt;

use crate::calendar::{self, DAY_US, SECOND_US};
use crate::reader::Reader;
use crate::{Context, Error, Result, TimeZone, Value, binary, code, zone};

/// No offset of a zone reaches this many seconds.
const OFFSET_BOUND: u64 = 8 * 24 * 3600;

#[derive(Clone, Copy)]
pub(crate) struct TimeTz {
    /// Since local midnight.
    pub(crate) micros: i64,
    /// The offset from UTC in seconds.
    pub(crate) east: i32,
}

impl TimeTz {
    pub(crate) fn of(bytes: &[u8]) -> Self {
        let utc = bytes
            .first_chunk()
            .map_or(0, |it| i64::from_be_bytes(*it) ^ i64::MIN);
        let east = bytes
            .last_chunk()
            .map_or(0, |it| i32::from_be_bytes(*it) ^ i32::MAX);
        Self {
            micros: utc.wrapping_add(i64::from(east) * SECOND_US),
            east,
        }
    }

    pub(crate) fn value(self) -> Value {
        Value::bytes(
            &[
                &(self.utc() ^ i64::MIN).to_be_bytes()[..],
                &(self.east ^ i32::MAX).to_be_bytes(),
            ]
            .concat(),
        )
    }

    /// It can lie outside of the day.
    pub(crate) fn utc(self) -> i64 {
        self.micros - i64::from(self.east) * SECOND_US
    }

    /// The time of an instant in a zone.
    pub(crate) fn at(utc: i64, zone: &TimeZone) -> Self {
        Self::from_utc(utc, zone.offset_at(utc))
    }

    pub(crate) fn from_utc(utc: i64, east: i32) -> Self {
        Self {
            micros: (utc % DAY_US + i64::from(east) * SECOND_US).rem_euclid(DAY_US),
            east,
        }
    }

    /// A local time, with the zone's offset on a date or today.
    pub(crate) fn in_zone(
        micros: i64,
        days: Option<i64>,
        zone: &TimeZone,
        cx: &Context,
    ) -> Result<Self> {
        let today = cx.time_zone.to_local(cx.transaction_us)?.div_euclid(DAY_US);
        let local = calendar::check_timestamp(
            i128::from(days.unwrap_or(today)) * i128::from(DAY_US) + i128::from(micros),
        )?;
        Ok(Self {
            micros,
            east: ((local - zone.to_utc(local)?) / SECOND_US) as i32,
        })
    }

    pub(crate) fn offset(seconds: i64) -> Result<i32> {
        if seconds.unsigned_abs() >= OFFSET_BOUND {
            return Err(Error::new(
                code::INVALID_TIME_ZONE_DISPLACEMENT_VALUE,
                "time zone displacement out of range",
            ));
        }
        Ok(seconds as i32)
    }

    pub(crate) fn read_binary(reader: &mut Reader<'_>) -> Result<Value> {
        let (micros, west) = (reader.i64()?, reader.i32()?);
        binary::time(micros)?;
        Ok(Self {
            micros,
            east: Self::offset(-i64::from(west))?,
        }
        .value())
    }

    pub(crate) fn write_binary(self, out: &mut Vec<u8>) {
        out.extend(self.micros.to_be_bytes());
        out.extend(self.east.wrapping_neg().to_be_bytes());
    }
}

impl fmt::Display for TimeTz {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&calendar::format_clock(self.micros.unsigned_abs()))?;
        f.write_str(&zone::format_offset(self.east))
    }
}
