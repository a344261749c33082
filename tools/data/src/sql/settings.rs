//! Where and as whom the shell connects. As in psql, a URL overrides the flags, which override libpq's variables.
//!
//! A URL is `postgresql://USER:PASSWORD@HOST:PORT,HOST:PORT/DATABASE?sslmode=MODE`. Errors never repeat a part of it that may belong to
//! a password.

use std::collections::BTreeMap;
use std::env;
use std::time::Duration;

use flotilla_cli_common::connect::ConnectArgs;
use flotilla_cli_common::endpoints;
use flotilla_cli_common::tls::TlsArgs;
use flotilla_cli_common::user::User;
use percent_encoding::percent_decode_str;

use super::SqlArgs;
use super::connection::Target;
use crate::failure::{Failure, warn};

/// The supported parameters of libpq, with their variables.
const PARAMETERS: [(&str, &str); 9] = [
    ("host", "PGHOST"),
    ("port", "PGPORT"),
    ("user", "PGUSER"),
    ("password", "PGPASSWORD"),
    ("dbname", "PGDATABASE"),
    ("sslmode", "PGSSLMODE"),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("sslcert", "PGSSLCERT"),
    ("sslkey", "PGSSLKEY"),
];
const ESCAPE: &str = "in a user, password or database, write / as %2F, ? as %3F and @ as %40";

/// Values by the name of their parameter. None is empty.
#[derive(Default)]
struct Settings(BTreeMap<&'static str, String>);

fn usage(text: impl Into<String>) -> Failure {
    Failure::Usage(text.into())
}

impl Settings {
    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    fn set(&mut self, name: &'static str, value: &str) {
        if !value.is_empty() {
            self.0.insert(name, value.to_owned());
        }
    }

    fn set_encoded(&mut self, name: &'static str, value: &str) {
        self.set(name, &percent_decode_str(value).decode_utf8_lossy());
    }

    fn names_server(&self) -> bool {
        self.get("host").or(self.get("port")).is_some()
    }

    fn of_arguments(args: &SqlArgs) -> Result<Self, Failure> {
        let mut settings = Self::default();
        let flags = [&args.host, &args.port, &args.username];
        for (name, value) in ["host", "port", "user"].into_iter().zip(flags) {
            settings.set(name, value.as_deref().unwrap_or_default());
        }
        let named = args.url.as_deref().or(args.database.as_deref());
        let named = named.unwrap_or_default();
        match (named.strip_prefix("postgresql://")).or(named.strip_prefix("postgres://")) {
            Some(url) => settings.read_url(url)?,
            None if named.contains('=') => {
                return Err(usage(
                    "connection strings are not supported; use a URL, as in postgresql://USER@HOST:PORT/DATABASE",
                ));
            }
            None => settings.set("dbname", named),
        }
        Ok(settings)
    }

    /// Reads a URL without its scheme.
    fn read_url(&mut self, url: &str) -> Result<(), Failure> {
        let malformed = || usage(format!("the connection URL is malformed; {ESCAPE}"));
        // As in libpq, the credentials may have a `?`.
        let before_path = url.split('/').next().unwrap_or(url);
        let (credentials, rest) = match before_path.rfind('@') {
            Some(at) => (&url[..at], &url[at + 1..]),
            None => ("", url),
        };
        let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (addresses, database) = rest.split_once('/').unwrap_or((rest, ""));
        let (hosts, ports): (Vec<_>, Vec<_>) = (addresses.split(','))
            .map(|address| match address.rsplit_once(':') {
                Some(parts) if !address.ends_with(']') => parts,
                _ => (address, ""),
            })
            .unzip();
        let is_port = |port: &&str| port.is_empty() || port.parse::<u16>().is_ok();
        // A `/` in the password moves its `@` into the path.
        if !ports.iter().all(is_port) || credentials.is_empty() && database.contains('@') {
            return Err(malformed());
        }
        self.set_encoded("user", user);
        self.set_encoded("password", password);
        self.set_encoded("host", &hosts.join(","));
        self.set_encoded("port", &ports.join(","));
        self.set_encoded("dbname", database);
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').ok_or_else(malformed)?;
            match PARAMETERS.iter().find(|(known, _)| *known == name) {
                Some((name, _)) => self.set_encoded(name, value),
                None if query.contains('@') => return Err(malformed()),
                None => {
                    return Err(usage(format!(
                        "the connection URL has the parameter {name:?}, which this shell does not support; remove it"
                    )));
                }
            }
        }
        Ok(())
    }

    fn of_variables() -> Self {
        let mut settings = Self::default();
        for (name, variable) in PARAMETERS {
            let value = env::var_os(variable).unwrap_or_default();
            settings.set(name, &value.to_string_lossy());
        }
        settings
    }

    /// Moves the TLS settings into `tls`, and returns whether the connection needs TLS.
    fn apply_tls(&self, tls: &mut TlsArgs) -> Result<bool, Failure> {
        let file = |name| self.get(name).map(Into::into);
        let is_system = self.get("sslrootcert") == Some("system");
        tls.cacert = (file("sslrootcert").or(tls.cacert.take())).filter(|_| !is_system);
        tls.cert = file("sslcert").or(tls.cert.take());
        tls.key = file("sslkey").or(tls.key.take());
        if tls.cert.is_some() != tls.key.is_some() {
            return Err(usage("a client certificate needs both sslcert and sslkey"));
        }
        match self.get("sslmode") {
            Some("verify-full") => Ok(true),
            None if is_system => Ok(true),
            _ if is_system => Err(usage("sslrootcert=system needs sslmode=verify-full")),
            Some("disable") => Ok(false),
            None | Some("allow" | "prefer") => Ok(tls.cacert.is_some() || tls.cert.is_some()),
            // Endpoints are always verified in full.
            Some("require" | "verify-ca") if !self.names_server() => Ok(true),
            Some(mode @ ("require" | "verify-ca")) => {
                // The system's CAs sign certificates for anybody, so only the name makes them a proof.
                tls.skip_host_name = tls.cacert.is_some();
                tls.insecure_skip_tls_verify |= mode == "require" && tls.cacert.is_none();
                Ok(true)
            }
            Some(mode) => Err(usage(format!("unknown sslmode {mode:?}"))),
        }
    }

    /// Moves the hosts and the TLS settings into `connect`.
    fn apply(&self, connect: &mut ConnectArgs) -> Result<(), Failure> {
        let needs_tls = self.apply_tls(&mut connect.tls)?;
        if !self.names_server() {
            let is_optional = matches!(self.get("sslmode"), None | Some("allow" | "prefer"))
                && self.get("sslrootcert") != Some("system");
            if needs_tls && !is_optional {
                let urls = endpoints::choose(&connect.endpoints)?;
                if !urls.iter().all(|url| multiraft::tls::is_protected(url)) {
                    return Err(usage("this sslmode needs a host, or https:// endpoints"));
                }
            }
            return Ok(());
        }
        if connect.has_endpoints() {
            return Err(usage(
                "name the server in the URL or in --endpoints, not in both",
            ));
        }
        let list = |name| self.get(name).unwrap_or_default().split(',').collect();
        let (hosts, ports): (Vec<_>, Vec<_>) = (list("host"), list("port"));
        if ports.len() > 1 && ports.len() != hosts.len() {
            return Err(usage("give one port, or one for each host"));
        }
        let scheme = if needs_tls { "https" } else { "http" };
        for (host, port) in hosts.into_iter().zip(ports.into_iter().cycle()) {
            let port = if port.is_empty() { "5432" } else { port };
            connect.endpoints.push(match host.trim_matches(['[', ']']) {
                "" => format!("{scheme}://127.0.0.1:{port}"),
                dir if dir.starts_with('/') => format!("unix://{dir}/.s.PGSQL.{port}"),
                host if host.contains(':') => format!("{scheme}://[{host}]:{port}"),
                host => format!("{scheme}://{host}:{port}"),
            });
        }
        Ok(())
    }
}

