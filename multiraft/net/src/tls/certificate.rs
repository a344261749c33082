//! What a certificate says of who shows it. The handshake has verified it; here it is only read.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use x509_cert::der::asn1::ObjectIdentifier;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::{DirectoryString, GeneralName};

use super::files::certificates;
use super::parts::Parts;

const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");
const ALTERNATIVE_NAMES: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.17");

/// The certificate of the other side.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShownCertificate {
    /// Of its subject, the last one of several; empty without one.
    pub common_name: String,
    /// Addresses that it is for.
    pub addresses: Vec<IpAddr>,
    /// Host names that it is for; the first label may be `*`.
    pub host_names: Vec<String>,
}

impl ShownCertificate {
    /// Reads the first certificate of a PEM file, without verifying it.
    ///
    /// # Errors
    /// Why the file cannot be used.
    pub fn read(path: &Path) -> Result<Self, String> {
        Self::parse(certificates(path)?.first().ok_or("no certificate found")?)
    }

    pub(super) fn parse(der: &CertificateDer<'_>) -> Result<Self, String> {
        let parts = Parts::read(der).ok_or("cannot parse the certificate")?;
        let subject = parts
            .subject_name()
            .ok_or("cannot parse the certificate's subject")?;
        // Of several the last one, as in etcd.
        let common_name = subject.iter().filter(|part| part.oid == COMMON_NAME).last();
        let common_name = common_name
            .map(|part| DirectoryString::try_from(&part.value))
            .transpose()
            .map_err(|error| format!("cannot parse the certificate's common name: {error}"))?;
        let mut shown = Self {
            common_name: common_name.map_or_else(String::new, |name| name.value().into_owned()),
            ..Self::default()
        };
        let names = parts
            .extension::<SubjectAltName>(ALTERNATIVE_NAMES)
            .map_err(|error| {
                format!("cannot parse the certificate's subject alternative names: {error}")
            })?;
        for name in names.map_or_else(Vec::new, |names| names.0) {
            match name {
                GeneralName::DnsName(name) => shown.host_names.push(name.to_string()),
                GeneralName::IpAddress(address) => {
                    shown.addresses.extend(ip_address(address.as_bytes()));
                }
                _ => {}
            }
        }
        Ok(shown)
    }
}

/// When a certificate ends: time since 1970.
pub(super) fn end_of(der: &CertificateDer<'_>) -> Result<Duration, String> {
    Ok(validity_of(der).ok_or("cannot parse the certificate")?[1])
}

/// The start and the end of a certificate's validity, since 1970.
pub(super) fn validity_of(der: &CertificateDer<'_>) -> Option<[Duration; 2]> {
    Some(
        Parts::read(der)?
            .validity()?
            .map(|time| time.to_unix_duration()),
    )
}

fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from);
    v4.or_else(|| <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from))
}

/// Which certificates are let in, of those that an authority has signed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NameRules {
    /// One of these common names; empty for any.
    pub common_names: Vec<String>,
    /// For one of these host names or addresses; empty for any.
    pub host_names: Vec<String>,
}

impl NameRules {
    pub(super) fn are_given(&self) -> bool {
        !self.common_names.is_empty() || !self.host_names.is_empty()
    }

    pub(super) fn check(
        &self,
        der: &CertificateDer<'_>,
        shown: &ShownCertificate,
    ) -> Result<(), String> {
        let name = &shown.common_name;
        if !self.common_names.is_empty() && !self.common_names.contains(name) {
            return Err(format!(
                "the certificate's common name is {name:?}; the allowed names are {}",
                self.common_names.join(", ")
            ));
        }
        if self.host_names.is_empty() {
            return Ok(());
        }
        let readable = Parts::read(der).ok_or("cannot parse the certificate")?;
        let readable = readable.readable().der;
        let parsed = ParsedCertificate::try_from(&readable).map_err(|error| error.to_string())?;
        let is_for = |host: &String| {
            ServerName::try_from(host.as_str())
                .is_ok_and(|host| verify_server_name(&parsed, &host).is_ok())
        };
        if self.host_names.iter().any(is_for) {
            return Ok(());
        }
        Err(format!(
            "the certificate is not valid for any of the allowed hosts {}",
            self.host_names.join(", ")
        ))
    }
}
