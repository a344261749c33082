//! Makes the directory of a member that has left its cluster ready to join again.
//!
//! A removed member never returns under its id. So the server moves its files into the folder `left-<member id>`, and joins as a new member.
//! `LEAVING` is removed last, so the next start finishes a move that a crash has interrupted.

use std::path::Path;
use std::time::Duration;

use multiraft::tls::ClientTls;
use multiraft::transport::PeerAccess;
use multiraft::transport::joining::confirms_removal;
use raft_log::vfs::SharedVfs;
use tracing::{info, warn};

use super::record::Record;
use crate::membership::leaving::Leaving;
use crate::net::book::MemberBook;
use flotilla_local::error::NodeError;
use flotilla_local::files::directory::sync_dir;
use flotilla_local::files::identity::Identity;
use flotilla_local::files::vacancy::LEFT;
use flotilla_local::membership::peers::PeerBook;

/// The others confirm a removal only after their farewell of two seconds.
const CONFIRM_ROUNDS: usize = 4;
const CONFIRM_PAUSE: Duration = Duration::from_secs(1);

/// Handles the file `LEAVING` at a start, under the directory's lock. Returns the request if its outcome is still unknown; the server then
/// starts as a member, because the cluster may need its vote.
pub(super) fn settle(
    vfs: &SharedVfs,
    dir: &Path,
    tls: Option<&ClientTls>,
    access: &PeerAccess,
    should_stop: &mut dyn FnMut() -> bool,
) -> Result<Option<u64>, NodeError> {
    let Some(mut leaving) = Leaving::read(vfs, dir)? else {
        return Ok(None);
    };
    let identity = Identity::read(vfs.as_ref(), dir)?;
    let is_foreign = match &identity {
        Some(identity) => identity.member != leaving.member,
        None => !leaving.is_removed,
    };
    if is_foreign {
        // An operator has replaced the member's files.
        return Leaving::remove(vfs, dir).map(|()| None);
    }
    let mut others = PeerBook::open(vfs, dir)?
        .map(|book| book.urls())
        .unwrap_or_default();
    others.remove(&leaving.member);
    let others: Vec<String> = others.into_values().flatten().collect();
    if let Some(identity) = identity.filter(|_| !leaving.is_removed) {
        if !is_confirmed(&identity, &others, tls, access, should_stop) {
            warn!(
                "this member was leaving its cluster when it stopped, but no other member confirms its removal; starting as a member"
            );
            return Ok(Some(leaving.request));
        }
        leaving.is_removed = true;
    }
    // Also if it says so already: a file that is merely readable may not be on disk.
    leaving.write(vfs, dir)?;
    let record = match Record::read(vfs, dir)? {
        Some(record) => record,
        None => Record {
            knows_cluster: true,
            former_peers: others,
            ..Record::new()?
        },
    };
    record.write(vfs, dir)?;
    move_aside(vfs, dir, leaving)?;
    Leaving::remove(vfs, dir).map(|()| None)
}

fn is_confirmed(
    me: &Identity,
    others: &[String],
    tls: Option<&ClientTls>,
    access: &PeerAccess,
    should_stop: &mut dyn FnMut() -> bool,
) -> bool {
    info!("asking the other members whether this one has left the cluster");
    for round in 0..CONFIRM_ROUNDS {
        if round > 0 {
            std::thread::park_timeout(CONFIRM_PAUSE);
        }
        for url in others {
            if should_stop() {
                return false;
            }
            if confirms_removal(url, tls, access, me.cluster, me.member) {
                return true;
            }
        }
    }
    false
}

fn move_aside(vfs: &SharedVfs, dir: &Path, leaving: Leaving) -> Result<(), NodeError> {
    let aside = dir.join(format!("{LEFT}{:016x}", leaving.member.0));
    let created = vfs.create_dir_all(&aside);
    created.map_err(|error| NodeError::io("cannot create", &aside, error))?;
    sync_dir(vfs, dir)?;
    let names = vfs
        .list(dir)
        .map_err(|error| NodeError::io("cannot list", dir, error))?;
    for name in names.iter().filter(|name| is_of_member(name)) {
        let from = dir.join(name);
        let moved = vfs.rename(&from, &aside.join(name));
        moved.map_err(|error| NodeError::io("cannot move aside", &from, error))?;
    }
    sync_dir(vfs, &aside)?;
    sync_dir(vfs, dir)?;
    warn!(
        "this server has left its cluster, and joins it again as a new member; its former data is now in {}, which you can delete once it has joined",
        aside.display()
    );
    Ok(())
}

/// Whether a name in a data directory belongs to one membership. Certificates, the lock and an operator's files stay in place.
fn is_of_member(name: &str) -> bool {
    const NAMES: [&str; 14] = [
        "AGES",
        "COMPACTION",
        "EVENTS",
        "EVENTS.old",
        "HISTORY",
        "IDENTITY",
        "PEERS",
        "UNFINISHED",
        "engine",
        "log",
        "log.copying",
        "log.renewed",
        "ranges",
        "snap",
    ];
    const PREFIXES: [&str; 4] = ["RECOVERED-", "engine.damaged-", "log.damaged-", "upload-"];
    NAMES.contains(&name) || PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}
