//! Answers to the questions of a handshake about the other side's certificate.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use super::authorities::{Authorities, Purpose, refused};
use super::parts::Parts;

/// Trusts certificates that authorities have signed, or any. That the other side has the key is verified in both cases.
#[derive(Debug)]
pub(super) struct Verifier {
    /// None to take anyone.
    authorities: Option<Authorities>,
    pub(super) checks_host_name: bool,
    names: Vec<DistinguishedName>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    pub(super) fn new(
        authorities: Option<Authorities>,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Self {
        Self {
            names: authorities
                .as_ref()
                .map_or_else(Vec::new, Authorities::names),
            checks_host_name: authorities.is_some(),
            authorities,
            algorithms,
        }
    }

    fn judge(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), Error> {
        let parts = Parts::read(end_entity).ok_or(CertificateError::BadEncoding)?;
        if let Some(problem) = parts.key_problem() {
            return Err(refused(format!("its certificate has {problem}")).into());
        }
        let Some(authorities) = &self.authorities else {
            return Ok(());
        };
        let algorithms = self.algorithms.all;
        authorities.verify(end_entity, intermediates, purpose, now, algorithms)?;
        Ok(())
    }

    /// Includes P-521, which is not supported: without it the other side ends the handshake without a reason, and with it
    /// [`Self::judge`] can name the curve.
    fn schemes(&self) -> Vec<SignatureScheme> {
        let mut schemes = self.algorithms.supported_schemes();
        schemes.push(SignatureScheme::ECDSA_NISTP521_SHA512);
        schemes
    }
}

fn readable(certificate: &CertificateDer<'_>) -> Result<CertificateDer<'static>, Error> {
    let parts = Parts::read(certificate).ok_or(CertificateError::BadEncoding)?;
    Ok(parts.readable().der)
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.names
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.judge(end_entity, intermediates, Purpose::Client, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let certificate = readable(certificate)?;
        verify_tls12_signature(message, &certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let certificate = readable(certificate)?;
        verify_tls13_signature(message, &certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.schemes()
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.judge(end_entity, intermediates, Purpose::Server, now)?;
        if self.checks_host_name {
            let certificate = readable(end_entity)?;
            verify_server_name(&ParsedCertificate::try_from(&certificate)?, server_name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ClientCertVerifier::verify_tls12_signature(self, message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ClientCertVerifier::verify_tls13_signature(self, message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.schemes()
    }
}