/// Combines the flags, the URL and the variables.
pub(super) fn target(args: &SqlArgs) -> Result<Target, Failure> {
    let (mut settings, mut variables) = (Settings::of_arguments(args)?, Settings::of_variables());
    let mut connect = args.connect.clone();
    let is_given = settings.names_server();
    let has_endpoints = connect.has_endpoints()
        || env::var_os(endpoints::VARIABLE).is_some_and(|list| !list.is_empty());
    if has_endpoints && !is_given && variables.names_server() {
        warn(
            "ignoring libpq's variables, because the endpoints take the place of PGHOST and PGPORT",
        );
        variables = Settings::default();
    }
    let tls = &connect.tls;
    for (name, flag) in [
        ("sslrootcert", &tls.cacert),
        ("sslcert", &tls.cert),
        ("sslkey", &tls.key),
    ] {
        variables.0.retain(|key, _| *key != name || flag.is_none());
    }
    let must_be_flotilla = !is_given && variables.names_server();
    let (named_user, named_password) = (settings.0.remove("user"), settings.0.remove("password"));
    variables.0.append(&mut settings.0);
    let mut settings = variables;
    settings.apply(&mut connect)?;

    let mut connector = connect.open(Duration::from_secs(args.timeout))?;
    let (libpq_user, password) = match (&connector.user, named_user) {
        (Some(user), Some(name)) if name != user.name() && named_password.is_none() => {
            return Err(usage(format!(
                "the URL or -U names the user {name:?}, and --user names {:?}",
                user.name()
            )));
        }
        (Some(_), name) => (name, named_password),
        (None, name) => (
            name.or(settings.0.remove("user")),
            named_password.or(settings.0.remove("password")),
        ),
    };
    let user = match (&libpq_user, &connector.user) {
        (Some(name), _) => name.clone(),
        (None, Some(user)) => user.name().to_owned(),
        (None, None) => (connect.tls.common_name()?).unwrap_or_else(|| "postgres".to_owned()),
    };
    if let Some(password) = password {
        connector.user = Some(User::new(user.clone(), password));
    }
    let database = settings.0.remove("dbname").or(libpq_user);
    Ok(Target {
        connector,
        user,
        database: database.unwrap_or_else(|| "postgres".to_owned()),
        must_be_flotilla,
    })
}
