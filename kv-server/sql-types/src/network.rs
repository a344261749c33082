//! `inet` and `cidr`. A value is a [`Value::Bytes`] that sorts as in PostgreSQL: the length of the address, its network part, the length
//! of the mask, and the whole address.

use std::net::{Ipv4Addr, Ipv6Addr};

use crate::code;
use crate::error::{Error, Result};
use crate::reader::Reader;
use crate::types::Type;
use crate::value::Value;

#[derive(Clone, Copy)]
pub(crate) struct Network<'a> {
    /// 4 or 16 bytes.
    pub(crate) address: &'a [u8],
    pub(crate) mask_bits: u8,
}

impl<'a> Network<'a> {
    pub(crate) fn of(bytes: &'a [u8]) -> Self {
        let (mask_bits, address) = bytes[bytes.len() / 2..].split_first().unwrap_or((&0, &[]));
        Self {
            address,
            mask_bits: *mask_bits,
        }
    }

    /// The address with only its first bits.
    pub(crate) fn masked(self, bits: u8) -> Vec<u8> {
        let mask =
            |at: usize| (0xFF00_u16 >> usize::from(bits).saturating_sub(at * 8).min(8)) as u8;
        self.address
            .iter()
            .enumerate()
            .map(|(at, byte)| byte & mask(at))
            .collect()
    }

    pub(crate) fn value(self) -> Value {
        let (length, network) = (self.address.len() as u8, self.masked(self.mask_bits));
        Value::bytes(&[&[length], &network[..], &[self.mask_bits], self.address].concat())
    }

    /// The `cidr` to which it belongs.
    pub(crate) fn network(self) -> Value {
        Network {
            address: &self.masked(self.mask_bits),
            ..self
        }
        .value()
    }

    pub(crate) fn contains(self, other: Self) -> bool {
        self.mask_bits <= other.mask_bits
            && self.masked(self.mask_bits) == other.masked(self.mask_bits)
    }

    pub(crate) fn host(self) -> String {
        match (
            <[u8; 4]>::try_from(self.address),
            <[u8; 16]>::try_from(self.address),
        ) {
            (Ok(short), _) => Ipv4Addr::from(short).to_string(),
            // An IPv4-compatible address ends in dotted notation.
            (_, Ok(long)) if (1 << 16..1 << 32).contains(&u128::from_be_bytes(long)) => {
                format!("::{}", Ipv4Addr::from(u128::from_be_bytes(long) as u32))
            }
            (_, long) => Ipv6Addr::from(long.unwrap_or_default()).to_string(),
        }
    }

    /// The text form. The mask of a single host is optional.
    pub(crate) fn format(self, needs_mask: bool) -> String {
        match needs_mask || usize::from(self.mask_bits) < self.address.len() * 8 {
            true => format!("{}/{}", self.host(), self.mask_bits),
            false => self.host(),
        }
    }

    fn checked(self, ty: Type) -> Option<Value> {
        let is_valid = matches!(self.address.len(), 4 | 16)
            && usize::from(self.mask_bits) <= self.address.len() * 8
            && (ty == Type::INET || self.masked(self.mask_bits) == self.address);
        is_valid.then(|| self.value())
    }

    pub(crate) fn write_binary(self, ty: Type, out: &mut Vec<u8>) {
        let length = self.address.len() as u8;
        out.extend([
            if length == 4 { 2 } else { 3 },
            self.mask_bits,
            (ty == Type::CIDR).into(),
            length,
        ]);
        out.extend(self.address);
    }
}

fn decimal_byte(digits: &str) -> Option<u8> {
    digits.parse().ok().filter(|_| !digits.starts_with('+'))
}

/// Returns the address and the length of its mask. Trailing zeros can be left out, as in `10.1/16`.
fn parse_v4(ty: Type, host: &str, mask_bits: Option<u8>) -> Option<(Vec<u8>, u8)> {
    let host = host
        .strip_suffix('.')
        .filter(|_| ty == Type::INET)
        .unwrap_or(host);
    let mut address: Vec<u8> = host
        .splitn(4, '.')
        .map(decimal_byte)
        .collect::<Option<_>>()?;
    let given = address.len() as u8;
    let mask_bits = match (mask_bits, &address[..]) {
        _ if ty == Type::INET => mask_bits.or(Some(32)).filter(|bits| bits / 8 <= given)?,
        (Some(bits), _) => bits,
        // A `cidr` without a mask has that of its address class, or one that covers the given bytes.
        (None, [224]) => 4,
        (None, [240..=255, ..]) => 32,
        (None, [192..224, ..]) => given.max(3) * 8,
        (None, [128..192, ..]) => given.max(2) * 8,
        (None, _) => given * 8,
    };
    address.resize(4, 0);
    Some((address, mask_bits))
}

pub(crate) fn parse(ty: Type, text: &str) -> Result<Value> {
    let invalid = || Error::invalid_text(ty.name(), text);
    let (host, mask) = text
        .split_once('/')
        .map_or((text, None), |(host, mask)| (host, Some(mask)));
    if ty == Type::CIDR && (host.starts_with("0x") || host.starts_with("0X")) {
        return Err(Error::unsupported("a hexadecimal cidr value"));
    }
    let mask_bits = mask
        .map(|mask| decimal_byte(mask).ok_or_else(invalid))
        .transpose()?;
    let (address, mask_bits) = match host.parse::<Ipv6Addr>() {
        Ok(address) => (address.octets().to_vec(), mask_bits.unwrap_or(128)),
        Err(_) => parse_v4(ty, host, mask_bits).ok_or_else(invalid)?,
    };
    let network = Network {
        address: &address,
        mask_bits,
    };
    network.checked(Type::INET).ok_or_else(invalid)?;
    network.checked(ty).ok_or_else(|| {
        Error::new(
            code::INVALID_TEXT_REPRESENTATION,
            format!("invalid cidr value: \"{text}\""),
        )
        .detail("Value has bits set to right of mask.")
    })
}

pub(crate) fn read_binary(ty: Type, reader: &mut Reader<'_>) -> Result<Value> {
    let [_, mask_bits, _, length] = reader.array()?;
    let address = reader.take(length.into())?;
    Network { address, mask_bits }.checked(ty).ok_or_else(|| {
        Error::new(
            code::INVALID_BINARY_REPRESENTATION,
            format!("invalid external \"{ty}\" value"),
        )
    })
}
