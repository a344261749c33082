//! Operators and functions of `inet`.

use super::call::{Builtin, Call, scalar, text};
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
];

fn network<'a>(c: &Call<'a>, at: usize) -> Result<Network<'a>> {
    c.bytes(at).map(Network::of)
}
