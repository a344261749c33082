//! Asks Linux about the unacknowledged data of a connection, through `sock_diag(7)`. The socket option `TCP_INFO` would need `unsafe`.

#![expect(
    clippy::host_endian_bytes,
    reason = "the kernel's messages have the host's byte order"
)]

use std::io::{self, Read as _};
use std::net::SocketAddr;
use std::time::Duration;

use socket2::{Domain, Socket, Type};

const AF_NETLINK: i32 = 16;
const NETLINK_SOCK_DIAG: i32 = 4;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const IPPROTO_TCP: u8 = 6;
const INET_DIAG_INFO: u8 = 2;
/// The sizes of `nlmsghdr`, `inet_diag_req_v2` and `inet_diag_msg`.
const HEADER_BYTES: usize = 16;
const REQUEST_BYTES: usize = 56;
const RESPONSE_BYTES: usize = 72;

#[derive(Clone, Copy, Debug)]
pub(crate) struct TcpInfo {
    /// The bytes that are unsent or unacknowledged.
    pub(crate) queued: u32,
    /// Consecutive retransmissions, or probes of a closed window, that got no response.
    pub(crate) unanswered: u8,
    pub(crate) since_last_ack: Duration,
}

impl TcpInfo {
    /// Does not block: the kernel queues its response while it takes the request.
    pub(crate) fn of(local: SocketAddr, peer: SocketAddr) -> io::Result<Self> {
        let mut netlink = Socket::new(
            AF_NETLINK.into(),
            Type::DGRAM,
            Some(NETLINK_SOCK_DIAG.into()),
        )?;
        netlink.set_nonblocking(true)?;
        netlink.send(&request(local, peer))?;
        let mut response = vec![0; 4096];
        let length = netlink.read(&mut response)?;
        Self::decode(&response[..length])
            .ok_or_else(|| io::Error::other("the kernel has no TCP diagnostics for it"))
    }

    fn decode(response: &[u8]) -> Option<Self> {
        let u16_at =
            |bytes: &[u8], at: usize| Some(u16::from_ne_bytes(*bytes.get(at..)?.first_chunk()?));
        let u32_at =
            |bytes: &[u8], at: usize| Some(u32::from_ne_bytes(*bytes.get(at..)?.first_chunk()?));
        u16_at(response, 4).filter(|kind| *kind == SOCK_DIAG_BY_FAMILY)?;
        let mut attributes = response.get(HEADER_BYTES + RESPONSE_BYTES..)?;
        while u16_at(attributes, 2)? != u16::from(INET_DIAG_INFO) {
            let length = usize::from(u16_at(attributes, 0)?).max(4);
            attributes = attributes.get(length.next_multiple_of(4)..)?;
        }
        let info = attributes.get(4..)?;
        // The offsets of `idiag_wqueue`, `tcpi_retransmits`, `tcpi_probes` and `tcpi_last_ack_recv`.
        Some(Self {
            queued: u32_at(response, HEADER_BYTES + 60)?,
            unanswered: *info.get(2)?.max(info.get(3)?),
            since_last_ack: Duration::from_millis(u32_at(info, 56)?.into()),
        })
    }
}

fn request(local: SocketAddr, peer: SocketAddr) -> Vec<u8> {
    let address = |of: SocketAddr| match of {
        SocketAddr::V4(of) => (u128::from(of.ip().to_bits()) << 96).to_be_bytes(),
        SocketAddr::V6(of) => of.ip().octets(),
    };
    let interface = match peer {
        SocketAddr::V4(_) => 0,
        SocketAddr::V6(peer) => peer.scope_id(),
    };
    let family = i32::from(Domain::for_address(local)) as u8;
    [
        &((HEADER_BYTES + REQUEST_BYTES) as u32).to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &[0; 8], // sequence number and port id
        &[family, IPPROTO_TCP, 1 << (INET_DIAG_INFO - 1), 0],
        &[0xff; 4], // any state
        &local.port().to_be_bytes(),
        &peer.port().to_be_bytes(),
        &address(local),
        &address(peer),
        &interface.to_ne_bytes(),
        &[0xff; 8], // any cookie
    ]
    .concat()
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::io::Write as _;
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn peer_that_does_not_read_leaves_bytes_queued_and_still_responds() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut server, peer) = listener.accept().unwrap();
        let local = server.local_addr().unwrap();
        assert_eq!(TcpInfo::of(local, peer).unwrap().queued, 0);
        server.set_nonblocking(true).unwrap();
        while server.write(&[0; 1 << 16]).is_ok() {}
        // A listener on `[::]` sees an IPv4 client under these addresses.
        let mapped = |of: SocketAddr| {
            format!("[::ffff:{}]:{}", of.ip(), of.port())
                .parse()
                .unwrap()
        };
        for (local, peer) in [(local, peer), (mapped(local), mapped(peer))] {
            let info = TcpInfo::of(local, peer).unwrap();
            assert!(info.queued > 0 && info.unanswered <= 1, "{info:?}");
        }
        let nobody = SocketAddr::new(local.ip(), 0);
        TcpInfo::of(nobody, nobody).unwrap_err();
    }
}
