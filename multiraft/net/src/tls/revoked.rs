//! Certificates that their authorities took back.
//!
//! A list counts for all certificates whose issuer has the name that the list gives, as in etcd: whichever key signed them or
//! the list, and wherever the list says that it can be found. The signature of a list is not verified: its file is the
//! operator's, as that of the authorities is, and all that it can do is to refuse.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject;
use x509_cert::der::asn1::ObjectIdentifier;
use x509_cert::der::{AnyRef, Decode, Encode, Tag, Tagged};
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::name::{GeneralName, GeneralNames};

use super::files::{lines, read};
use super::parts::{Parts, items, name, number};

/// Extension of an entry in a list for several issuers: the issuer of this entry and of the following ones.
const CERTIFICATE_ISSUER: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.29");

/// Numbers of certificates, by the name of their issuer.
#[derive(Debug, Default)]
pub(super) struct Revoked(BTreeMap<String, BTreeSet<Vec<u8>>>);

impl Revoked {
    /// Reads lists in PEM, or one in DER.
    pub(super) fn open(path: &Path) -> Result<Self, String> {
        let bytes = read(path)?;
        let lists = match AnyRef::from_der(&bytes) {
            Ok(_) => vec![bytes.into()],
            Err(_) => CertificateRevocationListDer::pem_slice_iter(&lines(&bytes))
                .collect::<Result<Vec<_>, _>>()
                .map_err(|error| format!("{} is not PEM: {error}", path.display()))?,
        };
        let mut revoked = Self::default();
        for list in &lists {
            revoked
                .add(list)
                .ok_or_else(|| format!("{}: cannot parse a revocation list", path.display()))?;
        }
        if lists.is_empty() {
            return Err(format!(
                "{}: expected revocation lists in PEM, or one in DER, found none",
                path.display()
            ));
        }
        Ok(revoked)
    }

    fn add(&mut self, list: &[u8]) -> Option<()> {
        let signed = *items(AnyRef::from_der(list).ok()?).ok()?.first()?;
        let fields = items(signed).ok()?;
        // The version is missing in lists of version 1. Before the entries are the algorithm, the issuer and the times.
        let mut sequences = fields.iter().filter(|field| field.tag() == Tag::Sequence);
        let mut issuer = name(*sequences.nth(1)?);
        let entries = sequences.next().map(|entries| items(*entries));
        for entry in entries.transpose().ok()?.unwrap_or_default() {
            let entry = items(entry).ok()?;
            if let Some(extensions) = entry.get(2) {
                issuer = issuer_of(*extensions)?.unwrap_or(issuer);
            }
            let numbers = self.0.entry(issuer.clone()).or_default();
            numbers.insert(number(*entry.first()?).to_vec());
        }
        Some(())
    }

    pub(super) fn has(&self, certificate: &Parts<'_>) -> bool {
        let numbers = self.0.get(&certificate.issuer());
        numbers.is_some_and(|numbers| numbers.contains(certificate.number()))
    }
}

/// The issuer that an entry names, if it does.
fn issuer_of(extensions: AnyRef<'_>) -> Option<Option<String>> {
    let extensions: Vec<Extension> = Vec::from_der(&extensions.to_der().ok()?).ok()?;
    let named = extensions
        .iter()
        .find(|extension| extension.extn_id == CERTIFICATE_ISSUER);
    let Some(named) = named else {
        return Some(None);
    };
    let names = GeneralNames::from_der(named.extn_value.as_bytes()).ok()?;
    let name = names.iter().find_map(|name| match name {
        GeneralName::DirectoryName(name) => Some(name.to_string()),
        _ => None,
    });
    Some(name)
}
