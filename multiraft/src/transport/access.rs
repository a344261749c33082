//! The operator's restrictions on peers: a shared secret, and the networks that they must be in.

use std::net::IpAddr;
use std::str::FromStr;

use ring::hmac;

/// The restrictions on callers of the peer port, and on the peers that this server connects to. The default restricts nothing.
#[derive(Clone, Debug, Default)]
pub struct PeerAccess {
    /// The secret that both ends of each connection prove.
    pub secret: Option<Secret>,
    /// Accept peers without the secret too, while an operator introduces or replaces it.
    pub is_secret_optional: bool,
    /// The networks of all peers; empty for any.
    pub networks: Vec<Network>,
}

impl PeerAccess {
    /// Whether peers must prove the secret.
    #[must_use]
    pub fn requires_secret(&self) -> bool {
        self.secret.is_some() && !self.is_secret_optional
    }

    /// Whether a peer may have this address.
    #[must_use]
    pub fn allows(&self, address: IpAddr) -> bool {
        self.networks.is_empty() || self.networks.iter().any(|network| network.has(address))
    }

    /// Whether a connection may come from this address. A local process chooses its loopback address freely, and the system's choice is
    /// not the address that the peer listens on, so all of them pass.
    #[must_use]
    pub fn allows_source(&self, address: IpAddr) -> bool {
        address.to_canonical().is_loopback() || self.allows(address)
    }
}

/// A shared secret. Only HMAC-SHA256 tags of challenges leave the process.
#[derive(Clone, Debug)]
pub struct Secret(hmac::Key);

impl Secret {
    /// `bytes` must be random, because a tag allows offline guessing.
    #[must_use]
    pub fn new(bytes: &[u8]) -> Self {
        Self(hmac::Key::new(hmac::HMAC_SHA256, bytes))
    }

    /// The tag of a message.
    #[must_use]
    pub fn sign(&self, message: &[u8]) -> Vec<u8> {
        hmac::sign(&self.0, message).as_ref().to_vec()
    }

    /// Checks a tag in constant time.
    #[must_use]
    pub fn verifies(&self, message: &[u8], tag: &[u8]) -> bool {
        hmac::verify(&self.0, message, tag).is_ok()
    }
}

/// Addresses that begin with the same bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network {
    address: IpAddr,
    bits: u32,
}

impl FromStr for Network {
    type Err = String;

    /// Reads `ADDRESS/BITS`.
    fn from_str(text: &str) -> Result<Self, String> {
        let parts = text.split_once('/').and_then(|(address, bits)| {
            let (address, bits): (IpAddr, u32) = (address.parse().ok()?, bits.parse().ok()?);
            let bits_max = if address.is_ipv4() { 32 } else { 128 };
            (bits <= bits_max).then_some(Self { address, bits })
        });
        parts.ok_or_else(|| format!("{text:?} is not a network such as 10.0.0.0/8"))
    }
}

impl Network {
    /// Whether an address is in it. An IPv4 address is the same in its IPv6 form.
    #[must_use]
    pub fn has(self, address: IpAddr) -> bool {
        let (difference, length): (u128, u32) = match (self.address, address.to_canonical()) {
            (IpAddr::V4(own), IpAddr::V4(other)) => ((own.to_bits() ^ other.to_bits()).into(), 32),
            (IpAddr::V6(own), IpAddr::V6(other)) => (own.to_bits() ^ other.to_bits(), 128),
            _ => return false,
        };
        // Without bits all addresses are in it.
        difference.checked_shr(length - self.bits).unwrap_or(0) == 0
    }
}
