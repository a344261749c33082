//! Authentication: by certificate, by SCRAM, or by a password in clear text for users without a verifier.

use std::collections::BTreeMap;
use std::sync::Mutex;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use flotilla_keyspace::auth::AuthState;
use flotilla_sql_types::{Error, Result, code};
use hmac_sha256::HMAC;

use crate::decode::{self, HEADER_BYTES, STARTUP_BYTES_MAX, violation};
use crate::encode::Output;
use crate::registry::{lock, random};
use crate::scram::{Exchange, MECHANISM, Verifier, are_equal};
use crate::socket::Socket;
use crate::users::{Login, Users};

/// Users whose password is remembered.
const REMEMBERED_MAX: usize = 10_000;

/// The steps of the message Authentication.
const CLEAR_TEXT: u32 = 3;
const SASL: u32 = 10;
const SASL_CONTINUE: u32 = 11;
const SASL_FINAL: u32 = 12;

/// The facts that the transport proves about a client.
pub(crate) struct Transport {
    /// TLS, loopback or a Unix socket.
    pub(crate) is_private: bool,
    /// Loopback, a Unix socket or a verified certificate.
    pub(crate) is_trusted: bool,
    /// The user that the client's certificate names, if certificates log users in.
    pub(crate) certified: Option<String>,
}

pub(crate) struct Logins {
    pub(crate) users: Box<dyn Users>,
    /// By user, a MAC of the last password that bcrypt accepted, keyed with the hash. Some clients connect for each request.
    remembered: Mutex<BTreeMap<String, [u8; 32]>>,
}

fn unavailable(cause: String) -> Error {
    Error::new(
        code::CANNOT_CONNECT_NOW,
        format!("cannot log in now: {cause}"),
    )
}

fn hash_of(state: &AuthState, user: &str) -> Option<Bytes> {
    let hash = state.user(user).map(|user| user.password.clone());
    hash.filter(|hash| !hash.is_empty())
}

/// The verifier that `user` is checked against. A user without a password is treated like root, so that the method does not reveal who
/// exists.
fn verifier_of(state: &AuthState, user: &str) -> Option<Verifier> {
    match hash_of(state, user) {
        Some(_) => Verifier::parse(state.verifier(user)?),
        None => Some(Verifier::parse(state.verifier("root")?)?.decoy(user)),
    }
}

/// Sends a step of the authentication, and returns the body of the client's response.
async fn ask(socket: &Socket, output: &mut Output, step: u32, data: &str) -> Result<Bytes> {
    output.authentication(step, data);
    socket.send(output).await?;
    let frame = socket.frame(true, STARTUP_BYTES_MAX).await?;
    match frame[0] {
        b'p' => Ok(frame.slice(HEADER_BYTES..)),
        other => Err(violation(format!(
            "expected password response, got message type {other}"
        ))),
    }
}

async fn scram(socket: &Socket, output: &mut Output, verifier: Verifier) -> Result<bool> {
    let initial = ask(socket, output, SASL, &format!("{MECHANISM}\0\0")).await?;
    let (MECHANISM, first) = decode::sasl_initial(&initial)? else {
        return Err(violation(
            "client selected an invalid SASL authentication mechanism",
        ));
    };
    let exchange = Exchange::start(verifier, first, &STANDARD.encode(random::<18>()?))?;
    let last = ask(socket, output, SASL_CONTINUE, &exchange.challenge).await?;
    let signature = exchange.finish(&last)?;
    Ok(signature
        .inspect(|signature| output.authentication(SASL_FINAL, signature))
        .is_some())
}

impl Logins {
    pub(crate) fn new(users: Box<dyn Users>) -> Self {
        let remembered = Mutex::default();
        Self { users, remembered }
    }

    /// While authentication is disabled, only a user with a password must prove its name. The engine refuses names that are no roles.
    pub(crate) async fn authenticate(
        &self,
        socket: &Socket,
        output: &mut Output,
        transport: &Transport,
        user: &str,
        now_us: i64,
    ) -> Result<Login> {
        // A member that lags must not take a client for root after `auth enable`, or accept an old password.
        self.users.read_barrier().await.map_err(unavailable)?;
        let state = self.users.state();
        let (hash, certified) = (hash_of(&state, user), transport.certified.as_deref());
        let login = Login {
            user: state.is_enabled().then(|| user.into()),
            is_trusted: transport.is_trusted,
        };
        if !state.is_enabled() && !transport.is_trusted {
            let text = "authentication is disabled, so only local clients can use SQL";
            let hint = "Run `flotilla user add root` and `flotilla auth enable`, or connect through a loopback address.";
            return Err(Error::new(code::INVALID_AUTHORIZATION_SPECIFICATION, text).hint(hint));
        } else if (!state.is_enabled() && hash.is_none())
            || (certified == Some(user) && state.user(user).is_some())
        {
            return Ok(login);
        } else if let Some(certified) = certified.filter(|_| state.is_enabled()) {
            let text = format!("certificate authentication failed for user \"{user}\"");
            let detail = format!("The certificate names \"{certified}\".");
            return Err(Error::new(code::INVALID_AUTHORIZATION_SPECIFICATION, text).detail(detail));
        }
        let is_right = match verifier_of(&state, user) {
            Some(verifier) => scram(socket, output, verifier).await?,
            None if transport.is_private => {
                let response = ask(socket, output, CLEAR_TEXT, "").await?;
                self.verify(user, decode::text(&response)?, hash.clone())
                    .await?
            }
            None => {
                let text = format!(
                    "user \"{user}\" has no SCRAM verifier, and a password in clear text requires TLS"
                );
                let hint = "Connect with TLS, or set the password again, in ASCII.";
                return Err(Error::new(code::INVALID_AUTHORIZATION_SPECIFICATION, text).hint(hint));
            }
        };
        let is_right = is_right && !state.has_expired(user, || now_us);
        if is_right && hash.is_some() && hash == hash_of(&self.users.state(), user) {
            return Ok(login);
        }
        tracing::info!(user, "refused an SQL login");
        let text = format!("password authentication failed for user \"{user}\"");
        Err(Error::new(code::INVALID_PASSWORD, text))
    }

    async fn verify(&self, user: &str, password: &str, hash: Option<Bytes>) -> Result<bool> {
        let mac = HMAC::mac(password, hash.as_deref().unwrap_or_default());
        let known = lock(&self.remembered).get(user).copied();
        if known.is_some_and(|known| are_equal(&known, &mac)) {
            return Ok(true);
        }
        let is_right = self
            .users
            .verify(password.to_owned(), hash)
            .await
            .map_err(unavailable)?;
        if is_right {
            let mut remembered = lock(&self.remembered);
            if remembered.len() >= REMEMBERED_MAX {
                remembered.pop_first();
            }
            remembered.insert(user.to_owned(), mac);
        }
        Ok(is_right)
    }
}
