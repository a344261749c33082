//! Authorities, and the judgement of a certificate by them.
//!
//! `webpki` builds and verifies the path from a certificate to an authority. Three rules of Go are added around it, so that the
//! same certificates are let in as with etcd:
//!
//! - a certificate that is itself in the file of authorities is trusted as it is, with any issuer: a self-signed one serves
//!   as certificate and authority at once. Its owner signs others only if the certificate says that it may;
//! - an authority counts while it is good itself, and for the purposes that it names;
//! - lists of revoked certificates count for the whole chain (`revoked.rs`).
//!
//! That the other side has the key of its certificate is verified by the handshake, in `verifier.rs`.

use std::iter;
use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, TrustAnchor, UnixTime};
use rustls::{CertificateError, DistinguishedName, Error, OtherError};
use webpki::{
    EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeIdIter, KeyUsage,
    RequiredEkuNotFoundContext, VerifiedPath, anchor_from_trusted_cert,
};
use x509_cert::der::asn1::ObjectIdentifier;
use x509_cert::time::Time;

use super::files::certificates;
use super::parts::Parts;
use super::revoked::Revoked;

const ANY_PURPOSE: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.37.0");

const MAY_NOT_SIGN: &str = "is not allowed to sign certificates: create it with basicConstraints=CA:TRUE and, if it has a keyUsage, \
    keyCertSign";

/// The side that shows a certificate, which its extended key usage has to allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// By the side that takes connections.
    Server,
    /// By the side that makes them.
    Client,
}

impl Purpose {
    fn id(self) -> ObjectIdentifier {
        ObjectIdentifier::new_unwrap(match self {
            Self::Server => "1.3.6.1.5.5.7.3.1",
            Self::Client => "1.3.6.1.5.5.7.3.2",
        })
    }

    /// For a certificate with these purposes; without any it is good for all.
    fn is_among(self, purposes: &[ObjectIdentifier]) -> bool {
        let fits = |purpose: &ObjectIdentifier| [self.id(), ANY_PURPOSE].contains(purpose);
        purposes.is_empty() || purposes.iter().any(fits)
    }

    fn missing(self) -> String {
        let (side, name) = match self {
            Self::Server => ("a server", "serverAuth"),
            Self::Client => ("a client", "clientAuth"),
        };
        format!(
            "is not valid for {side}: create it with extendedKeyUsage={name}, or without that extension"
        )
    }
}

/// `webpki` asks it of each certificate of a path. Unlike the library's own, it knows the purpose that stands for all.
impl ExtendedKeyUsageValidator for Purpose {
    fn validate(&self, purposes: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        let present: Result<Vec<_>, _> = purposes
            .map(|purpose| purpose.map(|purpose| purpose.to_decoded_oid()))
            .collect();
        let present = present?;
        let arcs = |id: ObjectIdentifier| id.arcs().map(|arc| arc as usize).collect::<Vec<_>>();
        let fits = [arcs(self.id()), arcs(ANY_PURPOSE)];
        if present.is_empty() || present.iter().any(|purpose| fits.contains(purpose)) {
            return Ok(());
        }
        let required = match self {
            Self::Server => KeyUsage::server_auth(),
            Self::Client => KeyUsage::client_auth(),
        };
        let context = RequiredEkuNotFoundContext { required, present };
        Err(webpki::Error::RequiredEkuNotFoundContext(context))
    }
}

/// A refusal in words.
pub(super) fn refused(text: String) -> CertificateError {
    let text: Box<dyn std::error::Error + Send + Sync> = text.into();
    CertificateError::Other(OtherError(Arc::from(text)))
}

/// The text of an error of the library, without the names of its types around a text of ours.
pub(super) fn reason(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(error @ CertificateError::Other(_)) => text(error),
        _ => error.to_string(),
    }
}

