//! Flags of the commands that call servers, named as etcdctl's.

use std::path::PathBuf;

use clap::Args;
use multiraft::tls::{ClientTls, ClientTlsOptions, KeyPairFiles, ShownCertificate, is_protected};

use crate::failure::Failure;
use crate::user::VARIABLES;

/// An empty variable counts as unset, as `FLOTILLA_ENDPOINTS` does.
fn unless_empty(name: &'static str) -> Option<&'static str> {
    std::env::var_os(name)
        .is_none_or(|value| !value.is_empty())
        .then_some(name)
}

/// What protects a call to an https endpoint.
#[derive(Args, Clone, Debug, Default)]
pub struct TlsArgs {
    /// CA certificates (PEM) for verifying https endpoints [default: the system's CAs]
    #[arg(long, value_name = "FILE", hide_env_values = true, env = unless_empty(VARIABLES[3]))]
    pub cacert: Option<PathBuf>,
    /// Client certificate (PEM)
    #[arg(long, value_name = "FILE", hide_env_values = true, env = unless_empty(VARIABLES[4]), requires = "key")]
    pub cert: Option<PathBuf>,
    /// Private key for --cert (PEM)
    #[arg(long, value_name = "FILE", hide_env_values = true, env = unless_empty(VARIABLES[5]), requires = "cert")]
    pub key: Option<PathBuf>,
    /// Do not verify the server's certificate. An attacker on the network can then read and change all traffic
    #[arg(long, conflicts_with = "cacert")]
    pub insecure_skip_tls_verify: bool,
    /// Accepts a certificate of the CA for any host. Only the SQL shell's `sslmode` sets it.
    #[arg(skip)]
    pub skip_host_name: bool,
}

impl TlsArgs {
    /// The user that `--cert` names, if any.
    pub fn common_name(&self) -> Result<Option<String>, Failure> {
        let shown = self.cert.as_deref().map(ShownCertificate::read).transpose();
        let shown = shown.map_err(|error| Failure::failed("reading --cert", error))?;
        let name = shown.map(|shown| shown.common_name);
        Ok(name.filter(|name| !name.is_empty()))
    }

    /// Reads the files; nothing where no endpoint is protected and none of the flags is given.
    pub fn open<'a>(
        &self,
        endpoints: impl IntoIterator<Item = &'a String>,
    ) -> Result<Option<ClientTls>, Failure> {
        let is_given =
            self.cacert.is_some() || self.cert.is_some() || self.insecure_skip_tls_verify;
        if !is_given && !endpoints.into_iter().any(|url| is_protected(url)) {
            return Ok(None);
        }
        let identity = self.cert.clone().zip(self.key.clone());
        ClientTls::open(ClientTlsOptions {
            ca: self.cacert.clone(),
            system_authorities: true,
            identity: identity.map(|(cert, key)| KeyPairFiles { cert, key }),
            skip_verification: self.insecure_skip_tls_verify,
            skip_host_name: self.skip_host_name,
            ..ClientTlsOptions::default()
        })
        .map(Some)
        .map_err(|error| Failure::failed("setting up TLS", error))
    }
}
