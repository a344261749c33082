//! `inet` and `cidr`. A value is a [`Value::Bytes`] that sorts as in PostgreSQL: the length of the address, its network part, the length
//! of the mask, and the whole address.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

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

pub(crate) fn parse(ty: Type, text: &str) -> Result<Value> {
    let invalid = || Error::invalid_text(ty.name(), text);
    let (host, mask) = text
        .split_once('/')
        .map_or((text, None), |(host, mask)| (host, Some(mask)));
    // With a mask, trailing zeros can be left out: `10.1/16`.
    let missing = if mask.is_some() && !host.contains(':') {
        4_usize.saturating_sub(host.split('.').count())
    } else {
        0
    };
    let address = match [host, &".0".repeat(missing)]
        .concat()
        .parse()
        .map_err(|_| invalid())?
    {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };
    let mask_bits = mask
        .map_or(Ok(address.len() as u8 * 8), str::parse)
        .map_err(|_| invalid())?;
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
