//! Password hashes and HMAC of pgcrypto, and the name-based UUIDs of uuid-ossp.

use base64::engine::general_purpose::{GeneralPurpose, NO_PAD};
use base64::{Engine, alphabet};
use blowfish::Blowfish;
use md5::{Digest, Md5};

use super::binary::digest;
use super::call::{Builtin, Call, invalid, scalar, text};
use crate::{Error, Result, Value, budget};

static BCRYPT: GeneralPurpose = GeneralPurpose::new(
    &alphabet::BCRYPT,
    NO_PAD.with_decode_allow_trailing_bits(true),
);
const CRYPT_DIGITS: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
/// bcrypt ignores the rest of a password.
const KEY_BYTES_MAX: usize = 72;

pub(super) static BUILTINS: &[Builtin] = &[
    scalar("crypt(text, text) text", |c| {
        let (password, setting) = (c.text(0)?.as_bytes(), c.text(1)?);
        text(
            &match (setting.strip_prefix("$2a$"), setting.strip_prefix("$1$")) {
                (Some(rest), _) => bcrypt(password, rest)?,
                (_, Some(rest)) => md5_crypt(password, rest)?,
                _ if setting.len() < 2 => return Err(invalid("invalid salt")),
                _ => return Err(other_algorithm()),
            },
        )
    }),
    scalar("gen_salt(text) text; gen_salt(text, int4) text", salt).volatile(),
    scalar("hmac(text|bytea, text|bytea, text) bytea", hmac),
    scalar("uuid_generate_v3 uuid_generate_v5(uuid, text) uuid", |c| {
        let Value::Uuid(mut uuid) = c.values[0] else {
            return Err(c.mismatch());
        };
        let (version, algorithm) = if c.name.ends_with('3') {
            (0x30, "md5")
        } else {
            (0x50, "sha1")
        };
        let hashed = hash(algorithm, &uuid, c.text(1)?.as_bytes())?;
        uuid.copy_from_slice(&hashed[..16]);
        (uuid[6], uuid[8]) = (uuid[6] & 0x0F | version, uuid[8] & 0x3F | 0x80);
        Ok(Value::Uuid(uuid))
    }),
    scalar("uuid_nil() uuid", |_| Ok(Value::Uuid([0; 16]))),
    // RFC 9562, section 6.6.
    scalar(
        "uuid_ns_dns uuid_ns_url uuid_ns_oid uuid_ns_x500() uuid",
        |c| {
            let mut uuid = 0x6ba7_b810_9dad_11d1_80b4_00c0_4fd4_30c8_u128.to_be_bytes();
            uuid[3] += match c.name {
                "uuid_ns_dns" => 0,
                "uuid_ns_url" => 1,
                "uuid_ns_oid" => 2,
                _ => 4,
            };
            Ok(Value::Uuid(uuid))
        },
    ),
];

fn other_algorithm() -> Error {
    Error::unsupported("a password hash other than bcrypt ($2a$) and MD5 ($1$)")
        .hint("Use gen_salt('bf').")
}

fn hash(algorithm: &str, first: &[u8], second: &[u8]) -> Result<Vec<u8>> {
    let value = digest(algorithm, &[first, second].concat())?;
    Ok(value.as_bytes().unwrap_or_default().to_vec())
}

/// RFC 2104.
fn hmac(c: &Call<'_>) -> Result<Value> {
    let input = |at| c.text(at).map(str::as_bytes).or_else(|_| c.bytes(at));
    let algorithm = &*c.text(2)?.to_ascii_lowercase();
    let block = if matches!(algorithm, "sha384" | "sha512") {
        128
    } else {
        64
    };
    let mut key = match input(1)? {
        long if long.len() > block => hash(algorithm, long, &[])?,
        short => short.to_vec(),
    };
    key.resize(block, 0);
    let padded = |pad: u8| key.iter().map(|byte| byte ^ pad).collect::<Vec<_>>();
    let inner = hash(algorithm, &padded(0x36), input(0)?)?;
    Ok(Value::bytes(&hash(algorithm, &padded(0x5c), &inner)?))
}

