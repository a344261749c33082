//! Functions of `bytea`, encodings, hashes and UUIDs.

use std::ops::Range;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest, Md5};

use super::call::{Builtin, Call, check_size, count, invalid, scalar, text};
use super::strings::{overlay_range, substring_range};
use crate::{Error, Result, Type, Value, budget, code, from_text, utf8};

/// The bytes that a line of 76 characters of base64 encodes.
const BASE64_LINE_BYTES: usize = 57;

pub(super) static BUILTINS: &[Builtin] = &[
    scalar("||(bytea, bytea) bytea", |c| {
        bytes(&[c.bytes(0)?, c.bytes(1)?].concat())
    }),
    scalar("length octet_length(bytea) int4", |c| {
        count(c.bytes(0)?.len())
    }),
    scalar("bit_length(bytea) int4", |c| count(c.bytes(0)?.len() * 8)),
    scalar(
        "substr substring(bytea, int4) bytea; substr substring(bytea, int4, int4) bytea",
        |c| bytes(slice(c.bytes(0)?, substring_range(c)?)),
    ),
    scalar(
        "overlay(bytea, bytea, int4) bytea; overlay(bytea, bytea, int4, int4) bytea",
        |c| {
            let (whole, part) = (c.bytes(0)?, c.bytes(1)?);
            let cut = overlay_range(c, part.len())?;
            bytes(
                &[
                    slice(whole, 0..cut.start),
                    part,
                    slice(whole, cut.end..usize::MAX),
                ]
                .concat(),
            )
        },
    ),
    scalar("position(bytea, bytea) int4", |c| match c.bytes(1)? {
        [] => count(1),
        part => count(memchr::memmem::find(c.bytes(0)?, part).map_or(0, |at| at + 1)),
    }),
    scalar("btrim ltrim rtrim(bytea, bytea) bytea", |c| {
        let (whole, set) = (c.bytes(0)?, c.bytes(1)?);
        let mut is_trimmed = [false; 256];
        set.iter()
            .for_each(|byte| is_trimmed[usize::from(*byte)] = true);
        let is_kept = |byte: &u8| !is_trimmed[usize::from(*byte)];
        let first = whole.iter().position(is_kept).unwrap_or(whole.len());
        let end = whole.iter().rposition(is_kept).map_or(0, |last| last + 1);
        bytes(match c.name {
            "ltrim" => &whole[first..],
            "rtrim" => &whole[..end],
            _ => &whole[first.min(end)..end],
        })
    }),
    scalar("get_byte(bytea, int4) int4", |c| {
        count(c.bytes(0)?[index(c)?].into())
    }),
    scalar("set_byte(bytea, int4, int4) bytea", |c| {
        let mut copy = c.bytes(0)?.to_vec();
        copy[index(c)?] = c.int(2)? as u8;
        bytes(&copy)
    }),
    scalar("encode(bytea, text) text", encode),
    scalar("decode(text, text) bytea", decode),
    scalar("convert_to(text, name) bytea", |c| {
        check_utf8(c).and(bytes(c.text(0)?.as_bytes()))
    })
    .stable(),
    scalar("convert_from(bytea, name) text", |c| {
        check_utf8(c)?;
        text(utf8(c.bytes(0)?)?)
    })
    .stable(),
    scalar("md5(text) text", |c| {
        text(&hex(&Md5::digest(c.text(0)?.as_bytes())))
    }),
    scalar("md5(bytea) text", |c| text(&hex(&Md5::digest(c.bytes(0)?)))),
    scalar("sha224 sha256 sha384 sha512(bytea) bytea", |c| {
        digest(c.name, c.bytes(0)?)
    }),
    scalar("digest(text|bytea, text) bytea", |c| {
        let data = c.text(0).map(str::as_bytes).or_else(|_| c.bytes(0))?;
        digest(&c.text(1)?.to_ascii_lowercase(), data)
    }),
    scalar("gen_random_bytes(int4) bytea", |c| match c.int(0)? {
        length @ 1..=1024 => bytes(
            &(0..length)
                .map(|_| c.context.host.random() as u8)
                .collect::<Vec<_>>(),
        ),
        _ => Err(invalid("Length not in range")),
    })
    .volatile(),
    scalar("hashtext(text) int4", |c| {
        Ok(Value::Int(
            (lookup3(c.text(0)?.as_bytes(), 0) as i32).into(),
        ))
    }),
    scalar("hashtextextended(text, int8) int8", |c| {
        Ok(Value::Int(
            lookup3(c.text(0)?.as_bytes(), c.int(1)? as u64) as i64
        ))
    }),
    scalar("gen_random_uuid uuid_generate_v4() uuid", |c| {
        let host = &c.context.host;
        let mut uuid = (u128::from(host.random()) << 64 | u128::from(host.random())).to_be_bytes();
        // Version 4 and variant 1 of RFC 9562.
        uuid[6] = uuid[6] & 0x0F | 0x40;
        uuid[8] = uuid[8] & 0x3F | 0x80;
        Ok(Value::Uuid(uuid))
    })
    .volatile(),
];

fn bytes(bytes: &[u8]) -> Result<Value> {
    check_size(bytes.len())?;
    Ok(Value::bytes(bytes))
}

