//! Commands in a keyspace of Consul's kind: each entry is done as [`Work`], which joins the batch unless something was refused.

use raft_log::Index;

use super::work::{Done, Stop, Work};
use super::{CATALOG_BYTES_MAX, State};
use crate::Error;
use crate::consul::{Answer, Op as Operate, Operation, Operations, Refusal};
use crate::mvcc::read::{Fail, header};
use crate::state::batch::Batch;
use crate::state::tables::Tables;
use crate::state::tables::leases::Leases;
use crate::state::types::CommandResult;
use flotilla_proto::command::command::Op;
use flotilla_proto::etcdserverpb::LeaseRevokeResponse;

impl Tables {
    /// Executes a command that means something else in a keyspace of this kind, or nothing. An error has changed nothing.
    pub(crate) fn execute_consul(
        &mut self,
        op: Op,
        index: Index,
        batch: &mut Batch<'_>,
    ) -> Result<CommandResult, Fail> {
        match op {
            Op::Consul(mut list) => {
                if let [
                    Operation {
                        op: Some(Operate::Restore(step)),
                    },
                ] = &mut list.operations[..]
                {
                    let answer = self.restore(std::mem::take(step), index, batch)?;
                    return Ok(CommandResult::Consul(answer));
                }
                let is_full = self.alarms.is_full();
                let answer = self.change(index, batch, |work| run(work, list, is_full))?;
                Ok(CommandResult::Consul(answer))
            }
            Op::LeaseRevoke(request) => {
                if !self.leases.contains(request.id) {
                    return Err(Error::LeaseNotFound.into());
                }
                self.change(index, batch, |work| Ok(Ok(work.end_lease(request.id)?)))?
                    .expect("the end of a lease is never refused");
                let header = header(batch.meta.revision);
                Ok(CommandResult::LeaseRevoke(LeaseRevokeResponse { header }))
            }
            Op::LeaseExpire(expire) => {
                let leases = &self.leases;
                let items = expire.items.iter();
                let over = items.filter(|item| leases.is_granted(item.id, item.granted_index));
                let over: Vec<_> = over.map(|item| item.id).collect();
                let end = |work: &mut Work<'_>| {
                    over.into_iter().try_for_each(|id| work.end_lease(id))?;
                    Ok(Ok(()))
                };
                self.change(index, batch, end)?
                    .expect("the end of a lease is never refused");
                Ok(CommandResult::None)
            }
            _ => {
                let text = "a Consul keyspace does not support this command".to_owned();
                Err(Error::Invalid(text).into())
            }
        }
    }

    /// Ends all lock-delays, as only a seeded bug does.
    pub(crate) fn end_delays(&mut self, index: Index, batch: &mut Batch<'_>) -> Result<(), Fail> {
        if !self.consul.is_kept() {
            return Ok(());
        }
        let end = |work: &mut Work<'_>| {
            let leases = work.catalog().delaying();
            leases.into_iter().try_for_each(|id| work.end_lease(id))?;
            Ok(Ok(()))
        };
        self.change(index, batch, end)?
            .expect("the end of a lease is never refused");
        Ok(())
    }

    /// Does the work of one entry, which takes effect unless it ends with refusals or an error.
    pub(super) fn change<T>(
        &mut self,
        entry: Index,
        batch: &mut Batch<'_>,
        work: impl FnOnce(&mut Work<'_>) -> Result<Result<T, Vec<Refusal>>, Fail>,
    ) -> Result<Result<T, Vec<Refusal>>, Fail> {
        let state = self.consul.0.as_mut().expect("the kind was looked at");
        let mut scratch = Work::new(
            &*batch,
            (batch.rows.keys, &batch.meta),
            &self.leases,
            &state.catalog,
            entry,
        );
        scratch.batch = Some(batch);
        let done = work(&mut scratch);
        if matches!(done, Ok(Ok(_))) {
            scratch.finish().join(state, &mut self.leases, batch);
        } else if let Some(spill) = batch.spill {
            spill.clear();
        }
        done
    }
}

impl Done {
    /// Adds the rows to a batch.
    pub(super) fn write(&mut self, batch: &mut Batch<'_>) {
        for (key, change) in std::mem::take(&mut self.changes) {
            batch.rows.changes.insert(key, change);
        }
        match usize::try_from(self.grown) {
            Ok(grown) => batch.meta.grow(grown),
            Err(_) => batch.meta.shrink(self.grown.unsigned_abs() as usize),
        }
    }

    pub(super) fn join(mut self, state: &mut State, leases: &mut Leases, batch: &mut Batch<'_>) {
        self.write(batch);
        for step in self.leases {
            step.take(leases, self.entry, batch);
        }
        batch.meta.consul = Some(self.meta);
        if let Some(catalog) = self.catalog {
            state.catalog = catalog;
            state.is_changed = true;
        }
        if let Some(change) = self.change {
            batch.meta.revision += 1;
            state.catalog.index = change.index;
            state.is_changed = true;
            state.news.push(change);
        }
    }
}

/// Runs a list of operations. Those behind one that is refused are looked at as well, so that the client hears of all.
pub(super) fn run(work: &mut Work<'_>, list: Operations, is_full: bool) -> Result<Answer, Fail> {
    let (mut rows, mut refusals) = (Vec::new(), Vec::new());
    for (operation, one) in list.operations.into_iter().enumerate() {
        let Some(op) = one.op else {
            return Err(Error::Invalid("an operation is empty".to_owned()).into());
        };
        let (grown, bytes) = (work.grown(), work.catalog().bytes);
        let may_grow = work.may_grow(&op);
        match work.execute(op, &mut rows) {
            Ok(()) if !may_grow => {}
            Ok(()) if is_full && work.grown() > grown => return Err(Error::NoSpace.into()),
            Ok(()) => {
                let now = work.catalog().bytes;
                if now > bytes && now > CATALOG_BYTES_MAX {
                    let why = crate::consul::Why::Full;
                    refusals.push(Refusal { operation, why });
                }
            }
            Err(Stop::Refused(why)) => refusals.push(Refusal { operation, why }),
            Err(Stop::Failed(error)) => return Err(error.into()),
        }
    }
    Ok(match refusals.is_empty() {
        true => Ok(rows),
        false => Err(refusals),
    })
}