/// Digits of six bits, the lowest first.
fn crypt_digits(bits: u64, count: usize) -> impl Iterator<Item = char> {
    (0..count).map(move |at| CRYPT_DIGITS[(bits >> (6 * at) & 63) as usize].into())
}

fn salt(c: &Call<'_>) -> Result<Value> {
    let random = || c.context.host.random();
    text(
        &match (&*c.text(0)?.to_ascii_lowercase(), c.int_or(1, 0)?) {
            ("bf", cost @ (0 | 4..=31)) => {
                let salt = BCRYPT.encode([random(), random()].map(u64::to_be_bytes).as_flattened());
                format!("$2a${:02}${salt}", if cost == 0 { 6 } else { cost })
            }
            ("md5", 0 | 1000) => "$1$".chars().chain(crypt_digits(random(), 8)).collect(),
            ("bf" | "md5", _) => return Err(invalid("gen_salt: Incorrect number of rounds")),
            ("des" | "xdes", _) => return Err(other_algorithm()),
            _ => return Err(invalid("gen_salt: Unknown salt algorithm")),
        },
    )
}

/// Provos and Mazières, "A Future-Adaptable Password Scheme". The setting starts with the cost.
fn bcrypt(password: &[u8], setting: &str) -> Result<String> {
    let parsed = setting.split_once('$').and_then(|(digits, rest)| {
        let cost = (4..=31).find(|cost| format!("{cost:02}") == digits)?;
        Some((cost, BCRYPT.decode(rest.get(..22)?).ok()?))
    });
    let (cost, salt): (u32, _) = parsed.ok_or_else(|| invalid("invalid salt"))?;
    let key: Vec<u8> = password
        .iter()
        .copied()
        .chain([0])
        .take(KEY_BYTES_MAX)
        .collect();
    let mut cipher = Blowfish::bc_init_state();
    cipher.salted_expand_key(&salt, &key);
    for _ in 0..1_u32 << cost {
        budget::check()?;
        cipher.bc_expand_key(&key);
        cipher.bc_expand_key(&salt);
    }
    let mut hashed = Vec::new();
    for block in b"OrpheanBeholderScryDoubt".as_chunks::<4>().0.chunks(2) {
        let words = [block[0], block[1]].map(u32::from_be_bytes);
        let words = (0..64).fold(words, |words, _| cipher.bc_encrypt(words));
        hashed.extend_from_slice(words.map(u32::to_be_bytes).as_flattened());
    }
    Ok(format!(
        "$2a${cost:02}${}{}",
        BCRYPT.encode(&salt[..]),
        BCRYPT.encode(&hashed[..23])
    ))
}

/// The MD5 scheme of Unix's `crypt`. The setting starts with the salt.
fn md5_crypt(password: &[u8], setting: &str) -> Result<String> {
    let name = setting[..setting.floor_char_boundary(8)]
        .split('$')
        .next()
        .unwrap_or_default();
    let (salt, md5) = (name.as_bytes(), |parts: &[&[u8]]| {
        Md5::digest(parts.concat())
    });
    let mut tail: Vec<u8> = md5(&[password, salt, password])
        .iter()
        .copied()
        .cycle()
        .take(password.len())
        .collect();
    let lengths = (0..usize::BITS)
        .map(|shift| password.len() >> shift)
        .take_while(|rest| *rest > 0);
    tail.extend(lengths.map(|rest| if rest & 1 == 1 { 0 } else { password[0] }));
    let mut sum = md5(&[password, b"$1$", salt, &tail]);
    for round in 0..1000 {
        budget::spend(4 * (budget::STEP + password.len()))?;
        let (first, last) = if round % 2 == 1 {
            (password, &sum[..])
        } else {
            (&sum[..], password)
        };
        sum = md5(&[
            first,
            if round % 3 == 0 { &[] } else { salt },
            if round % 7 == 0 { &[] } else { password },
            last,
        ]);
    }
    let mut out = format!("$1${name}$");
    for group in [0_usize, 6, 12, 1, 7, 13, 2, 8, 14, 3, 9, 15, 4, 10, 5, 11].chunks(3) {
        let bits = group
            .iter()
            .fold(0, |bits, at| bits << 8 | u64::from(sum[*at]));
        out.extend(crypt_digits(bits, group.len() + 1));
    }
    Ok(out)
}
