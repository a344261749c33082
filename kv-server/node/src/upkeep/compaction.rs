//! Compacts the history of an etcd keyspace on its schedule.

use multiraft::HostError;
use tracing::{info, warn};

use super::Rounds;
use flotilla_keyspace::Error;
use flotilla_keyspace::mvcc::CommandOutput;
use flotilla_proto::command::command::Op;
use flotilla_proto::etcdserverpb::CompactionRequest;

impl Rounds {
    pub(super) fn compact(&mut self) {
        let (now, leads) = (self.begun.elapsed(), self.leads());
        let revision = self.parts.store.revision();
        let Some(to) = self.compaction.poll(now, revision, leads) else {
            return;
        };
        let request = CompactionRequest {
            revision: to,
            physical: false,
        };
        let outcome = self.propose(Op::Compact(request));
        self.compacted(to, outcome);
    }

    pub(super) fn compacted(&mut self, to: i64, outcome: Result<CommandOutput, HostError>) {
        let now = self.begun.elapsed();
        match outcome {
            Ok(Ok(_)) => {
                info!(
                    revision = to,
                    "compacted history according to --auto-compaction-retention"
                );
                self.compaction.done(now, to);
            }
            // By somebody else.
            Ok(Err(Error::Compacted)) => self.compaction.done(now, to),
            Ok(Err(error)) => {
                warn!(%error, revision = to, "cannot compact history; retrying")
            }
            Err(HostError::Stopped) => {}
            Err(error) => {
                warn!(%error, revision = to, "cannot compact history; retrying")
            }
        }
    }
}
