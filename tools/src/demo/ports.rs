//! Which ports a demo uses: those of etcd's examples, and others where these are taken.

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::ops::Range;

/// Where the page is.
const PAGE: u16 = 2378;
/// Where clients of each member connect; other members do at the next port.
const CLIENTS: [u16; super::running::MEMBERS_MAX] = [2379, 22379, 32379, 12379, 27379, 17379, 7379];
/// Those that take the place of others. Above, the system gives them to outgoing connections, and a member that starts again could find
/// its port taken.
const OTHERS: Range<u16> = 20_000..32_000;

/// Hands ports out, each once.
#[derive(Debug, Default)]
pub(crate) struct Ports {
    /// Those to use, in this order; empty for the usual ones.
    given: Vec<u16>,
    used: BTreeSet<u16>,
    /// Those that were taken, and what was taken in their place.
    pub(crate) replaced: Vec<(u16, u16)>,
}

impl Ports {
    pub(crate) fn new(given: &[u16]) -> Self {
        Self {
            given: given.iter().rev().copied().collect(),
            ..Self::default()
        }
    }

    /// The page's.
    pub(crate) fn page(&mut self) -> Result<u16, String> {
        self.take(PAGE)
    }

    /// Those of a member: for clients, and for other members.
    pub(super) fn member(&mut self, number: usize) -> Result<(u16, u16), String> {
        let clients = CLIENTS[number % CLIENTS.len()];
        Ok((self.take(clients)?, self.take(clients + 1)?))
    }

    fn take(&mut self, usual: u16) -> Result<u16, String> {
        if let Some(given) = self.given.pop() {
            return match self.is_free(given) {
                true => Ok(given),
                false => Err(format!("port {given} is taken")),
            };
        }
        if self.is_free(usual) {
            return Ok(usual);
        }
        let start = OTHERS.start + u16::try_from(std::process::id() % 10_000).unwrap_or_default();
        let mut others = (start..OTHERS.end).chain(OTHERS.start..start);
        let other = others.find(|port| self.is_free(*port));
        let other = other.ok_or("cannot find a free port")?;
        self.replaced.push((usual, other));
        Ok(other)
    }

    fn is_free(&mut self, port: u16) -> bool {
        TcpListener::bind(("127.0.0.1", port)).is_ok() && self.used.insert(port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_that_is_taken_is_replaced_by_one_that_no_connection_gets() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = taken.local_addr().unwrap().port();
        let mut ports = Ports::default();
        let other = ports.take(port).unwrap();
        assert!(OTHERS.contains(&other));
        assert_eq!(ports.replaced, [(port, other)]);
        let next = ports.take(other).unwrap();
        assert_ne!(next, other, "each is used once");
        let refused = Ports::new(&[port]).page().unwrap_err();
        assert!(refused.contains(&port.to_string()), "{refused}");
    }
}
