//! A member that runs at another peer URL than the one that its cluster lists.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

use multiraft::tls::Listener;

use crate::startup::config::NodeConfig;
use flotilla_local::membership::roster::Roster;

/// The peer URLs of members, by name.
pub(super) type Addresses = BTreeMap<String, Vec<String>>;

/// The advertised peer URLs. A restart needs none, so the default counts only if the member listens there.
pub(super) fn own_urls(config: &NodeConfig, listeners: &[Listener]) -> Vec<String> {
    let default = SocketAddr::from((Ipv4Addr::LOCALHOST, 2380));
    let mut sockets = listeners.iter().map(|one| one.socket.local_addr());
    let listens_there = sockets.any(|address| address.is_ok_and(|address| address == default));
    let is_default =
        |url: &&String| url.ends_with("//127.0.0.1:2380") || url.ends_with("//localhost:2380");
    let urls = config.peer_urls.iter();
    urls.filter(|url| listens_there || !is_default(url))
        .cloned()
        .collect()
}

/// Further URLs to dial: those of `--initial-cluster`, if that names this member's new URL. When all members have moved, none reaches another
/// at its listed URL, and without a majority nobody can update the list.
pub(super) fn new_addresses(
    config: &NodeConfig,
    roster: &Roster,
    me: raft_log::NodeId,
) -> Addresses {
    let has_moved = (roster.get(me)).is_some_and(|listed| !listed.is_at(&config.peer_urls));
    let is_current = (config.initial.check_mine(&config.name, &config.peer_urls)).is_ok();
    match has_moved && is_current {
        true => config.initial.by_name().clone(),
        false => Addresses::new(),
    }
}
