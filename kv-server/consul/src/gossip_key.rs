//! Applies `encrypt` and `serf_lan_allowed_cidrs` to client agents, which use the HTTP API in place of gossip.
//!
//! On each new connection an agent sends a nonce to [`CHALLENGE`]. The server responds with its own challenge, and with a tag of both that
//! proves its key. The agent then sends its tag of the challenge in [`PROOF`], with every request. A challenge holds for one source
//! address, until the server restarts.

use std::net::IpAddr;
use std::sync::OnceLock;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use http::{HeaderMap, HeaderName, HeaderValue};
use multiraft::transport::PeerAccess;

use crate::answer::Failure;

/// GET with `?nonce=` returns the challenge, a space, and the server's tag.
pub(crate) const CHALLENGE: &str = "/v1/flotilla/agent/challenge";
/// The agent's tag; empty without a key. Older agents do not send this header.
pub(crate) const PROOF: HeaderName = HeaderName::from_static("x-flotilla-proof");

const REMEDY: &str = "the same `encrypt` key; give all servers and client agents the same one";

fn of_agent(challenge: &str) -> String {
    format!("flotilla agent {challenge}")
}

fn of_server(challenge: &str, nonce: &str) -> String {
    format!("flotilla server {challenge} {nonce}")
}

fn sign(access: &PeerAccess, message: &str) -> String {
    let tag = (access.secret.as_ref()).map(|secret| secret.sign(message.as_bytes()));
    BASE64_URL_SAFE_NO_PAD.encode(tag.unwrap_or_default())
}

fn accepts(access: &PeerAccess, message: &str, tag: &[u8]) -> bool {
    let secret = access.secret.as_ref().filter(|_| access.requires_secret());
    secret.is_none_or(|secret| {
        let tag = BASE64_URL_SAFE_NO_PAD.decode(tag).unwrap_or_default();
        secret.verifies(message.as_bytes(), &tag)
    })
}

/// A random text that needs no escaping.
pub(crate) fn nonce() -> Result<String, String> {
    let mut bytes = [0; 24];
    getrandom::fill(&mut bytes).map_err(|error| format!("no random numbers: {error}"))?;
    Ok(BASE64_URL_SAFE_NO_PAD.encode(bytes))
}

/// The agent's [`PROOF`] for the response to its `nonce`.
///
/// # Errors
/// The server has not proved the key.
pub(crate) fn prove(
    access: &PeerAccess,
    nonce: &str,
    response: &str,
) -> Result<HeaderValue, String> {
    let (challenge, tag) = response.split_once(' ').unwrap_or_default();
    if !accepts(access, &of_server(challenge, nonce), tag.as_bytes()) {
        return Err(format!("the server has not proved {REMEDY}"));
    }
    Ok(HeaderValue::try_from(sign(access, &of_agent(challenge))).expect("base64 is ASCII"))
}

/// A server's side.
#[derive(Default)]
pub(crate) struct Challenges(OnceLock<Result<String, String>>);

impl Challenges {
    fn challenge(&self, from: Option<IpAddr>) -> Result<String, Failure> {
        let own = self.0.get_or_init(nonce).as_ref();
        let own = own.map_err(|error| Failure::internal(error.clone()))?;
        Ok(format!(
            "{own}/{}",
            from.map(|ip| ip.to_string()).unwrap_or_default()
        ))
    }

    /// The response of [`CHALLENGE`].
    pub(crate) fn respond(
        &self,
        access: &PeerAccess,
        from: Option<IpAddr>,
        nonce: &str,
    ) -> Result<String, Failure> {
        let challenge = self.challenge(from)?;
        let tag = sign(access, &of_server(&challenge, nonce));
        Ok(format!("{challenge} {tag}"))
    }

    /// Checks a request of a client agent. An older agent cannot prove the key, so it stays for as long as its node `is_alive`.
    ///
    /// # Errors
    /// 403.
    pub(crate) fn check(
        &self,
        access: &PeerAccess,
        from: Option<IpAddr>,
        headers: &HeaderMap,
        is_alive: &dyn Fn() -> bool,
    ) -> Result<(), Failure> {
        if let Some(from) = from.filter(|from| !access.allows_source(*from)) {
            return Err(outside(&from.to_string()));
        }
        let is_admitted = match headers.get(PROOF) {
            _ if !access.requires_secret() => true,
            Some(tag) => accepts(access, &of_agent(&self.challenge(from)?), tag.as_bytes()),
            None => is_alive(),
        };
        match is_admitted {
            true => Ok(()),
            false => Err(Failure::forbidden(format!(
                "flotilla: this client agent has not proved {REMEDY}, and upgrade older agents"
            ))),
        }
    }
}

/// Checks the address that an agent registers for its node.
///
/// # Errors
/// 403.
pub(crate) fn check_address(access: &PeerAccess, address: &str) -> Result<(), Failure> {
    match access.networks.is_empty() || address.parse().is_ok_and(|ip| access.allows(ip)) {
        true => Ok(()),
        false => Err(outside(address)),
    }
}

fn outside(address: &str) -> Failure {
    Failure::forbidden(format!(
        "flotilla: the client agent's address {address} is outside serf_lan_allowed_cidrs"
    ))
}

#[cfg(test)]
mod tests {
    use multiraft::transport::Secret;

    use super::*;

    #[test]
    fn proof_holds_for_one_key_address_and_run_of_a_server() {
        let access = |key: &str| PeerAccess {
            secret: Some(Secret::new(key.as_bytes())),
            is_secret_optional: false,
            networks: vec!["10.0.0.0/8".parse().unwrap()],
        };
        let (server, right, wrong) = (Challenges::default(), access("right"), access("wrong"));
        let proof = |from: &str| {
            let response = server.respond(&right, from.parse().ok(), "n").unwrap();
            assert!(prove(&wrong, "n", &response).is_err());
            assert!(prove(&right, "another", &response).is_err());
            HeaderMap::from_iter([(PROOF, prove(&right, "n", &response).unwrap())])
        };
        let admits = |server: &Challenges, access, from: &str, headers: &HeaderMap, is_alive| {
            (server.check(access, from.parse().ok(), headers, &|| is_alive)).is_ok()
        };
        let headers = proof("10.0.0.1");
        assert!(admits(&server, &right, "10.0.0.1", &headers, false));
        assert!(!admits(&server, &wrong, "10.0.0.1", &headers, true));
        assert!(!admits(&server, &right, "10.0.0.2", &headers, true));
        assert!(!admits(
            &Challenges::default(),
            &right,
            "10.0.0.1",
            &headers,
            true
        ));
        assert!(!admits(
            &server,
            &right,
            "11.0.0.1",
            &proof("11.0.0.1"),
            true
        ));
        for is_alive in [false, true] {
            let of_older_agent = HeaderMap::new();
            assert_eq!(
                admits(&server, &right, "10.0.0.1", &of_older_agent, is_alive),
                is_alive
            );
        }
    }
}
