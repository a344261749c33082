//! The client side of SCRAM-SHA-256, for `flotilla sql`. Passwords are used as they are, without SASLprep.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hmac_sha256::{HMAC, Hash};

use super::{are_equal, key};

/// More iterations than this would keep the client busy for minutes.
const ITERATIONS_MAX: u32 = 1_000_000;

/// One login: send [`Self::first`], then [`Self::prove`], and check the server with [`Self::is_verified`].
pub struct ScramClient {
    user: &'static str,
    nonce: String,
    server_signature: Option<[u8; 32]>,
}

impl ScramClient {
    /// The name of the SASL mechanism.
    pub const MECHANISM: &str = super::MECHANISM;

    /// Starts a login. `random` must be unpredictable. The user is that of the startup message.
    pub fn new(random: [u8; 18]) -> Self {
        Self {
            user: "",
            nonce: STANDARD.encode(random),
            server_signature: None,
        }
    }

    /// The client-first-message.
    pub fn first(&self) -> String {
        format!("n,,n={},r={}", self.user, self.nonce)
    }

    /// The client-final-message, or `None` if `challenge` is not a valid server-first-message of this login.
    pub fn prove(&mut self, password: &str, challenge: &str) -> Option<String> {
        let mut attributes = challenge.split(',');
        let mut next = |name| attributes.next()?.strip_prefix(name);
        let nonce = next("r=").filter(|nonce| nonce.starts_with(&self.nonce))?;
        let salt = STANDARD.decode(next("s=")?).ok()?;
        let iterations = next("i=")?
            .parse()
            .ok()
            .filter(|count| (1..=ITERATIONS_MAX).contains(count))?;
        let mut round = HMAC::mac([&salt[..], &[0, 0, 0, 1]].concat(), password);
        let mut salted = round;
        for _ in 1..iterations {
            round = HMAC::mac(round, password);
            salted = xor(&salted, &round);
        }
        let start = format!("c=biws,r={nonce}");
        let signed = format!("n={},r={},{challenge},{start}", self.user, self.nonce);
        self.server_signature = Some(HMAC::mac(&signed, HMAC::mac("Server Key", salted)));
        let client_key = HMAC::mac("Client Key", salted);
        let proof = xor(&client_key, &HMAC::mac(&signed, Hash::hash(&client_key)));
        Some(format!("{start},p={}", STANDARD.encode(proof)))
    }

    /// Whether the server-final-message proves that the server has the user's verifier.
    pub fn is_verified(&self, last: &str) -> bool {
        let signature = last
            .strip_prefix("v=")
            .and_then(|rest| key(rest.split(',').next()?));
        signature
            .zip(self.server_signature)
            .is_some_and(|(a, b)| are_equal(&a, &b))
    }
}

fn xor(a: &[u8; 32], b: &[u8; 32]) -> [u8; 32] {
    std::array::from_fn(|at| a[at] ^ b[at])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_follows_rfc_7677_and_refuses_other_exchanges() {
        let nonce = "rOprNGfwEbeRWgbNEkqO".to_owned();
        let challenge =
            format!("r={nonce}%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096");
        let signature = "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=";
        let mut client = ScramClient {
            user: "user",
            nonce,
            server_signature: None,
        };
        assert!(!client.is_verified(signature));
        for (from, to) in [
            ("r=r", "r=x"),
            ("4096", "0"),
            ("4096", "4000000000"),
            (",s=", ",t="),
        ] {
            assert_eq!(client.prove("pencil", &challenge.replace(from, to)), None);
        }
        let last = client.prove("pencil", &challenge).unwrap();
        assert!(last.ends_with(",p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="));
        assert!(client.is_verified(signature));
        assert!(!client.is_verified(&signature.replace("6r", "7r")));
    }
}