fn slice(whole: &[u8], range: Range<usize>) -> &[u8] {
    &whole[range.start.min(whole.len())..range.end.min(whole.len())]
}

fn index(c: &Call<'_>) -> Result<usize> {
    let (at, last) = (c.int(1)?, c.bytes(0)?.len() as i64 - 1);
    if (0..=last).contains(&at) {
        return Ok(at as usize);
    }
    Err(Error::new(
        code::ARRAY_SUBSCRIPT_ERROR,
        format!("index {at} out of valid range, 0..{last}"),
    ))
}

fn check_utf8(c: &Call<'_>) -> Result<()> {
    match c.text(1)?.to_ascii_lowercase().as_str() {
        "utf8" | "utf-8" | "unicode" => Ok(()),
        other => Err(Error::unsupported(format_args!("encoding \"{other}\""))),
    }
}

fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().copied().flat_map(crate::text::hex);
    digits.map(char::from).collect()
}

fn encode(c: &Call<'_>) -> Result<Value> {
    let (input, mut out) = (c.bytes(0)?, String::new());
    match c.text(1)?.to_ascii_lowercase().as_str() {
        "hex" => {
            check_size(2 * input.len())?;
            out = hex(input);
        }
        "base64" => {
            for line in input.chunks(BASE64_LINE_BYTES) {
                budget::spend(line.len())?;
                out += &STANDARD.encode(line);
                out.extend((line.len() == BASE64_LINE_BYTES).then_some('\n'));
            }
        }
        "escape" => {
            for &byte in input {
                check_size(out.len())?;
                match byte {
                    0 | 128.. => out += &format!("\\{byte:03o}"),
                    b'\\' => out += "\\\\",
                    _ => out.push(byte.into()),
                }
            }
        }
        other => return Err(invalid(format!("unrecognized encoding: \"{other}\""))),
    }
    text(&out)
}

fn decode(c: &Call<'_>) -> Result<Value> {
    let input = c.text(0)?;
    match c.text(1)?.to_ascii_lowercase().as_str() {
        "hex" => from_text(Type::BYTEA, &format!("\\x{input}"), c.context),
        "base64" => {
            let packed = input.replace([' ', '\t', '\n', '\r'], "");
            bytes(
                &STANDARD
                    .decode(packed)
                    .map_err(|_| invalid("invalid base64 sequence"))?,
            )
        }
        "escape" if input.starts_with("\\x") => Err(Error::new(
            code::INVALID_TEXT_REPRESENTATION,
            "invalid input syntax for type bytea",
        )),
        "escape" => from_text(Type::BYTEA, input, c.context),
        other => Err(invalid(format!("unrecognized encoding: \"{other}\""))),
    }
}

/// Bob Jenkins' hash with PostgreSQL's seed and tail. Programs derive keys of advisory locks from it.
fn lookup3(input: &[u8], seed: u64) -> u64 {
    let mut state = [0x9e37_79b9u32
        .wrapping_add(input.len() as u32)
        .wrapping_add(3_923_095); 3];
    let absorb = |state: &mut [u32; 3], block: &[u8; 12]| {
        for (word, bytes) in state.iter_mut().zip(block.as_chunks::<4>().0) {
            *word = word.wrapping_add(u32::from_le_bytes(*bytes));
        }
    };
    let (blocks, tail) = input.as_chunks::<12>();
    // A seed other than 0 is one more block, before the input.
    let mut first = [0; 12];
    first[..8].copy_from_slice(&seed.rotate_left(32).to_le_bytes());
    for block in (seed != 0).then_some(&first).into_iter().chain(blocks) {
        absorb(&mut state, block);
        for (step, bits) in [4, 6, 8, 16, 19, 4].into_iter().enumerate() {
            let (x, y, z) = (step % 3, (step + 1) % 3, (step + 2) % 3);
            state[x] = state[x].wrapping_sub(state[z]) ^ state[z].rotate_left(bits);
            state[z] = state[z].wrapping_add(state[y]);
        }
    }
    let mut last = [0; 12];
    for (at, &byte) in tail.iter().enumerate() {
        // The lowest byte of the third word stays free.
        last[at + usize::from(at >= 8)] = byte;
    }
    absorb(&mut state, &last);
    for (step, bits) in [14, 11, 25, 16, 4, 14, 24].into_iter().enumerate() {
        let (x, y) = ((step + 2) % 3, (step + 1) % 3);
        state[x] = (state[x] ^ state[y]).wrapping_sub(state[y].rotate_left(bits));
    }
    u64::from(state[1]) << 32 | u64::from(state[2])
}

pub(super) fn digest(algorithm: &str, data: &[u8]) -> Result<Value> {
    match algorithm {
        "md5" => bytes(&Md5::digest(data)),
        "sha1" => bytes(&sha1_smol::Sha1::from(data).digest().bytes()),
        "sha224" => bytes(&sha2::Sha224::digest(data)),
        "sha256" => bytes(&sha2::Sha256::digest(data)),
        "sha384" => bytes(&sha2::Sha384::digest(data)),
        "sha512" => bytes(&sha2::Sha512::digest(data)),
        _ => Err(invalid(format!(
            "Cannot use \"{algorithm}\": No such hash algorithm"
        ))),
    }
}