fn text(error: &CertificateError) -> String {
    match error {
        CertificateError::Other(OtherError(reason)) => reason.to_string(),
        _ => error.to_string(),
    }
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Authorities {
    known: Vec<Authority>,
    revoked: Revoked,
    /// Why there are none.
    missing: Option<String>,
}

#[derive(Debug)]
struct Authority {
    certificate: CertificateDer<'static>,
    anchor: TrustAnchor<'static>,
    name: String,
    validity: [Time; 2],
    purposes: Vec<ObjectIdentifier>,
    /// Why its key verifies nothing, whatever the time.
    problem: Option<String>,
}

impl Authority {
    fn new(certificate: CertificateDer<'static>, revoked: &Revoked) -> Result<Self, String> {
        let anchor = anchor_from_trusted_cert(&certificate).map_err(|error| error.to_string())?;
        let anchor = anchor.to_owned();
        let parts = Parts::read(&certificate).ok_or("it cannot be read")?;
        let name = parts.subject();
        // A self-signed authority is not checked against revocation lists: its serial number may equal that of a certificate
        // that it issued. To withdraw it, remove it from the file.
        let is_revoked = parts.issuer() != name && revoked.has(&parts);
        let problem = match parts.key_problem() {
            Some(problem) => Some(format!("has {problem}")),
            None if is_revoked => Some("is revoked".to_owned()),
            None if !parts.may_sign() => Some(MAY_NOT_SIGN.to_owned()),
            None => None,
        };
        Ok(Self {
            anchor,
            name,
            validity: parts
                .validity()
                .ok_or("its validity period cannot be read")?,
            purposes: parts.purposes(),
            problem,
            certificate,
        })
    }

    /// Why the certificate is of no use now, whatever its key may sign.
    fn fault(&self, purpose: Purpose, now: UnixTime) -> Option<CertificateError> {
        let [not_before, not_after] = self
            .validity
            .map(|time| UnixTime::since_unix_epoch(time.to_unix_duration()));
        if now < not_before {
            let time = now;
            return Some(CertificateError::NotValidYetContext { time, not_before });
        }
        if now > not_after {
            let time = now;
            return Some(CertificateError::ExpiredContext { time, not_after });
        }
        if !purpose.is_among(&self.purposes) {
            return Some(refused(format!("the certificate {}", purpose.missing())));
        }
        None
    }

    /// Why certificates that it signed are refused now.
    fn problem(&self, purpose: Purpose, now: UnixTime) -> Option<String> {
        let fault = || self.fault(purpose, now).map(|fault| text(&fault));
        self.problem.clone().or_else(fault)
    }
}

impl Authorities {
    /// Those of a file, without the certificates that a list takes back.
    pub(super) fn open(path: &Path, revoked: Revoked) -> Result<Self, String> {
        let known = certificates(path)?
            .into_iter()
            .map(|certificate| Authority::new(certificate, &revoked));
        let known: Result<_, _> = known.collect();
        Ok(Self {
            known: known.map_err(|error: String| {
                format!(
                    "{}: not usable as a CA certificate: {error}",
                    path.display()
                )
            })?,
            revoked,
            missing: None,
        })
    }

    /// Those that the system trusts. Unusable certificates are skipped. If none is left, each connection fails with the reason.
    pub(super) fn of_system() -> Self {
        let found = rustls_native_certs::load_native_certs();
        let revoked = Revoked::default();
        let known = found.certs.into_iter();
        let known: Vec<_> = known
            .filter_map(|certificate| Authority::new(certificate, &revoked).ok())
            .collect();
        let missing = known.is_empty().then(|| {
            let errors = found.errors.iter().map(|error| format!(": {error}"));
            format!(
                "the system has no usable CA certificates; install them, or specify a CA file{}",
                errors.collect::<String>()
            )
        });
        Self {
            known,
            revoked,
            missing,
        }
    }

    /// Their names, for a client with several certificates.
    pub(super) fn names(&self) -> Vec<DistinguishedName> {
        let anchors = self.known.iter().map(|known| &known.anchor);
        anchors
            .map(|anchor| DistinguishedName::in_sequence(&anchor.subject))
            .collect()
    }

    /// The authorities that vouch for nobody now, each with the reason.
    pub(super) fn useless(
        &self,
        purpose: Purpose,
        now: UnixTime,
    ) -> impl Iterator<Item = (&str, String)> {
        let known = self.known.iter();
        known.filter_map(move |known| Some((known.name.as_str(), known.problem(purpose, now)?)))
    }

    /// Judges the other side's certificate, with the intermediates that came with it.
    pub(super) fn verify(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
        algorithms: &[&dyn SignatureVerificationAlgorithm],
    ) -> Result<(), CertificateError> {
        if let Some(missing) = &self.missing {
            return Err(refused(missing.clone()));
        }
        let shown: Option<Vec<_>> = iter::once(end_entity)
            .chain(intermediates)
            .map(Parts::read)
            .collect();
        let shown = shown.ok_or(CertificateError::BadEncoding)?;
        let trusted = self.known.iter();
        match trusted
            .clone()
            .find(|known| known.certificate == *end_entity)
        {
            Some(trusted) => trusted.fault(purpose, now).map_or(Ok(()), Err)?,
            None => {
                let is_usable = |known: &&Authority| known.problem(purpose, now).is_none();
                let anchors: Vec<_> = trusted
                    .filter(is_usable)
                    .map(|known| known.anchor.clone())
                    .collect();
                find_path(&shown[0], intermediates, purpose, now, algorithms, &anchors)
                    .map_err(|error| self.explain(error, &shown, purpose, now))?;
            }
        }
        match shown.iter().any(|shown| self.revoked.has(shown)) {
            true => Err(CertificateError::Revoked),
            false => Ok(()),
        }
    }

    /// Names the authority that would have been the right one, if there was something about it.
    fn explain(
        &self,
        error: webpki::Error,
        shown: &[Parts<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> CertificateError {
        // One that signed itself has no other authority, whatever its name is.
        let issuers = shown.iter().map(|shown| (shown.issuer(), shown.subject()));
        let issuers = issuers.filter(|(issuer, subject)| issuer != subject);
        let issuers: Vec<_> = issuers.map(|(issuer, _)| issuer).collect();
        let mut meant = self
            .known
            .iter()
            .filter(|known| issuers.contains(&known.name));
        let fault = meant.find_map(|known| {
            let problem = known.problem(purpose, now)?;
            Some(format!("the CA {}: {problem}", known.name))
        });
        match (error, fault) {
            (webpki::Error::UnknownIssuer, Some(fault)) => refused(fault),
            (webpki::Error::UnknownIssuer, None) => CertificateError::UnknownIssuer,
            (webpki::Error::CertExpired { time, not_after }, _) => {
                CertificateError::ExpiredContext { time, not_after }
            }
            (webpki::Error::CertNotValidYet { time, not_before }, _) => {
                CertificateError::NotValidYetContext { time, not_before }
            }
            (webpki::Error::InvalidSignatureForPublicKey, _) => {
                CertificateError::BadSignature
            }
            (webpki::Error::RequiredEkuNotFoundContext(_), _) => {
                refused(format!("the certificate {}", purpose.missing()))
            }
            (webpki::Error::EndEntityUsedAsCa, _) => refused(format!(
                "an intermediate certificate {MAY_NOT_SIGN}"
            )),
            (webpki::Error::UnsupportedSignatureAlgorithmContext(_), _) => refused(
                "the certificate's signature algorithm is not supported: sign it with SHA-256 or SHA-384".to_owned(),
            ),
            (other, _) => CertificateError::Other(OtherError(Arc::new(other))),
        }
    }
}

fn find_path(
    shown: &Parts<'_>,
    intermediates: &[CertificateDer<'_>],
    purpose: Purpose,
    now: UnixTime,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    anchors: &[TrustAnchor<'_>],
) -> Result<(), webpki::Error> {
    let readable = shown.readable();
    let algorithms = readable.algorithms(algorithms);
    let algorithms: Vec<_> = algorithms
        .iter()
        .map(|algorithm| algorithm as &dyn SignatureVerificationAlgorithm)
        .collect();
    // The library asks whether a certificate is an authority, and not whether its key usage lets it sign others.
    let may_sign = |path: &VerifiedPath<'_>| {
        let may_sign = |certificate: &webpki::Cert<'_>| {
            Parts::read(&certificate.der()).is_some_and(|parts| parts.may_sign())
        };
        match path.intermediate_certificates().all(may_sign) {
            true => Ok(()),
            false => Err(webpki::Error::EndEntityUsedAsCa),
        }
    };
    EndEntityCert::try_from(&readable.der)?
        .verify_for_usage(
            &algorithms,
            anchors,
            intermediates,
            now,
            purpose,
            None,
            Some(&may_sign),
        )
        .map(drop)
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn authority_that_vouches_for_nobody_is_named_with_the_reason() {
        let authority = |name: &str, until, is_ca| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, name);
            params.not_after = date_time_ymd(until, 1, 1);
            params.is_ca = is_ca;
            let made = params.self_signed(&KeyPair::generate().unwrap());
            made.unwrap().pem()
        };
        let may_sign = || IsCa::Ca(BasicConstraints::Unconstrained);
        let all = [
            authority("good", 4_000, may_sign()),
            authority("old", 2_000, may_sign()),
            authority("leaf", 4_000, IsCa::ExplicitNoCa),
        ];
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("authorities.pem");
        #[expect(
            clippy::disallowed_methods,
            reason = "a file of a test, which is no data of a store"
        )]
        std::fs::write(&file, all.concat()).unwrap();
        let authorities = Authorities::open(&file, Revoked::default()).unwrap();
        let useless = authorities.useless(Purpose::Client, UnixTime::now());
        let useless: Vec<_> = useless.collect();
        let [(old, expired), (leaf, may_not_sign)] = &useless[..] else {
            panic!("{useless:?}");
        };
        assert!(
            old.contains("old") && expired.contains("expired"),
            "{useless:?}"
        );
        assert!(leaf.contains("leaf"), "{useless:?}");
        assert_eq!(may_not_sign, MAY_NOT_SIGN);
    }
}
