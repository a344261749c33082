//! The member that a data directory belongs to: read at each start, and drawn or asked for when the directory is new.

use raft_log::StoreId;
use raft_log::vfs::SharedVfs;
use tracing::info;

use crate::error::NodeError;
use crate::files::identity::Identity;
use crate::files::vacancy;
use crate::membership::initial::{InitialMember, InitialState};
use crate::membership::peers::PeerBook;
use crate::net;
use crate::startup::config::NodeConfig;
use crate::support::random::random_u64;

/// Reads the identity of a directory and the members that it knows, and writes them again; or draws them for a new directory, which is
/// one until its identity is written.
pub(crate) fn identify(
    vfs: &SharedVfs,
    config: &NodeConfig,
) -> Result<(Identity, PeerBook), NodeError> {
    let (dir, joins) = (&config.data_dir, &config.join);
    let (identity, peers) = match Identity::read(vfs.as_ref(), dir)? {
        Some(identity) => {
            vacancy::finish_restore(vfs, dir)?;
            info!(
                member = %identity.member,
                "the data directory already belongs to a member; ignoring the --initial flags"
            );
            let peers = match PeerBook::open(vfs, dir)? {
                Some(peers) => peers,
                // A directory of a version that knew one member only.
                None => {
                    let alone = InitialMember {
                        id: identity.member,
                        name: identity.name.clone(),
                        peer_urls: config.peer_urls.clone(),
                    };
                    PeerBook::create(vfs, dir, &[alone])?
                }
            };
            if joins.is_some() && peers.creation().is_none() && peers.ids().len() == 1 {
                return Err(NodeError::Initial(format!(
                    "{} already contains a standalone database, so it cannot join a cluster; open it without `join`, or keep it and join with another directory",
                    dir.display()
                )));
            }
            (identity, peers)
        }
        None => {
            vacancy::check_free(vfs, dir)?;
            if joins.is_some() || config.initial_state == InitialState::Existing {
                return net::join(vfs, config);
            }
            let first = config
                .initial
                .first(&config.name, &config.peer_urls, &config.initial_token)
                .map_err(NodeError::Initial)?;
            let peers = PeerBook::create(vfs, dir, &first.members)?;
            let identity = Identity {
                store: StoreId(random_u64()?),
                cluster: first.cluster,
                member: first.me,
                name: config.name.clone(),
                boot: 0,
            };
            (identity, peers)
        }
    };
    identity.write(vfs.as_ref(), dir)?;
    Ok((identity, peers))
}
