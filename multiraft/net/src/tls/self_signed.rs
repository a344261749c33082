//! A certificate that nobody else signed: traffic is encrypted, and nobody is who he says.

use std::fs;
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair, KeyUsagePurpose};

use super::KeyPairFiles;
use super::certificate::validity_of;
use super::files::{certificates, private_key};

/// What a certificate is made again for in the last hours of its life, at a start.
const LEFT_MIN: Duration = Duration::from_secs(24 * 3_600);
/// Clocks differ.
const BEFORE: Duration = Duration::from_secs(3_600);

/// The certificate in `dir` for `hosts`, names or addresses. It is made when there is none, when it cannot be used, or when
/// it soon ends; a client may keep it as the authority that it trusts, so otherwise it stays.
///
/// # Errors
/// When it cannot be made or written.
pub fn self_signed(
    dir: &Path,
    hosts: &[String],
    valid_for: Duration,
) -> Result<KeyPairFiles, String> {
    renew(dir, hosts, valid_for, now())
        .map_err(|error| format!("cannot create a certificate in {}: {error}", dir.display()))?;
    Ok(files_in(dir))
}

fn files_in(dir: &Path) -> KeyPairFiles {
    KeyPairFiles {
        cert: dir.join("cert.pem"),
        key: dir.join("key.pem"),
    }
}

/// The period in which a start keeps the certificate in `dir`; `None` if it or its key is unusable.
fn period(dir: &Path) -> Option<Range<SystemTime>> {
    let files = files_in(dir);
    private_key(&files.key).ok()?;
    let [from, until] = validity_of(certificates(&files.cert).ok()?.first()?)?;
    Some(SystemTime::UNIX_EPOCH + from..SystemTime::UNIX_EPOCH + until - LEFT_MIN)
}

/// The date may be wrong, so a replaced certificate stays in `replaced/N`, and returns when the date is within its period again.
fn renew(
    dir: &Path,
    hosts: &[String],
    valid_for: Duration,
    now: SystemTime,
) -> Result<(), Box<dyn std::error::Error>> {
    if let Some(current) = period(dir) {
        if current.contains(&now) {
            return Ok(());
        }
        let slot = |number: usize| dir.join("replaced").join(number.to_string());
        let replaced: Vec<_> = (0..).map_while(|number| period(&slot(number))).collect();
        if !replaced.contains(&current) {
            copy(dir, &slot(replaced.len()))?;
        }
        match replaced.iter().position(|period| period.contains(&now)) {
            Some(number) => return Ok(copy(&slot(number), dir)?),
            // Clients whose date is right still accept it.
            None if now < current.start => return Ok(()),
            None => {}
        }
    }
    make(dir, hosts, valid_for, now)
}

#[expect(
    clippy::disallowed_methods,
    reason = "the life of a certificate is counted in calendar time"
)]
fn now() -> SystemTime {
    SystemTime::now()
}

fn make(
    dir: &Path,
    hosts: &[String],
    valid_for: Duration,
    now: SystemTime,
) -> Result<(), Box<dyn std::error::Error>> {
    let key = KeyPair::generate()?;
    let mut params = CertificateParams::new(hosts.to_vec())?;
    params.not_before = (now - BEFORE).into();
    params.not_after = (now + valid_for).into();
    params
        .distinguished_name
        .push(DnType::OrganizationName, "flotilla");
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    let certificate = params.self_signed(&key)?;
    Ok(store(dir, &key.serialize_pem(), &certificate.pem())?)
}

#[expect(
    clippy::disallowed_methods,
    reason = "certificates are no data of the store: no simulator and no recovery knows them"
)]
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let KeyPairFiles { cert, key } = files_in(from);
    store(to, &fs::read_to_string(key)?, &fs::read_to_string(cert)?)
}

#[expect(
    clippy::disallowed_methods,
    reason = "certificates are no data of the store: no simulator and no recovery knows them"
)]
fn store(dir: &Path, key: &str, certificate: &str) -> io::Result<()> {
    let files = files_in(dir);
    fs::create_dir_all(dir)?;
    // A crash must not leave the old certificate beside the new key.
    write(&files.cert, "", 0o644)?;
    write(&files.key, key, 0o600)?;
    write(&files.cert, certificate, 0o644)
}

#[expect(
    clippy::disallowed_methods,
    reason = "certificates are no data of the store: no simulator and no recovery knows them"
)]
fn write(path: &Path, pem: &str, mode: u32) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(path)?;
    file.write_all(pem.as_bytes())?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_returns_once_a_wrong_date_is_corrected() {
        const DAY: Duration = Duration::from_secs(86_400);
        let dir = tempfile::tempdir().unwrap();
        let start_on = |day: u32| {
            let now = SystemTime::UNIX_EPOCH + day * DAY;
            renew(dir.path(), &["localhost".to_owned()], 365 * DAY, now).unwrap();
            let files = files_in(dir.path());
            (
                certificates(&files.cert).unwrap(),
                private_key(&files.key).unwrap(),
            )
        };
        let first = start_on(20_000);
        for wrong in [&[1][..], &[21_000], &[22_000, 23_000, 1]] {
            wrong.iter().for_each(|day| drop(start_on(*day)));
            assert!(start_on(20_001) == first, "{wrong:?}");
        }
        let second = start_on(20_365);
        assert!(second.1 != first.1, "a renewal rotates the key");
        assert!(start_on(20_100) == first && start_on(20_366) == second);
    }
}
