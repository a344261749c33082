//! How client commands name and reach a server: `--endpoints`, `FLOTILLA_ENDPOINTS`, and the TLS and user flags.
//!
//! A command flattens [`ConnectArgs`] into its flags, calls [`ConnectArgs::open`] once, and then [`Connector::connect`] inside its runtime.
//! Only the connection fails over between endpoints. This module never repeats a command's request.

use std::error::Error as _;
use std::time::Duration;

use clap::Args;
use flotilla_etcd::ApiError;
use flotilla_etcd::pb::etcdserverpb::StatusRequest;
use flotilla_etcd::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use multiraft::sockets::file_of;
use multiraft::tls::{self, ClientTls};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use crate::Boxed;
use crate::endpoints::{self, nobody_answers};
use crate::failure::{Cause, Failure, chain, warn};
use crate::tls::TlsArgs;
use crate::user::{Caller, Token, User, UserArgs, log_in};

/// How long an endpoint may stay silent before the next one is tried as well.
const HEAD_START: Duration = Duration::from_secs(1);

/// The explanation for an address that answers, but not with etcd's API.
const OTHER_SERVICE: &str = "this address does not serve clients of etcd's API (it may be a peer URL or Consul's port); specify a client URL";

/// The connection flags. They take the argument ids `endpoints`, `cacert`, `cert`, `key`, `user` and `password`.
#[derive(Args, Clone, Debug)]
pub struct ConnectArgs {
    /// Comma-separated client URLs of one cluster; "http://" may be left out [default: $FLOTILLA_ENDPOINTS, or 127.0.0.1:2379]
    #[arg(
        long,
        visible_alias = "endpoint",
        value_name = "URLS",
        value_delimiter = ','
    )]
    pub endpoints: Vec<String>,
    /// The TLS flags.
    #[command(flatten)]
    pub tls: TlsArgs,
    /// The user flags.
    #[command(flatten)]
    pub user: UserArgs,
}

impl ConnectArgs {
    /// Whether `--endpoints` is on the command line. The environment does not count.
    pub fn has_endpoints(&self) -> bool {
        !self.endpoints.is_empty()
    }

    /// Whether `--endpoints` is on the command line, and names no server.
    pub fn has_blank_endpoints(&self) -> bool {
        self.has_endpoints() && self.endpoints.iter().all(|one| one.trim().is_empty())
    }

    /// Chooses the endpoints, reads the TLS files, and prompts for a missing password. `timeout` limits each attempt to connect.
    pub fn open(&self, timeout: Duration) -> Result<Connector, Failure> {
        let urls = endpoints::choose(&self.endpoints)?;
        let tls = self.tls.open(&urls)?;
        let plain = urls.iter().find(|url| !tls::is_protected(url));
        if let (Some(url), true) = (plain, tls.is_some()) {
            warn(&format!(
                "the connection to {url} is not encrypted; TLS applies only to endpoints that begin with https://"
            ));
        }
        Ok(Connector {
            tls,
            user: self.user.user()?,
            urls,
            timeout,
            // Longer than a caller's own limit, whose error says more.
            call_timeout: Some(timeout + Duration::from_secs(1)),
        })
    }
}

/// Everything that is needed to connect, and to connect again.
#[derive(Clone)]
pub struct Connector {
    /// The endpoints in the user's order, each with a scheme.
    pub urls: Vec<String>,
    /// Present if an endpoint or a flag asks for TLS.
    pub tls: Option<ClientTls>,
    /// The user who logs in.
    pub user: Option<User>,
    /// The limit for reaching one endpoint.
    pub timeout: Duration,
    /// The limit for the start of each response. It does not limit the rest of a stream.
    pub call_timeout: Option<Duration>,
}

/// A connection to one member.
#[derive(Clone)]
pub struct Connection {
    /// The endpoint that answered.
    pub url: String,
    /// The channel, without the token.
    pub channel: Channel,
    /// The user's token; empty without a user.
    pub token: Token,
}

impl Connection {
    /// The transport for a generated client, as in `KvClient::new(connection.caller())`.
    pub fn caller(&self) -> Caller {
        Caller::new(self.channel.clone(), self.token.clone())
    }

    /// As [`Self::caller`], for requests that give access to all keyspaces: backups, and changes of users.
    pub fn owner(&self) -> Caller {
        Caller::new(self.channel.clone(), self.token.clone().with_proofs())
    }

    /// The failure of a request on this connection.
    pub fn failed(&self, status: &Status) -> Failure {
        let is_denied = matches!(
            ApiError::of(status),
            ApiError::PermissionDenied | ApiError::UserEmpty
        );
        Failure::failed(&self.url, explain(status)).because(is_denied.then_some(Cause::Denied))
    }
}

/// An endpoint that serves etcd's API.
struct Reached {
    channel: Channel,
    /// False for a learner and for a member without a leader.
    is_ready: bool,
}

