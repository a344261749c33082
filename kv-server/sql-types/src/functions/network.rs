//! Operators and functions of `inet`.

use super::call::{Builtin, Call, invalid, out_of_range, scalar, text};
use crate::network::Network;
use crate::{Result, Value};

pub(super) static BUILTINS: &[Builtin] = &[
    scalar("<< <<= >> >>= &&(inet, inet) bool", |c| {
        let (a, b) = (network(c, 0)?, network(c, 1)?);
        Ok(Value::Bool(match (c.name, b.contains(a), a.contains(b)) {
            ("<<", within, around) => within && !around,
            (">>", within, around) => around && !within,
            ("<<=", within, _) => within,
            (">>=", _, around) => around,
            (_, within, around) => within || around,
        }))
    }),
    scalar("host(inet) text", |c| text(&network(c, 0)?.host())),
    scalar("masklen(inet) int4", |c| {
        Ok(Value::Int(network(c, 0)?.mask_bits.into()))
    }),
    scalar("family(inet) int4", |c| {
        Ok(Value::Int(if network(c, 0)?.address.len() == 4 {
            4
        } else {
            6
        }))
    }),
    scalar("network(inet) cidr", |c| Ok(network(c, 0)?.network())),
    scalar("+(inet, int8) inet", |c| {
        moved(network(c, 0)?, c.int(1)?.into())
    }),
    scalar("+(int8, inet) inet", |c| {
        moved(network(c, 1)?, c.int(0)?.into())
    }),
    scalar("-(inet, int8) inet", |c| {
        moved(network(c, 0)?, -i128::from(c.int(1)?))
    }),
    scalar("-(inet, inet) int8", distance),
];

fn network<'a>(c: &Call<'a>, at: usize) -> Result<Network<'a>> {
    c.bytes(at).map(Network::of)
}

fn number(network: Network<'_>) -> u128 {
    network
        .address
        .iter()
        .fold(0, |sum: u128, byte| sum * 256 + u128::from(*byte))
}

fn moved(network: Network<'_>, step: i128) -> Result<Value> {
    let unused = size_of::<u128>() - network.address.len();
    match number(network).checked_add_signed(step) {
        Some(sum) if sum.leading_zeros() as usize >= 8 * unused => {
            let bytes = sum.to_be_bytes();
            let moved = Network {
                address: &bytes[unused..],
                mask_bits: network.mask_bits,
            };
            Ok(moved.value())
        }
        _ => Err(out_of_range("result is out of range")),
    }
}

fn distance(c: &Call<'_>) -> Result<Value> {
    let (a, b) = (network(c, 0)?, network(c, 1)?);
    if a.address.len() != b.address.len() {
        return Err(invalid("cannot subtract inet values of different sizes"));
    }
    let difference = i64::try_from(number(a).wrapping_sub(number(b)).cast_signed());
    difference
        .map(Value::Int)
        .map_err(|_| out_of_range("result is out of range"))
}
