//! The options for Consul's clients.

use std::net::SocketAddr;
use std::path::PathBuf;

use flotilla_keyspace::mvcc::check_name_of;
use flotilla_node::KeyspaceKind;

use super::KeyspaceConfig;
use super::error::BadOption;
use super::layers::Setting;
use super::reader::{Reader, items};

/// The datacenter of a URL without a name.
const DATACENTER: &str = "dc1";

/// What is served to them. By default nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ConsulConfig {
    /// Each datacenter once, with where its clients connect.
    pub(crate) datacenters: Vec<KeyspaceConfig>,
    /// Where the DNS is served, by UDP and TCP.
    pub(crate) dns: Vec<SocketAddr>,
    /// Files and directories with Consul's own settings, later ones over earlier ones.
    pub(crate) files: Vec<PathBuf>,
}

impl Reader<'_> {
    /// `keyspaces` are those of etcd's clients, whose names no datacenter can have.
    pub(super) fn consul(&self, keyspaces: &[KeyspaceConfig]) -> Result<ConsulConfig, BadOption> {
        let datacenters = self.datacenters(keyspaces)?;
        for option in ["consul-dns", "consul-config"] {
            if datacenters.is_empty() && !self.settings.get(option).value.is_empty() {
                return Err(self.conflict(
                    option,
                    "--consul to be set too, such as --consul http://127.0.0.1:8500",
                ));
            }
        }
        let address = |text: &str| {
            let expected = "an IP address and a port such as 127.0.0.1:8600";
            text.parse().map_err(|_| self.wrong("consul-dns", expected))
        };
        let dns = items(&self.settings.get("consul-dns").value).map(address);
        Ok(ConsulConfig {
            datacenters,
            dns: dns.collect::<Result<_, _>>()?,
            files: (self.list("consul-config").into_iter())
                .map(PathBuf::from)
                .collect(),
        })
    }

    fn datacenters(&self, keyspaces: &[KeyspaceConfig]) -> Result<Vec<KeyspaceConfig>, BadOption> {
        let option = "consul";
        let Setting { value, origin } = self.settings.get(option);
        let mut datacenters: Vec<KeyspaceConfig> = Vec::new();
        for given in items(value) {
            let (name, url) = given.split_once('=').unwrap_or((DATACENTER, given));
            check_name_of(KeyspaceKind::Consul, name)
                .map_err(|error| BadOption::value(option, origin, error))?;
            if keyspaces.iter().any(|one| one.name == name) {
                let problem = format!(
                    "--keyspace also uses the name \"{name}\"; a keyspace and a datacenter cannot share a name"
                );
                return Err(BadOption::value(option, origin, problem).in_conflict());
            }
            let urls = self.checked_urls(option, std::iter::once(url))?;
            let listen = self.addresses_of(option, &urls)?;
            match datacenters.iter_mut().find(|known| known.name == name) {
                Some(known) => {
                    known.urls.extend(urls);
                    known.listen.extend(listen);
                }
                None => datacenters.push(KeyspaceConfig {
                    name: name.to_owned(),
                    urls,
                    listen,
                }),
            }
        }
        Ok(datacenters)
    }
}

#[cfg(test)]
mod tests {
    use crate::config::{ServerConfig, gather, server_command};

    use super::*;

    fn read(args: &[&str]) -> Result<ConsulConfig, String> {
        let args = std::iter::once("server").chain(args.iter().copied());
        let flags = server_command().try_get_matches_from(args).unwrap();
        let settings = gather(&flags, |_| None).unwrap();
        ServerConfig::new(&settings).map(|config| config.consul)
    }

    #[test]
    fn datacenters_have_a_name_or_are_dc1() {
        assert_eq!(read(&[]), Ok(ConsulConfig::default()));
        let args = [
            "--consul=http://127.0.0.1:8500",
            "--consul=dc_2=http://127.0.0.1:8501,http://127.0.0.1:8502",
            "--consul-dns=127.0.0.1:8600,[::1]:8600",
            "--consul-config=/etc/consul.d",
        ];
        let config = read(&args).unwrap();
        let urls = |one: &KeyspaceConfig| (one.name.clone(), one.urls.len());
        let found: Vec<_> = config.datacenters.iter().map(urls).collect();
        assert_eq!(found, [("dc1".to_owned(), 2), ("dc_2".to_owned(), 1)]);
        assert_eq!(config.dns.len(), 2);
        assert_eq!(config.files, [PathBuf::from("/etc/consul.d")]);
    }

    #[test]
    fn wrong_options_are_refused_with_what_was_expected() {
        let url = "--consul=http://127.0.0.1:8500";
        for (args, expected) in [
            (
                vec!["--consul=DC=http://127.0.0.1:1"],
                "is not a valid datacenter name",
            ),
            (vec!["--consul=127.0.0.1:8500"], "expected URLs such as"),
            (
                vec!["--consul-dns=127.0.0.1:8600"],
                "--consul to be set too",
            ),
            (vec!["--consul-config=a.json"], "--consul to be set too"),
            (
                vec![url, "--consul-dns=localhost"],
                "such as 127.0.0.1:8600",
            ),
            (
                vec![url, "--keyspace=dc1=http://127.0.0.1:1"],
                "cannot share a name",
            ),
        ] {
            let error = read(&args).unwrap_err();
            assert!(error.contains(expected), "{args:?}: {error}");
        }
    }
}
