//! Calls to the server. One that writes has a request id, so that it can be sent again after silence.

use std::time::Duration;

use clap::Args;
use flotilla_client::{Client, Error, ErrorKind, Options};
use kv_server::pb_ranged as pb;
use multiraft::tls;
use tonic::Code;
use tonic::transport::Endpoint;

use super::admin::Admin;
use crate::failure::{Failure, chain};
use crate::tls::TlsArgs;
use crate::user::{UserArgs, log_in};

/// A request is sent again for so many times `--timeout`.
const TIMEOUTS_MAX: u32 = 2;

/// The server, and how it is asked.
#[derive(Args, Clone, Debug)]
pub(super) struct ServerArgs {
    /// Client URL of any one member
    #[arg(long, value_name = "URL", default_value = "http://127.0.0.1:2379")]
    endpoint: String,
    #[command(flatten)]
    tls: TlsArgs,
    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
    /// Seconds to wait for a response
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=600))]
    timeout: u64,
    #[command(flatten)]
    user: UserArgs,
}

pub(super) fn refused(error: Error) -> Failure {
    Failure::Failed(error.to_string())
}

impl ServerArgs {
    /// Connects, and lets `ask` have an answer.
    fn ask<T>(&self, ask: impl AsyncFnOnce(Client) -> Result<T, Error>) -> Result<T, Failure> {
        self.connected(async |client: Client| {
            ask(client).await.map_err(|error| self.explain(error))
        })
    }

    /// Names the member in an error that is not the member's own response.
    pub(super) fn explain(&self, error: Error) -> Failure {
        let (endpoint, text) = (&self.endpoint, error.to_string());
        Failure::Failed(match error.kind() {
            ErrorKind::OutcomeUnknown => format!("{endpoint}: {text}"),
            ErrorKind::Unavailable if !text.starts_with("flotilla: ") => {
                format!("{endpoint}: {text}; nothing was done")
            }
            _ => text,
        })
    }

    /// The same for work that may fail in other ways too.
    pub(super) fn connected<T>(
        &self,
        work: impl AsyncFnOnce(Client) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        self.connected_to_admin(async |client: Client, _: Admin| work(client).await)
    }

    /// The same for work that also uses the administration service.
    pub(super) fn connected_to_admin<T>(
        &self,
        work: impl AsyncFnOnce(Client, Admin) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| Failure::failed("starting the client runtime", error))?;
        let user = self.user.user()?;
        runtime.block_on(async {
            let url = match self.endpoint.contains("://") {
                true => self.endpoint.clone(),
                false => format!("http://{}", self.endpoint),
            };
            let wrong = |error| Failure::Usage(format!("endpoint {url:?}: {error}"));
            let endpoint = Endpoint::from_shared(url.clone()).map_err(wrong)?;
            let timeout = Duration::from_secs(self.timeout);
            // Longer than the client's own timeout, whose error says more.
            let endpoint = endpoint.timeout(timeout + Duration::from_secs(1));
            let opened = self.tls.open([&url])?;
            let channel = tls::connect(&endpoint, opened.as_ref()).await;
            let channel = channel
                .map_err(|error| Failure::failed(format!("connecting to {url}"), chain(&error)))?;
            let token = log_in(&channel, user.as_ref()).await;
            let token = token.map_err(|status| match status.code() {
                Code::Cancelled => {
                    Failure::failed(format!("logging in at {url}"), status.message())
                }
                _ => Failure::Failed(status.message().to_owned()),
            })?;
            let options = Options {
                timeout,
                patience: timeout * TIMEOUTS_MAX,
                ..Options::default()
            };
            let client = Client::with_channels([channel.clone()], options).map_err(refused)?;
            if let Some(token) = token.text() {
                client.set_token(token).map_err(refused)?;
            }
            let admin = Admin::new(channel, token, url, options.patience);
            work(client, admin).await
        })
    }

    pub(super) fn create(&self, request: pb::CreateRequest) -> Result<pb::RangesResponse, Failure> {
        self.ask(async |client: Client| client.create(request).await)
    }

    pub(super) fn change(
        &self,
        keyspace: &str,
        change: pb::change_request::Change,
    ) -> Result<pb::RangesResponse, Failure> {
        let (keyspace, change) = (keyspace.to_owned(), Some(change));
        self.ask(async |client: Client| client.change(pb::ChangeRequest { keyspace, change }).await)
    }

    pub(super) fn execute(
        &self,
        request: pb::ExecuteRequest,
    ) -> Result<pb::ExecuteResponse, Failure> {
        self.ask(async |client: Client| client.execute(request).await)
    }
}
