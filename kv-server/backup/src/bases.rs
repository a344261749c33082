//! Reads one base on a thread of its own, so that the writer can save tails meanwhile. Only the writer stores objects.

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{Builder, Scope};

use crate::objects::{Packed, Packer};
use crate::pb::record::Is;
use crate::pb::request::Op;
use crate::pb::{Base, Keyspace, Position};
use crate::{CallError, Cluster, Error, Result};

pub(crate) enum Step {
    Object(Packed),
    End(Result<Position>),
}

/// A base in flight. Dropping it ends its thread at the next record.
pub(crate) struct Job {
    /// The tail that continues the base.
    pub(crate) tail: u64,
    pub(crate) keyspace: Keyspace,
    pub(crate) base: Base,
    pub(crate) steps: Receiver<Step>,
}

impl Job {
    pub(crate) fn start<'scope>(
        scope: &'scope Scope<'scope, '_>,
        cluster: &'scope dyn Cluster,
        (tail, keyspace): (u64, Keyspace),
        base: Base,
        packer: Packer,
    ) -> Result<Self> {
        let ((sender, steps), wanted) = (sync_channel(0), keyspace.clone());
        let work = move || {
            let end = read(cluster, wanted, base.stream, packer, &sender);
            // The writer may have given up.
            drop(sender.send(Step::End(end)));
        };
        let thread = Builder::new().name("backup-base".to_owned());
        thread
            .spawn_scoped(scope, work)
            .map_err(Error::io("start a thread"))?;
        Ok(Self {
            tail,
            keyspace,
            base,
            steps,
        })
    }
}

fn read(
    cluster: &dyn Cluster,
    keyspace: Keyspace,
    stream: u64,
    mut packer: Packer,
    steps: &SyncSender<Step>,
) -> Result<Position> {
    let mut end = None;
    cluster.call(Op::Base(keyspace), &mut |mut record| {
        record.stream = stream;
        let mut full = packer.push(&record);
        if let Some(Is::Done(at)) = record.is {
            (end, full) = (Some(at), full.or_else(|| packer.take()));
        }
        let sent = full.map_or(Ok(()), |full| steps.send(Step::Object(full)));
        sent.map_err(|_| CallError::Unavailable("the writer has stopped".to_owned()))
    })?;
    end.ok_or_else(|| Error::Unavailable("the base ended early".to_owned()))
}
