//! `--user` of the commands that are clients: whose permissions they use while authentication is enabled.

use std::convert::Infallible;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use clap::Args;
use flotilla_etcd::ApiError;
use flotilla_etcd::api::Proofs;
use flotilla_etcd::pb::etcdserverpb::AuthenticateRequest;
use flotilla_etcd::pb::etcdserverpb::auth_client::AuthClient;
use tonic::metadata::{Ascii, BinaryMetadataValue, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::Boxed;
use crate::failure::Failure;

/// The environment variables of client commands. The server does not report them as unknown.
pub const VARIABLES: [&str; 6] = [
    "FLOTILLA_USER",
    "FLOTILLA_PASSWORD",
    crate::endpoints::VARIABLE,
    "FLOTILLA_CACERT",
    "FLOTILLA_CERT",
    "FLOTILLA_KEY",
];

/// Text that is not shown.
#[derive(Clone)]
struct Secret(String);

impl FromStr for Secret {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<Self, Infallible> {
        Ok(Self(text.to_owned()))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// Flags of who asks.
#[derive(Args, Clone, Debug)]
pub struct UserArgs {
    /// User to authenticate as; prompts for the password if none is given
    #[arg(
        long,
        env = VARIABLES[0],
        hide_env_values = true,
        value_name = "NAME[:PASSWORD]"
    )]
    user: Option<Secret>,
    /// Password; with this flag, the whole value of --user is the name
    #[arg(long, env = VARIABLES[1], hide_env_values = true, requires = "user")]
    password: Option<Secret>,
}

/// Who logs in.
#[derive(Clone)]
pub struct User {
    name: String,
    password: Arc<Secret>,
}

impl User {
    /// A user with a password.
    pub fn new(name: String, password: String) -> Self {
        let password = Arc::new(Secret(password));
        Self { name, password }
    }

    /// The user's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The password, for protocols other than etcd's.
    pub fn password(&self) -> &str {
        &self.password.0
    }
}

/// Adds a token to each request, if there is one.
#[derive(Clone, Default)]
pub struct Token {
    token: Option<MetadataValue<Ascii>>,
    /// The login that the server did not need, because its default keyspace has authentication disabled.
    unused: Option<AuthenticateRequest>,
    proofs: Option<BinaryMetadataValue>,
}

impl Token {
    /// Without a token, also sends the credentials for other keyspaces: the unused login, and the Consul token of the environment.
    pub(crate) fn with_proofs(mut self) -> Self {
        let consul_token = std::env::var("CONSUL_HTTP_TOKEN").unwrap_or_default();
        let proofs = Proofs {
            consul_token: consul_token.trim().to_owned(),
            login: self.unused.take(),
        };
        let is_needed = self.token.is_none() && proofs != Proofs::default();
        self.proofs = is_needed.then(|| proofs.to_metadata());
        self
    }

    /// As it is sent, if there is one.
    pub fn text(&self) -> Option<&[u8]> {
        self.token.as_ref().map(MetadataValue::as_encoded_bytes)
    }
}

/// A connection whose requests carry a token.
pub type Caller = InterceptedService<Channel, Token>;

impl Interceptor for Token {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        if let Some(proofs) = &self.proofs {
            request
                .metadata_mut()
                .insert_bin(Proofs::KEY, proofs.clone());
        }
        Ok(request)
    }
}

impl UserArgs {
    /// Whether [`Self::user`] would prompt for the password.
    pub fn lacks_password(&self) -> bool {
        let is_name_only = |Secret(text): &Secret| !text.contains(':');
        self.password.is_none() && self.user.as_ref().is_some_and(is_name_only)
    }

    /// The user, if one is named; asks for the password if none is given.
    pub fn user(&self) -> Result<Option<User>, Failure> {
        let Some(Secret(text)) = &self.user else {
            return Ok(None);
        };
        let (name, password) = match (&self.password, text.split_once(':')) {
            (Some(Secret(password)), _) => (text.as_str(), password.clone()),
            (None, Some((name, password))) => (name, password.to_owned()),
            (None, None) => (text.as_str(), ask_password()?),
        };
        if name.is_empty() {
            return Err(Failure::Usage("--user: the name is empty".to_owned()));
        }
        Ok(Some(User::new(name.to_owned(), password)))
    }
}

/// Asks at the terminal, where it is not shown.
fn ask_password() -> Result<String, Failure> {
    rpassword::prompt_password("password: ").map_err(|error| {
        Failure::Usage(format!(
            "--user: no password was given, and prompting for one failed: {error}; use --user NAME:PASSWORD or {}",
            VARIABLES[1]
        ))
    })
}

/// Prompts twice for a new password.
pub fn ask_new_password() -> Result<String, Failure> {
    let ask = |prompt: &str| {
        rpassword::prompt_password(prompt).map_err(|error| {
            Failure::Usage(format!(
                "cannot prompt for the new password: {error}; use --password-stdin"
            ))
        })
    };
    let password = ask("new password: ")?;
    match ask("repeat it: ")? == password {
        true => Ok(password),
        false => Err(Failure::Usage("the passwords differ".to_owned())),
    }
}

/// Logs in at a server, if there is a user. Where no call needs one the token is none, as etcdctl has it.
pub async fn log_in(channel: &Channel, user: Option<&User>) -> Result<Token, Status> {
    log_in_boxed(channel, user).await
}

#[inline(never)]
fn log_in_boxed<'a>(
    channel: &'a Channel,
    user: Option<&'a User>,
) -> Boxed<'a, Result<Token, Status>> {
    Box::pin(async move {
        let Some(user) = user else {
            return Ok(Token::default());
        };
        let request = AuthenticateRequest {
            name: user.name.clone(),
            password: user.password.0.clone(),
        };
        let token = match AuthClient::new(channel.clone())
            .authenticate(request.clone())
            .await
        {
            Ok(answer) => answer.into_inner().token,
            Err(status) if ApiError::of(&status) == ApiError::AuthNotEnabled => {
                return Ok(Token {
                    unused: Some(request),
                    ..Token::default()
                });
            }
            Err(status) => return Err(status),
        };
        let token = token
            .parse()
            .map_err(|_| Status::internal("the server's token is not valid gRPC metadata"))?;
        Ok(Token {
            token: Some(token),
            ..Token::default()
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(user: &str, password: Option<&str>) -> UserArgs {
        UserArgs {
            user: Some(Secret(user.to_owned())),
            password: password.map(|password| Secret(password.to_owned())),
        }
    }

    #[test]
    fn name_and_password_are_told_apart_as_etcdctl_does() {
        let of = |user, password| {
            let user = args(user, password).user().unwrap().unwrap();
            (user.name, user.password.0.clone())
        };
        assert_eq!(of("root:a:b", None), ("root".to_owned(), "a:b".to_owned()));
        assert_eq!(of("root:", None), ("root".to_owned(), String::new()));
        let whole = ("a:b".to_owned(), "c".to_owned());
        assert_eq!(of("a:b", Some("c")), whole);
        assert!(matches!(args(":x", None).user(), Err(Failure::Usage(_))));
    }

    #[test]
    fn password_is_not_shown() {
        let shown = format!("{:?}", args("root:secret", Some("secret")));
        assert!(!shown.contains("secret"), "{shown}");
    }
}
