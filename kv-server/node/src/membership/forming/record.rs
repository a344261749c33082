//! The file `FORMING`: the promises of a server that has no cluster yet. The node removes it once it has written `IDENTITY`.

use std::path::Path;

use multiraft::transport::joining::Founder;
use raft_log::vfs::SharedVfs;

use flotilla_local::error::NodeError;
use flotilla_local::files::text;
use flotilla_local::files::vacancy::FORMING;
use flotilla_local::support::random::random_u64;

const KIND: &str = "flotilla-forming";
const FILE_BYTES_MAX: u64 = 1 << 20;
const KNOWS_CLUSTER: &str = "knows-cluster";

/// The content of the file.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Record {
    /// Random. A server that loses its disk gets another one.
    pub(super) store: u64,
    /// The only servers that this one may found a cluster with, sorted by store id.
    pub(super) agreed: Vec<Founder>,
    /// This server has found a cluster or belonged to one, so it only joins.
    pub(super) knows_cluster: bool,
    /// Peer URLs of the cluster that this server has left.
    pub(super) former_peers: Vec<String>,
}

impl Record {
    pub(super) fn new() -> Result<Self, NodeError> {
        Ok(Self {
            store: random_u64()?,
            ..Self::default()
        })
    }

    pub(super) fn write(&self, vfs: &SharedVfs, dir: &Path) -> Result<(), NodeError> {
        let mut lines = vec![format!("store {:016x}\n", self.store)];
        lines.extend(self.knows_cluster.then(|| format!("{KNOWS_CLUSTER}\n")));
        lines.extend(self.agreed.iter().map(|one| {
            let (url, name) = (text::in_line(&one.peer_url), text::in_line(&one.name));
            format!("founder {:016x} {url} {name}\n", one.store)
        }));
        let peers = self.former_peers.iter();
        lines.extend(peers.map(|url| format!("peer {}\n", text::in_line(url))));
        Ok(text::write(
            vfs.as_ref(),
            dir,
            FORMING,
            &text::seal(KIND, &lines.concat()),
        )?)
    }

    /// Reads the file; none without it.
    pub(super) fn read(vfs: &SharedVfs, dir: &Path) -> Result<Option<Self>, NodeError> {
        let path = dir.join(FORMING);
        let Some(content) = text::read(vfs.as_ref(), &path, FILE_BYTES_MAX)? else {
            return Ok(None);
        };
        let mut record = Self::default();
        for line in text::unseal(&content, KIND, &path)?.lines() {
            let damaged = || text::damaged(&path, format!("cannot parse the line {line:?}"));
            record.take(line).ok_or_else(damaged)?;
        }
        Ok(Some(record))
    }

    /// Ignores unknown lines.
    fn take(&mut self, line: &str) -> Option<()> {
        let mut words = line.splitn(4, ' ');
        match words.next()? {
            "store" => self.store = u64::from_str_radix(words.next()?, 16).ok()?,
            KNOWS_CLUSTER => self.knows_cluster = true,
            "founder" => self.agreed.push(Founder {
                store: u64::from_str_radix(words.next()?, 16).ok()?,
                peer_url: words.next()?.to_owned(),
                name: words.next()?.to_owned(),
            }),
            "peer" => self.former_peers.push(words.next()?.to_owned()),
            _ => {}
        }
        Some(())
    }
}
