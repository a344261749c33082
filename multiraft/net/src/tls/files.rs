//! Files with certificates and keys, as people save them: lines may end as on Windows, be indented or begin with a byte-order
//! mark, and other text or blocks may stand around the ones that are looked for.

use std::path::Path;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{Error, InconsistentKeys};

use super::KeyPairFiles;
use super::parts::Parts;

#[expect(
    clippy::disallowed_methods,
    reason = "certificates are no data of the store: no simulator and no recovery knows them"
)]
pub(super) fn read(path: &Path) -> Result<Vec<u8>, String> {
    std::fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))
}

/// The lines of a file, without spaces around them.
pub(super) fn lines(bytes: &[u8]) -> Vec<u8> {
    // Bundles of certificates have comments in any encoding, so invalid bytes are no error here.
    let (text, ..) = encoding_rs::UTF_8.decode(bytes);
    let lines = text.as_bytes().split(|byte| matches!(byte, b'\n' | b'\r'));
    lines
        .map(<[u8]>::trim_ascii)
        .collect::<Vec<_>>()
        .join(&b'\n')
}

fn pem(path: &Path) -> Result<Vec<u8>, String> {
    let bytes = read(path)?;
    match bytes.as_slice() {
        [0x30, 0x80..=0xff, ..] => Err(format!(
            "{} is DER; convert it to PEM with openssl",
            path.display()
        )),
        _ => Ok(lines(&bytes)),
    }
}

pub(super) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem(path)?).collect();
    let found = found.map_err(|error| format!("{} is not PEM: {error}", path.display()))?;
    if found.is_empty() {
        return Err(format!(
            "{}: expected a certificate in PEM, found none",
            path.display()
        ));
    }
    Ok(found)
}

pub(super) fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, String> {
    PrivateKeyDer::from_pem_slice(&pem(path)?).map_err(|error| {
        format!(
            "{}: expected a private key in PEM without a password, found: {error}",
            path.display()
        )
    })
}

/// A certificate with its key, to show to the other side.
pub(super) fn identity(
    KeyPairFiles { cert, key }: &KeyPairFiles,
    provider: &CryptoProvider,
) -> Result<Arc<SingleCertAndKey>, String> {
    let wrong = |error: String| {
        let (cert, key) = (cert.display(), key.display());
        format!("the certificate {cert} with the key {key}: {error}")
    };
    let (chain, private) = (certificates(cert)?, private_key(key)?);
    let parts = Parts::read(&chain[0]).ok_or_else(|| wrong("it cannot be read".to_owned()))?;
    if let Some(problem) = parts.key_problem() {
        return Err(wrong(format!("it has {problem}")));
    }
    let private = provider.key_provider.load_private_key(private);
    let private = private.map_err(|error| wrong(error.to_string()))?;
    // Compared in the form that the library reads, shown in the form that was signed.
    let readable = CertifiedKey::new(vec![parts.readable().der], Arc::clone(&private));
    match readable.keys_match() {
        Ok(()) | Err(Error::InconsistentKeys(InconsistentKeys::Unknown)) => {}
        Err(error) => return Err(wrong(error.to_string())),
    }
    Ok(Arc::new(CertifiedKey::new(chain, private).into()))
}
