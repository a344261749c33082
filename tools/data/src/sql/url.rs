//! PostgreSQL's connection URLs: `postgresql://USER:PASSWORD@HOST:PORT,HOST:PORT/DATABASE?sslmode=MODE`.

use flotilla_cli_common::connect::ConnectArgs;
use percent_encoding::percent_decode_str;

use crate::failure::Failure;

/// The parts of a URL that are not about the connection.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Login {
    pub(super) user: Option<String>,
    pub(super) password: Option<String>,
    pub(super) database: Option<String>,
}

/// None unless the text is a URL.
pub(super) fn body_of(text: &str) -> Option<&str> {
    (text.strip_prefix("postgresql://")).or_else(|| text.strip_prefix("postgres://"))
}

/// Moves the hosts and the TLS settings of a URL into `connect`. Errors do not repeat the URL, which may hold a password.
pub(super) fn apply(body: &str, connect: &mut ConnectArgs) -> Result<Login, Failure> {
    let refuse = |text: String| Err(Failure::Usage(format!("the connection URL {text}")));
    let decoded = |text: &str| {
        (!text.is_empty()).then(|| percent_decode_str(text).decode_utf8_lossy().into_owned())
    };
    let (body, query) = body.split_once('?').unwrap_or((body, ""));
    let (authority, database) = body.split_once('/').unwrap_or((body, ""));
    let (credentials, hosts) = authority.rsplit_once('@').unwrap_or(("", authority));
    let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
    let mut login = Login {
        user: decoded(user),
        password: decoded(password),
        database: decoded(database),
    };
    let mut mode = "prefer";
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        match pair.split_once('=').unwrap_or((pair, "")) {
            ("sslmode", value) => mode = value,
            ("sslrootcert", file) => connect.tls.cacert = decoded(file).map(Into::into),
            ("sslcert", file) => connect.tls.cert = decoded(file).map(Into::into),
            ("sslkey", file) => connect.tls.key = decoded(file).map(Into::into),
            ("user", name) => login.user = decoded(name),
            ("password", text) => login.password = decoded(text),
            ("dbname", name) => login.database = decoded(name),
            (name, _) => {
                return refuse(format!(
                    "has the parameter {name:?}, which this shell does not support; remove it"
                ));
            }
        }
    }
    let tls = &mut connect.tls;
    if tls.cert.is_some() != tls.key.is_some() {
        return refuse("needs both sslcert and sslkey".to_owned());
    }
    let scheme = match mode {
        "allow" | "prefer" if tls.cacert.is_some() || tls.cert.is_some() => "https",
        "disable" | "allow" | "prefer" => "http",
        "require" | "verify-ca" | "verify-full" => "https",
        _ => return refuse(format!("has the unknown sslmode {mode:?}")),
    };
    // As in libpq, `require` verifies the server only if there is a CA.
    tls.insecure_skip_tls_verify |= mode == "require" && tls.cacert.is_none();
    if hosts.is_empty() && (scheme == "http" || mode == "prefer") {
        return Ok(login);
    }
    if hosts.is_empty() || connect.has_endpoints() {
        return refuse("must name the host itself, without --endpoints".to_owned());
    }
    let endpoint = |host: &str| match host.contains(':') && !host.ends_with(']') {
        true => format!("{scheme}://{host}"),
        false => format!("{scheme}://{host}:5432"),
    };
    connect.endpoints = hosts.split(',').map(endpoint).collect();
    Ok(login)
}
