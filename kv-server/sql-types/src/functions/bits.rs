//! Operators and functions of bit strings.

use super::call::{Builtin, Call, check_size, count, invalid, scalar, text};
use super::strings::{overlay_range, slice, substring_range};
use crate::{Error, Result, Value, bits, code};

pub(super) static BUILTINS: &[Builtin] = &[
    scalar("& | #(bit, bit) bit", |c| {
        combine(c.name, c.text(0)?, c.text(1)?)
    }),
    scalar("~(bit) bit", |c| {
        text(
            &c.text(0)?
                .bytes()
                .map(|bit| char::from(bit ^ 1))
                .collect::<String>(),
        )
    }),
    scalar("<< >>(bit, int4) bit", |c| {
        let (all, step) = (c.text(0)?, c.int(1)?);
        let zeros = "0".repeat(all.len().min(step.unsigned_abs() as usize));
        text(&match (c.name == "<<") == (step >= 0) {
            true => [&all[zeros.len()..], &zeros].concat(),
            false => [&zeros, &all[..all.len() - zeros.len()]].concat(),
        })
    }),
    scalar("||(varbit, varbit) varbit", |c| {
        text(&[c.text(0)?, c.text(1)?].concat())
    }),
    scalar("length bit_length(bit) int4", |c| count(c.text(0)?.len())),
    scalar("octet_length(bit) int4", |c| {
        count(c.text(0)?.len().div_ceil(8))
    }),
    scalar("bit_count(bit) int8", |c| {
        count(c.text(0)?.bytes().filter(|bit| *bit == b'1').count())
    }),
    scalar("bit_count(bytea) int8", |c| {
        count(
            c.bytes(0)?
                .iter()
                .map(|byte| byte.count_ones() as usize)
                .sum(),
        )
    }),
    scalar("position(bit, bit) int4", |c| match c.text(0)? {
        "" => count(0),
        all => count(all.find(c.text(1)?).map_or(0, |at| at + 1)),
    }),
    scalar(
        "substring(bit, int4) bit; substring(bit, int4, int4) bit",
        |c| text(slice(c.text(0)?, substring_range(c)?)),
    ),
    scalar(
        "overlay(bit, bit, int4) bit; overlay(bit, bit, int4, int4) bit",
        |c| {
            let (all, part) = (c.text(0)?, c.text(1)?);
            let cut = overlay_range(c, part.len())?;
            text(
                &[
                    slice(all, 0..cut.start),
                    part,
                    slice(all, cut.end..usize::MAX),
                ]
                .concat(),
            )
        },
    ),
    scalar("get_bit(bit, int4) int4", |c| {
        let all = c.text(0)?.as_bytes();
        count((all[index(c, all.len())?] & 1).into())
    }),
    scalar("get_bit(bytea, int8) int4", |c| {
        let at = index(c, 8 * c.bytes(0)?.len())?;
        count((c.bytes(0)?[at / 8] >> (at % 8) & 1).into())
    }),
    scalar("set_bit(bit, int4, int4) bit", |c| {
        let all = c.text(0)?;
        let at = index(c, all.len())?;
        text(&format!("{}{}{}", &all[..at], new_bit(c)?, &all[at + 1..]))
    }),
    scalar("set_bit(bytea, int8, int4) bytea", |c| {
        let mut all = c.bytes(0)?.to_vec();
        let at = index(c, 8 * all.len())?;
        all[at / 8] = all[at / 8] & !(1 << (at % 8)) | new_bit(c)? << (at % 8);
        Ok(Value::bytes(&all))
    }),
    scalar("bit(int4|int8, int4) bit", |c| {
        let length = c.int(1)?.max(1) as usize;
        check_size(length)?;
        bits::from_int(c.int(0)?, length)
    }),
];

pub(super) fn combine(name: &str, left: &str, right: &str) -> Result<Value> {
    let (verb, operation): (_, fn(u8, u8) -> u8) = match name {
        "&" | "bit_and" => ("AND", |a, b| a & b),
        "|" | "bit_or" => ("OR", |a, b| a | b),
        _ => ("XOR", |a, b| a ^ b ^ b'0'),
    };
    if left.len() != right.len() {
        return Err(Error::new(
            bits::LENGTH_MISMATCH,
            format!("cannot {verb} bit strings of different sizes"),
        ));
    }
    let pairs = left.bytes().zip(right.bytes());
    text(
        &pairs
            .map(|(a, b)| char::from(operation(a, b)))
            .collect::<String>(),
    )
}

fn index(c: &Call<'_>, length: usize) -> Result<usize> {
    let (at, last) = (c.int(1)?, length as i64 - 1);
    if !(0..=last).contains(&at) {
        return Err(Error::new(
            code::ARRAY_SUBSCRIPT_ERROR,
            format!("bit index {at} out of valid range (0..{last})"),
        ));
    }
    Ok(at as usize)
}

fn new_bit(c: &Call<'_>) -> Result<u8> {
    match c.int(2)? {
        bit @ (0 | 1) => Ok(bit as u8),
        _ => Err(invalid("new bit must be 0 or 1")),
    }
}
