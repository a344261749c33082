//! The server side of SCRAM-SHA-256 (RFC 5802 and 7677), without IO and without channel binding.

pub(crate) mod client;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flotilla_sql_types::{Error, Result, utf8};
use hmac_sha256::{HMAC, Hash};

use crate::decode::violation;

pub(crate) const MECHANISM: &str = "SCRAM-SHA-256";

/// The stored form of a password.
pub(crate) struct Verifier {
    iterations: u32,
    /// In base64.
    salt: String,
    stored_key: [u8; 32],
    server_key: [u8; 32],
}

impl Verifier {
    /// Parses the form of RFC 5803.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (parameters, keys) = text.strip_prefix("SCRAM-SHA-256$")?.split_once('$')?;
        let (iterations, salt) = parameters.split_once(':')?;
        let (stored_key, server_key) = keys.split_once(':')?;
        Some(Self {
            iterations: iterations.parse().ok()?,
            salt: salt.to_owned(),
            stored_key: key(stored_key)?,
            server_key: key(server_key)?,
        })
    }

    /// A verifier for an unknown user, which no password matches. All members derive the same salt, as for a real user.
    pub(crate) fn decoy(&self, user: &str) -> Self {
        Self {
            iterations: self.iterations,
            salt: STANDARD.encode(&HMAC::mac(format!("\0{user}"), self.stored_key)[..16]),
            stored_key: [0; 32],
            server_key: [0; 32],
        }
    }
}

/// An exchange that waits for the client's proof.
pub(crate) struct Exchange {
    verifier: Verifier,
    /// The client's final message up to its proof.
    expected: String,
    client_first: String,
    /// The server-first-message.
    pub(crate) challenge: String,
}

impl Exchange {
    /// Answers the client-first-message. As in PostgreSQL, the user name in it is ignored.
    pub(crate) fn start(verifier: Verifier, first: &[u8], server_nonce: &str) -> Result<Self> {
        let (header, bare) = match utf8(first)?.split_at_checked(3) {
            Some((header @ ("n,," | "y,,"), bare)) => (header, bare),
            _ => {
                return Err(Error::unsupported(
                    "SCRAM with channel binding or an authorization identity",
                ));
            }
        };
        let mut attributes = bare.split(',');
        let mut next = |name| attributes.next()?.strip_prefix(name);
        let nonce = next("n=").and(next("r="));
        let nonce = nonce.filter(|nonce| nonce.bytes().all(|byte| byte.is_ascii_graphic()));
        let nonce = format!("{}{server_nonce}", nonce.ok_or_else(malformed)?);
        Ok(Self {
            expected: format!("c={},r={nonce}", STANDARD.encode(header)),
            client_first: bare.to_owned(),
            challenge: format!("r={nonce},s={},i={}", verifier.salt, verifier.iterations),
            verifier,
        })
    }

    /// Checks the client-final-message. Returns the server-final-message, or `None` for a wrong password.
    pub(crate) fn finish(&self, last: &[u8]) -> Result<Option<String>> {
        let (start, proof) = utf8(last)?.rsplit_once(",p=").ok_or_else(malformed)?;
        let extensions = start.strip_prefix(&self.expected);
        extensions
            .filter(|rest| rest.is_empty() || rest.starts_with(','))
            .ok_or_else(malformed)?;
        let proof = key(proof).ok_or_else(malformed)?;
        let signed = format!("{},{},{start}", self.client_first, self.challenge);
        let signature = HMAC::mac(&signed, self.verifier.stored_key);
        let client_key: [u8; 32] = std::array::from_fn(|at| proof[at] ^ signature[at]);
        Ok(
            are_equal(&Hash::hash(&client_key), &self.verifier.stored_key).then(|| {
                format!(
                    "v={}",
                    STANDARD.encode(HMAC::mac(&signed, self.verifier.server_key))
                )
            }),
        )
    }
}

/// Compares in constant time.
pub(crate) fn are_equal(a: &[u8; 32], b: &[u8; 32]) -> bool {
    let differences = a.iter().zip(b).map(|(a, b)| a ^ b);
    differences.fold(0, |all, one| std::hint::black_box(all | one)) == 0
}

fn key(text: &str) -> Option<[u8; 32]> {
    STANDARD.decode(text).ok()?.try_into().ok()
}

fn malformed() -> Error {
    violation("malformed SCRAM message")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example of RFC 7677, section 3, whose password is `pencil`.
    const VERIFIER: &str = "SCRAM-SHA-256$4096:W22ZaJ0SNY7soEsUEjb6gQ==$WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=:wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU=";
    const LAST: &str = "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";

    fn start(verifier: Verifier) -> Exchange {
        let first = b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO";
        Exchange::start(verifier, first, "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0").unwrap()
    }

    #[test]
    fn only_the_right_proof_for_this_exchange_is_accepted() {
        let exchange = start(Verifier::parse(VERIFIER).unwrap());
        let accepted = exchange.finish(LAST.as_bytes()).unwrap();
        assert_eq!(
            accepted.unwrap(),
            "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="
        );
        let finish = |from, to| exchange.finish(LAST.replace(from, to).as_bytes());
        assert_eq!(finish("p=d", "p=e").unwrap(), None);
        assert!(finish("$k0", "$k1").is_err() && finish("biws", "eSws").is_err());
        let decoy = start(exchange.verifier.decoy("nobody"));
        assert_eq!(decoy.challenge.len(), exchange.challenge.len());
        assert_eq!(decoy.finish(LAST.as_bytes()).unwrap(), None);
    }
}
