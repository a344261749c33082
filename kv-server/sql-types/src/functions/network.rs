//! Operators and functions of `inet`.

use super::call::{Builtin, Call, invalid, out_of_range, scalar, text};
use crate::network::Network;
use crate::{Result, Type, Value};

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
    scalar(
        "~ netmask hostmask broadcast(inet) inet; & |(inet, inet) inet",
        bitwise,
    ),
    scalar("set_masklen(inet|cidr, int4) inet|cidr", |c| {
        let (old, bits) = (network(c, 0)?, c.int(1)?);
        let all = 8 * old.address.len() as i64;
        if !(-1..=all).contains(&bits) {
            return Err(invalid(format!("invalid mask length: {bits}")));
        }
        let new = Network {
            mask_bits: if bits < 0 { all } else { bits } as u8,
            ..old
        };
        Ok(if c.result == Type::CIDR {
            new.network()
        } else {
            new.value()
        })
    }),
];

fn bitwise(c: &Call<'_>) -> Result<Value> {
    let (a, b) = (network(c, 0)?, network(c, c.values.len() - 1)?);
    let length = a.address.len();
    if length != b.address.len() {
        return Err(invalid("cannot combine inet values of different sizes"));
    }
    let host = u128::MAX.unbounded_shr(128 - 8 * length as u32 + u32::from(a.mask_bits));
    let (bits, mask_bits) = match c.name {
        "netmask" => (!host, 8 * length as u8),
        "hostmask" => (host, 8 * length as u8),
        "broadcast" => (number(a) | host, a.mask_bits),
        "~" => (!number(a), a.mask_bits),
        "&" => (number(a) & number(b), a.mask_bits.max(b.mask_bits)),
        _ => (number(a) | number(b), a.mask_bits.max(b.mask_bits)),
    };
    let address = &bits.to_be_bytes()[size_of::<u128>() - length..];
    Ok(Network { address, mask_bits }.value())
}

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