impl Connector {
    /// Connects to the first endpoint that answers, and logs in. Uses a learner or a member without a leader only if no other answers.
    pub async fn connect(&self) -> Result<Connection, Failure> {
        self.connect_boxed().await
    }

    #[inline(never)]
    fn connect_boxed(&self) -> Boxed<'_, Result<Connection, Failure>> {
        Box::pin(async move {
            for url in self.urls.iter().filter(|url| file_of(url).is_none()) {
                Endpoint::from_shared(url.clone()).map_err(|error| {
                    Failure::Usage(format!("--endpoints {url:?}: {}", chain(&error)))
                })?;
            }
            let (url, channel) = self.select().await?;
            let token = timeout(self.timeout, log_in(&channel, self.user.as_ref())).await;
            let doing = format!("logging in at {url}");
            let token = token
                .map_err(|_| Failure::failed(&doing, self.silence()).because(Cause::NoLogin))?
                .map_err(|status| {
                    Failure::failed(&doing, explain(&status)).because(match ApiError::of(&status) {
                        ApiError::AuthFailed => Cause::WrongLogin,
                        // etcd has no code for the login of a user without a password.
                        ApiError::Other(_, text)
                            if text.starts_with("auth: authentication failed") =>
                        {
                            Cause::WrongLogin
                        }
                        _ => Cause::NoLogin,
                    })
                })?;
            Ok(Connection {
                url,
                channel,
                token,
            })
        })
    }

    async fn select(&self) -> Result<(String, Channel), Failure> {
        let mut waiting = self.urls.iter();
        let mut attempts = JoinSet::new();
        let (mut fallback, mut errors, mut cause) = (None, Vec::new(), None);
        loop {
            if let Some(url) = waiting.next() {
                let (connector, url) = (self.clone(), url.clone());
                attempts.spawn(async move {
                    let reached = timeout(connector.timeout, connector.reach(&url)).await;
                    (
                        url,
                        reached.unwrap_or_else(|_| Err(Failure::Failed(connector.silence()))),
                    )
                });
            }
            let ended = match timeout(HEAD_START, attempts.join_next()).await {
                Ok(Some(ended)) => ended,
                Ok(None) => return fallback.ok_or_else(|| nobody_answers(&errors).because(cause)),
                Err(_) => continue,
            };
            match ended.map_err(|error| Failure::failed("connecting", error))? {
                (url, Ok(reached)) if reached.is_ready => return Ok((url, reached.channel)),
                (url, Ok(reached)) => fallback = fallback.or(Some((url, reached.channel))),
                (url, Err(failure)) => {
                    errors.push(format!("{url}: {}", failure.text()));
                    cause = cause.or(failure.cause());
                }
            }
        }
    }

    /// An open port proves little, so this also requests the member's status, which needs no leader.
    async fn reach(&self, url: &str) -> Result<Reached, Failure> {
        let call_timeout = self.call_timeout;
        let configure = move |endpoint: Endpoint| match call_timeout {
            Some(limit) => endpoint.timeout(limit),
            None => endpoint,
        };
        let channel = tls::connect_url(url, self.tls.as_ref(), configure).await;
        let channel = channel.map_err(|error| unreached(chain(&error), false))?;
        let mut client = MaintenanceClient::new(Caller::new(channel.clone(), Token::default()));
        let is_ready = match client.status(StatusRequest {}).await {
            Ok(response) => response.get_ref().leader != 0 && !response.get_ref().is_learner,
            // Only an error of the transport has a source.
            Err(status) if status.source().is_some() || is_other_service(&status) => {
                return Err(unreached(explain(&status), is_other_service(&status)));
            }
            // The member may show its status only after a login.
            Err(status) => status.code() != Code::Unavailable,
        };
        Ok(Reached { channel, is_ready })
    }

    fn silence(&self) -> String {
        format!("no answer in {} s", self.timeout.as_secs())
    }
}

/// The transport passes on only the text of rustls's error.
fn unreached(error: String, is_other_service: bool) -> Failure {
    let cause = match is_other_service {
        true => Some(Cause::OtherService),
        false => error
            .contains("invalid peer certificate")
            .then_some(Cause::WrongCertificate),
    };
    Failure::Failed(error).because(cause)
}

/// A port that does not speak gRPC, such as Consul's, shows up as a framing error.
fn is_other_service(status: &Status) -> bool {
    status.code() == Code::Unimplemented || status.message().contains("invalid compression flag")
}

/// Explains a failed request to etcd's API. The result is never empty.
pub fn explain(status: &Status) -> String {
    if is_other_service(status) {
        return OTHER_SERVICE.to_owned();
    }
    match (status.source(), status.message()) {
        (Some(source), _) => chain(source),
        (None, "") => format!("the request failed with {:?} and no message", status.code()),
        (None, text) if ApiError::of(status) == ApiError::UserEmpty => {
            format!("{text}; log in with --user")
        }
        (None, text) => text.to_owned(),
    }
}

/// The runtime of a client command.
pub fn runtime() -> Result<Runtime, Failure> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::failed("starting the async runtime", error))
}
