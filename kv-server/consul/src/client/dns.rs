//! The client agent's DNS: a server resolves the names of the domain, and `recursors` resolve all others, also as targets of a CNAME.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use hickory_proto::op::{Message, MessageType, Metadata, ResponseCode};
use hickory_proto::rr::{Name, RData, RecordType};
use http::Method;
use prost::Message as _;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;
use tracing::debug;

use super::Client;
use crate::dns::remote::Query;
use crate::dns::{Options, Way, encode, size_max};
use crate::protocol;

/// For the server, and for each recursor. Resolvers give up after five seconds.
const TIMEOUT: Duration = Duration::from_secs(2);
const DNS_PORT: u16 = 53;
/// The RA flag and the response code, in the fourth byte of a header.
const RECURSION_AVAILABLE: u8 = 0x80;
const CODE: u8 = 0x0f;

/// The settings of the agent's DNS.
pub(super) struct Dns {
    pub(super) options: Options,
    pub(super) recursors: Vec<SocketAddr>,
}

/// Reads an entry of `recursors`.
pub(super) fn recursor(entry: &str) -> Result<SocketAddr, String> {
    let bare = entry
        .trim_matches(['[', ']'])
        .parse()
        .map(|ip| SocketAddr::new(ip, DNS_PORT));
    let address = bare.or_else(|_| entry.parse());
    address.map_err(|_| format!("recursors: {entry:?} is not an IP address, or one with a port"))
}

fn has_code(response: &[u8], codes: &[ResponseCode]) -> bool {
    let code = response.get(3).map(|flags| flags & CODE);
    codes.iter().any(|one| code == Some(one.low()))
}

impl Client {
    /// The response to a query; none for a message that is not one.
    pub(super) async fn resolve(&self, message: Vec<u8>, way: Way) -> Option<Vec<u8>> {
        let Dns { options, recursors } = &self.dns;
        let request = Message::from_vec(&message).ok();
        if request
            .as_ref()
            .is_some_and(|request| request.message_type != MessageType::Query)
        {
            return None;
        }
        let name = request.as_ref().and_then(|request| request.queries.first());
        let foreign = name
            .map(|query| query.name())
            .filter(|name| !recursors.is_empty() && !options.domain.zone_of(name));
        let is_reverse = |name: &Name| {
            name.iter()
                .next_back()
                .is_some_and(|top| top.eq_ignore_ascii_case(b"arpa"))
        };
        let mut response = None;
        if foreign.is_none_or(is_reverse) {
            let query = Query::new(message.clone(), way, options).encode_to_vec();
            let token = self.tokens.dns();
            let called = timeout(
                TIMEOUT,
                self.call(Method::POST, protocol::DNS, &token, query),
            )
            .await;
            response = called.ok().and_then(Result::ok).map(Vec::from);
        }
        // The catalog knows only the addresses of its own nodes and services.
        let is_final = |response: &Vec<u8>| has_code(response, &[ResponseCode::NoError]);
        if foreign.is_some() && !response.as_ref().is_some_and(is_final) {
            response = recurse(recursors, &message, way).await;
        } else if let (Some(request), Some(own)) = (&request, &mut response)
            && !recursors.is_empty()
            && let Some(completed) = Box::pin(self.dns.follow_alias(request, own, way)).await
        {
            *own = completed;
        }
        let mut response = response.or_else(|| server_failure(&request?))?;
        *response.get_mut(3)? |= if recursors.is_empty() {
            0
        } else {
            RECURSION_AVAILABLE
        };
        Some(response)
    }
}

impl Dns {
    /// Adds the recursors' records to a response that ends in a CNAME outside the domain, because stub resolvers do not follow it. Returns
    /// `None` for other responses.
    async fn follow_alias(&self, request: &Message, response: &[u8], way: Way) -> Option<Vec<u8>> {
        let kind = request.queries.first()?.query_type();
        let mut response = Message::from_vec(response).ok()?;
        let RData::CNAME(target) = &response.answers.last()?.data else {
            return None;
        };
        if !matches!(kind, RecordType::A | RecordType::AAAA)
            || self.options.domain.zone_of(&target.0)
        {
            return None;
        }
        let mut query = request.clone();
        query.metadata.recursion_desired = true;
        query.queries.first_mut()?.set_name(target.0.clone());
        let found = recurse(&self.recursors, &query.to_vec().ok()?, way).await;
        // Without the recursors, a full resolver can still follow the CNAME.
        let found = Message::from_vec(&found?).ok()?;
        response.metadata.truncation |= found.metadata.truncation;
        response.answers.extend(found.answers);
        encode(&response, size_max(request, way))
    }
}

fn server_failure(request: &Message) -> Option<Vec<u8>> {
    let mut response = Message::response(request.id, request.op_code);
    response.metadata = Metadata::response_from_request(&request.metadata);
    response.metadata.response_code = ResponseCode::ServFail;
    response.queries.extend(request.queries.first().cloned());
    response.to_vec().ok()
}

async fn recurse(recursors: &[SocketAddr], query: &[u8], way: Way) -> Option<Vec<u8>> {
    for recursor in recursors {
        match timeout(TIMEOUT, exchange(*recursor, query, way)).await {
            Ok(Ok(response))
                if !has_code(&response, &[ResponseCode::ServFail, ResponseCode::Refused]) =>
            {
                return Some(response);
            }
            outcome => {
                debug!(%recursor, error = ?outcome.map(Result::err), "a DNS recursor has not resolved a query")
            }
        }
    }
    None
}

/// Uses the client's transport, so that the response fits it.
async fn exchange(recursor: SocketAddr, query: &[u8], way: Way) -> io::Result<Vec<u8>> {
    if way == Way::Tcp {
        let mut socket = TcpStream::connect(recursor).await?;
        let length = u16::try_from(query.len()).map_err(io::Error::other)?;
        socket
            .write_all(&[&length.to_be_bytes(), query].concat())
            .await?;
        let mut response = vec![0; socket.read_u16().await?.into()];
        socket.read_exact(&mut response).await?;
        return Ok(response);
    }
    let any: IpAddr = if recursor.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(recursor).await?;
    socket.send(query).await?;
    let mut response = Vec::with_capacity(u16::MAX.into());
    // The first two bytes are the id.
    while response.get(..2) != query.get(..2) {
        response.clear();
        socket.recv_buf(&mut response).await?;
    }
    Ok(response)
}
