//! A UDP socket that responds from the address that the client sent its query to (RFC 2181, section 4.1).
//!
//! On a wildcard socket the kernel chooses the source address by the route to the client, and resolvers drop a response from an address
//! that they did not query. So such a socket reads each query's destination with `IP_PKTINFO`, and sets it as the response's source.

use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr, UdpSocket as StdUdpSocket};
use std::slice::{Chunks, from_mut};

use quinn_udp::{RecvMeta, Transmit, UdpSocketState};
use tokio::io::Interest;
use tokio::net::UdpSocket;

/// The size of a receive buffer. The kernel may coalesce several datagrams of one client into it.
pub(super) const BUFFER_BYTES: usize = 64 << 10;

/// The two ends of an exchange.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ends {
    pub(super) client: SocketAddr,
    /// None if the socket has only one address.
    local: Option<IpAddr>,
}

/// A bound socket that no runtime polls yet.
pub(super) struct Bound {
    socket: StdUdpSocket,
    wildcard: Option<UdpSocketState>,
}

impl Bound {
    pub(super) fn new(socket: StdUdpSocket) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        let is_wildcard = socket.local_addr()?.ip().is_unspecified();
        let wildcard = is_wildcard.then(|| UdpSocketState::new((&socket).into()));
        let wildcard = wildcard.transpose()?;
        Ok(Self { socket, wildcard })
    }

    /// Registers the socket with the current runtime.
    pub(super) fn register(self) -> io::Result<Socket> {
        Ok(Socket {
            socket: UdpSocket::from_std(self.socket)?,
            wildcard: self.wildcard,
        })
    }
}

pub(super) struct Socket {
    socket: UdpSocket,
    wildcard: Option<UdpSocketState>,
}

impl Socket {
    /// Waits for one or more datagrams of one client.
    pub(super) async fn receive<'a>(
        &self,
        buffer: &'a mut [u8],
    ) -> io::Result<(Chunks<'a, u8>, Ends)> {
        let Some(state) = &self.wildcard else {
            let (length, client) = self.socket.recv_from(buffer).await?;
            let local = None;
            return Ok((
                buffer[..length].chunks(BUFFER_BYTES),
                Ends { client, local },
            ));
        };
        let mut meta = RecvMeta::default();
        let receive = || {
            let buffers = &mut [IoSliceMut::new(&mut *buffer)];
            state.recv((&self.socket).into(), buffers, from_mut(&mut meta))
        };
        self.socket.async_io(Interest::READABLE, receive).await?;
        let (client, local) = (meta.addr, meta.dst_ip);
        // The stride of an empty datagram is zero.
        Ok((
            buffer[..meta.len].chunks(meta.stride.max(1)),
            Ends { client, local },
        ))
    }

    pub(super) async fn send(&self, response: &[u8], ends: Ends) -> io::Result<()> {
        let Some(state) = &self.wildcard else {
            return self.socket.send_to(response, ends.client).await.map(drop);
        };
        let transmit = Transmit {
            destination: ends.client,
            ecn: None,
            contents: response,
            segment_size: None,
            src_ip: ends.local,
        };
        let send = || state.try_send((&self.socket).into(), &transmit);
        self.socket.async_io(Interest::WRITABLE, send).await
    }
}
