//! The member that a data directory belongs to: read at each start, and drawn or asked for when the directory is new.

use std::path::Path;

use raft_log::StoreId;
use raft_log::vfs::SharedVfs;
use tracing::info;

use crate::config::Config;
use crate::error::NodeError;
use crate::files::identity::Identity;
use crate::files::{text, vacancy};
use crate::membership::initial::InitialMember;
use crate::membership::levels::Level;
use crate::membership::peers::{PeerBook, check_alone};
use crate::support::random::random_u64;

/// The file of a recovery from a lost majority that has not finished.
pub const RECOVERY: &str = "RECOVERY";

/// The steps of an open that only a node can take.
pub trait Member {
    /// Finishes an interrupted recovery from a lost majority, if there is one.
    fn finish_recovery(&self, vfs: &SharedVfs, dir: &Path) -> Result<(), NodeError>;

    /// Whether the settings name a member whose cluster this one joins.
    fn has_join_url(&self) -> bool;

    /// Asks an existing cluster for the identity of a new directory. `None` if the directory founds a cluster. `config` has the resolved path.
    fn join(
        &self,
        vfs: &SharedVfs,
        config: &Config,
    ) -> Option<Result<(Identity, PeerBook), NodeError>>;
}

/// Refuses a directory that only a node can run.
pub(crate) fn check_lone(vfs: &SharedVfs, dir: &Path) -> Result<(), NodeError> {
    for name in [RECOVERY, "UNFINISHED"] {
        if text::read(vfs.as_ref(), &dir.join(name), 4 << 20)?.is_some() {
            return Err(NodeError::NeedsNode {
                dir: dir.to_owned(),
            });
        }
    }
    check_alone(vfs, dir)
}

/// Reads the identity of a directory and the members that it knows, and writes them again; or draws them for a new directory, which is
/// one until its identity is written.
pub fn identify(
    vfs: &SharedVfs,
    config: &Config,
    member: Option<&dyn Member>,
) -> Result<(Identity, PeerBook), NodeError> {
    let dir = &config.data_dir;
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
            if member.is_some_and(Member::has_join_url)
                && peers.creation().is_none()
                && peers.ids().len() == 1
            {
                return Err(NodeError::Initial(format!(
                    "{} already contains a standalone database, so it cannot join a cluster; open it without `join`, or keep it and join with another directory",
                    dir.display()
                )));
            }
            (identity, peers)
        }
        None => {
            vacancy::check_free(vfs, dir)?;
            if let Some(joined) = member.and_then(|member| member.join(vfs, config)) {
                return joined;
            }
            draw(vfs, config, Level::default())?
        }
    };
    identity.write(vfs.as_ref(), dir)?;
    Ok((identity, peers))
}

/// Draws the identity of a member that founds its cluster, and writes only `PEERS`.
pub(crate) fn draw(
    vfs: &SharedVfs,
    config: &Config,
    level: Level,
) -> Result<(Identity, PeerBook), NodeError> {
    let first = (config.initial)
        .first(&config.name, &config.peer_urls, &config.initial_token)
        .map_err(NodeError::Initial)?;
    let peers = PeerBook::create_at(vfs, &config.data_dir, &first.members, level)?;
    let identity = Identity {
        store: StoreId(random_u64()?),
        cluster: first.cluster,
        member: first.me,
        name: config.name.clone(),
        boot: 0,
    };
    Ok((identity, peers))
}
