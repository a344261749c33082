//! A message for a message.
//!
//! Answers over UDP are no larger than the client takes, and to other machines no larger than what passes everywhere in one piece. The
//! truncation flag is set whenever an answer was left out, so that the client asks again over TCP.

use hickory_proto::op::{Edns, Message, Metadata, OpCode, ResponseCode};
use hickory_proto::rr::{DNSClass, RecordType};
use hickory_proto::serialize::binary::{BinEncodable, BinEncoder};
use rand::rngs::StdRng;

use super::resolver::{Resolver, Unknown};

/// The size of a header.
const HEADER: usize = 12;
/// The offsets of two counts in a header.
const ANSWER_COUNT: usize = 6;
const AUTHORITY_COUNT: usize = 8;
/// The TC flag, in the third byte of a header.
const TRUNCATED: u8 = 0x02;
/// Bytes in a datagram for a client that names no size.
const DATAGRAM: u16 = 512;
/// Bytes in a datagram that passes in one piece on all usual ways, as agreed at the DNS flag day of 2020.
const DATAGRAM_FAR_MAX: u16 = 1_232;
/// Bytes in a datagram at most: this fits the loopback interface without fragmentation, also over IPv6.
const DATAGRAM_MAX: u16 = 65_487;
/// The smallest record: a name that points back, and an address.
const RECORD_MIN: usize = 16;

/// How a question came.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Way {
    Tcp,
    Udp {
        /// From this machine.
        is_local: bool,
    },
}

/// The answer to a message. None to one that is no question, so that two servers never go on answering each other.
pub(super) fn answer(
    resolver: &Resolver,
    message: &[u8],
    way: Way,
    random: &mut StdRng,
) -> Option<Vec<u8>> {
    let header: &[u8; HEADER] = message.first_chunk()?;
    if header[2] & 0x80 != 0 {
        return None;
    }
    let Ok(request) = Message::from_vec(message) else {
        let id = u16::from_be_bytes([header[0], header[1]]);
        let code = OpCode::from_u8((header[2] >> 3) & 0xf);
        let error = Message::error_msg(id, code, ResponseCode::FormErr);
        return error.to_vec().ok();
    };
    let mut answer = Message::response(request.id, request.op_code);
    answer.metadata = Metadata::response_from_request(&request.metadata);
    // More than one has no meaning, and thousands would fill the answer.
    answer.queries.extend(request.queries.first().cloned());
    let size = size_max(&request, way);
    if let Some(asked) = &request.edns {
        let mut edns = Edns::new();
        // RFC 3225, section 3.
        edns.set_dnssec_ok(asked.flags().dnssec_ok);
        edns.set_max_payload(DATAGRAM_FAR_MAX);
        answer.edns = Some(edns);
    }
    match refusal(&request) {
        Some(code) => answer.metadata.response_code = code,
        // Resolvers then try another server.
        None if resolver.is_corrupt() => answer.metadata.response_code = ResponseCode::ServFail,
        None => {
            let answers_max = match (way, &request.edns) {
                (Way::Udp { .. }, None) => resolver.options.udp_answer_limit,
                _ => usize::from(size) / RECORD_MIN,
            };
            fill(&mut answer, resolver, answers_max, random);
        }
    }
    encode(&answer, size).or_else(|| {
        tracing::warn!(question = ?answer.queries, "cannot encode a DNS response");
        let error = Message::error_msg(request.id, request.op_code, ResponseCode::ServFail);
        error.to_vec().ok()
    })
}

/// The size of the largest response that the client accepts.
pub(crate) fn size_max(request: &Message, way: Way) -> u16 {
    match (way, &request.edns) {
        (Way::Tcp, _) => u16::MAX,
        (Way::Udp { .. }, None) => DATAGRAM,
        (Way::Udp { is_local: true }, Some(edns)) => {
            edns.max_payload().clamp(DATAGRAM, DATAGRAM_MAX)
        }
        (Way::Udp { .. }, Some(edns)) => edns.max_payload().clamp(DATAGRAM, DATAGRAM_FAR_MAX),
    }
}

/// Why a message is no question that is answered here.
fn refusal(request: &Message) -> Option<ResponseCode> {
    if request.edns.as_ref().is_some_and(|edns| edns.version() > 0) {
        return Some(ResponseCode::BADVERS);
    }
    if request.op_code != OpCode::Query {
        return Some(ResponseCode::NotImp);
    }
    let [question] = &request.queries[..] else {
        return Some(ResponseCode::FormErr);
    };
    match (question.query_type(), question.query_class()) {
        (RecordType::AXFR | RecordType::IXFR, _) => Some(ResponseCode::NotImp),
        (_, DNSClass::IN | DNSClass::ANY) => None,
        _ => Some(ResponseCode::Refused),
    }
}

fn fill(answer: &mut Message, resolver: &Resolver, answers_max: usize, random: &mut StdRng) {
    let question = answer.queries[0].clone();
    let is_ours = resolver.options.domain.zone_of(question.name());
    answer.metadata.authoritative = true;
    match resolver.find(&question, answers_max, random) {
        Ok(records) => {
            answer.metadata.truncation = records.is_cut;
            answer.answers = records.answers;
            answer.additionals = records.additionals;
        }
        Err(Unknown::Nothing) => answer.metadata.response_code = ResponseCode::NXDomain,
        Err(Unknown::Foreign) => {
            answer.metadata.authoritative = false;
            answer.metadata.response_code = ResponseCode::Refused;
        }
    }
    // Says how long it may be remembered that there is nothing.
    if answer.answers.is_empty() && answer.metadata.authoritative {
        let mut soa = resolver.soa();
        if !is_ours {
            // A reverse name. Resolvers accept only an SOA record of a zone that contains the name.
            soa.name = question.name().base_name();
        }
        answer.authorities.push(soa);
    }
}

/// Leaves out the records that do not fit.
pub(crate) fn encode(answer: &Message, size: u16) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(usize::from(DATAGRAM));
    let mut encoder = BinEncoder::new(&mut bytes);
    encoder.set_max_size(size);
    answer.emit(&mut encoder).ok()?;
    // The encoder also sets the flag for additional records that do not fit, against RFC 2181, section 9.
    let count = |at: usize| usize::from(u16::from_be_bytes([bytes[at], bytes[at + 1]]));
    let is_whole = count(ANSWER_COUNT) == answer.answers.len()
        && count(AUTHORITY_COUNT) == answer.authorities.len();
    if is_whole && !answer.metadata.truncation {
        bytes[2] &= !TRUNCATED;
    }
    Some(bytes)
}
