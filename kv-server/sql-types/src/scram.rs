//! The stored form of a role's password: a SCRAM-SHA-256 verifier (RFC 5802, section 3) in the text form of RFC 5803.
//!
//! This module is internal: any release may change it.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use sha2::{Digest, Sha256};

use crate::{Error, Result, code};

const PREFIX: &str = "SCRAM-SHA-256$";
const ITERATIONS: u32 = 4096;
/// A login with a password in clear text makes the server compute them.
const ITERATIONS_MAX: u32 = 1_000_000;
const PASSWORD_BYTES_MAX: usize = 1024;

/// HMAC (RFC 2104) with one key.
fn mac(key: &[u8]) -> impl Fn(&[u8]) -> [u8; 32] + use<> {
    let mut block = [0; 64];
    match block.get_mut(..key.len()) {
        Some(start) => start.copy_from_slice(key),
        None => block[..32].copy_from_slice(&Sha256::digest(key)),
    }
    let [inner, outer] =
        [0x36, 0x5c].map(|pad| Sha256::new_with_prefix(block.map(|byte| byte ^ pad)));
    move |message| {
        outer
            .clone()
            .chain_update(inner.clone().chain_update(message).finalize())
            .finalize()
            .into()
    }
}

fn iterations_of(verifier: &str) -> Option<u32> {
    let (parameters, keys) = verifier.strip_prefix(PREFIX)?.split_once('$')?;
    let ((iterations, salt), (stored, server)) =
        (parameters.split_once(':')?, keys.split_once(':')?);
    let lengths =
        [salt, stored, server].map(|text| STANDARD.decode(text).map_or(0, |bytes| bytes.len()));
    iterations
        .parse()
        .ok()
        .filter(|_| matches!(lengths, [(1..), 32, 32]))
}

/// Whether SASLprep (RFC 4013), which clients apply, leaves a password as it is.
fn is_prepared(password: &str) -> bool {
    let is_mapped = |letter| matches!(letter, '\u{ad}' | '\u{34f}' | '\u{1680}' | '\u{1806}' | '\u{180b}'..='\u{180d}' | '\u{200b}'..='\u{200d}' | '\u{2060}' | '\u{fe00}'..='\u{fe0f}' | '\u{feff}');
    unicode_normalization::is_nfkc(password) && !password.contains(is_mapped)
}

/// The verifier of a password. As in PostgreSQL, a password that has the form of one is taken as it is.
pub fn verifier(password: &str, salt: &[u8]) -> Result<String> {
    let is_md5 = password
        .strip_prefix("md5")
        .is_some_and(|hash| hash.len() == 32 && hash.bytes().all(|it| it.is_ascii_hexdigit()));
    match iterations_of(password) {
        _ if password.len() > PASSWORD_BYTES_MAX => {
            return Err(Error::new(
                code::PROGRAM_LIMIT_EXCEEDED,
                format!("a password can have at most {PASSWORD_BYTES_MAX} bytes"),
            ));
        }
        Some(1..=ITERATIONS_MAX) => return Ok(password.to_owned()),
        Some(count) => {
            return Err(Error::unsupported(format_args!(
                "a SCRAM verifier with {count} iterations"
            )));
        }
        None if is_md5 => {
            return Err(Error::unsupported("an MD5 password")
                .hint("Give the password itself, or a SCRAM verifier."));
        }
        None if !is_prepared(password) => {
            return Err(
                Error::unsupported("a password that Unicode normalization changes")
                    .hint("Set it with psql's \\password."),
            );
        }
        None => {}
    }
    let sign = mac(password.as_bytes());
    let mut last = sign(&[salt, &1_u32.to_be_bytes()].concat());
    let mut salted = last;
    for _ in 1..ITERATIONS {
        last = sign(&last);
        salted
            .iter_mut()
            .zip(last)
            .for_each(|(sum, byte)| *sum ^= byte);
    }
    let sign = mac(&salted);
    let [salt, stored, server] = [
        salt,
        &Sha256::digest(sign(b"Client Key")),
        &sign(b"Server Key"),
    ]
    .map(|bytes| STANDARD.encode(bytes));
    Ok(format!("{PREFIX}{ITERATIONS}:{salt}${stored}:{server}"))
}
