//! The member that `backup restore` and `snapshot restore` create. It has the settings that `flotilla server` would have with the same
//! flags, environment and configuration file.

use std::path::PathBuf;

use clap::Args;
use flotilla_etcd::urls::is_url;
use flotilla_node::{InitialCluster, RestoreOptions};

use crate::failure::Failure;

/// Returns the value of a server option, by its name.
pub type Lookup = Box<dyn Fn(&str) -> String>;

/// Resolves the server's options for these flags.
pub type ServerSettings = fn(Vec<String>) -> Result<Lookup, String>;

#[derive(Args, Debug)]
pub(crate) struct NewMemberArgs {
    /// The data directory to create; if it exists, it must not hold the data of Flotilla, etcd or Consul [default: flotilla.data]
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// The server's configuration file. It and the server's variables, such as FLOTILLA_DATA_DIR, supply the defaults of the member's flags
    #[arg(long, value_name = "FILE")]
    config_file: Option<String>,
    /// Name of the member [default: default]
    #[arg(long)]
    name: Option<String>,
    /// The server's --address, which sets the default of its peer URL
    #[arg(long)]
    address: Option<String>,
    /// The server's --ports, which set the default of its peer URL
    #[arg(long, value_name = "CLIENT[,PEER]")]
    ports: Option<String>,
    /// Members of the new cluster, as comma-separated NAME=URL pairs [default: only this member]
    #[arg(long)]
    initial_cluster: Option<String>,
    /// Token that distinguishes the new cluster from others; do not reuse the old one [default: etcd-cluster]
    #[arg(long)]
    initial_cluster_token: Option<String>,
    /// Comma-separated peer URLs of the member [default: http://127.0.0.1:2380]
    #[arg(long)]
    initial_advertise_peer_urls: Option<String>,
}

impl NewMemberArgs {
    /// The options of a restore that keeps the revisions.
    pub(crate) fn options(&self, settings: ServerSettings) -> Result<RestoreOptions, Failure> {
        let flags = [
            ("config-file", &self.config_file),
            ("name", &self.name),
            ("address", &self.address),
            ("ports", &self.ports),
            ("initial-cluster", &self.initial_cluster),
            ("initial-cluster-token", &self.initial_cluster_token),
            (
                "initial-advertise-peer-urls",
                &self.initial_advertise_peer_urls,
            ),
        ];
        let flags = flags
            .iter()
            .filter_map(|(name, value)| Some(format!("--{name}={}", value.as_ref()?)));
        let setting = settings(flags.collect()).map_err(Failure::Usage)?;
        let (name, urls) = (setting("name"), setting("initial-advertise-peer-urls"));
        let peer_urls: Vec<String> = urls.split(',').map(|url| url.trim().to_owned()).collect();
        let initial = match setting("initial-cluster").as_str() {
            "" if self.initial_cluster.is_none() => InitialCluster::of_one(&name, &peer_urls),
            value => InitialCluster::parse(value)
                .map_err(|error| Failure::Usage(format!("--initial-cluster: {error}")))?,
        };
        if let Some(url) = initial.urls().chain(&peer_urls).find(|url| !is_url(url)) {
            let text = format!("{url:?}: expected a URL such as http://127.0.0.1:2380");
            return Err(Failure::Usage(text));
        }
        let data_dir = self
            .data_dir
            .clone()
            .unwrap_or_else(|| setting("data-dir").into());
        if data_dir.as_os_str().is_empty() {
            return Err(Failure::Usage(
                "the configured data directory is empty; set --data-dir".to_owned(),
            ));
        }
        Ok(RestoreOptions {
            data_dir,
            name,
            initial,
            initial_token: setting("initial-cluster-token"),
            peer_urls,
            check_hash: true,
            bump_revision: 0,
            mark_compacted: false,
        })
    }
}
