//! What the commands of a batch will ask of single keys, read together before they are applied.
//!
//! One by one, reads that wait for the disk would hold up everybody. These only bring what is about to be needed into the caches
//! of the engine and the kernel. Whatever is not there is read when it is needed.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use crate::key_readers::KeyReaders;
use crate::state::codec::{ConsulMeta, ENTRY, Keys};
use crate::state::live::Live;
use crate::state::log_entry::{Action, Content, Decoded};
use flotilla_engine::Engine;
use flotilla_proto::command::command::Op;
use flotilla_proto::consul::{Operations, key_operation::Verb, operation};
use flotilla_proto::etcdserverpb::compare::CompareTarget;
use flotilla_proto::etcdserverpb::request_op::Request;
use flotilla_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, TxnRequest};

pub(crate) fn read_ahead(
    entries: &[Decoded],
    readers: &KeyReaders,
    engine: &Arc<dyn Engine>,
    keys: Keys,
    consul: Option<ConsulMeta>,
) {
    if !readers.are_slow() {
        return;
    }
    let mut wanted = Wanted::default();
    for entry in entries {
        let Content::Command(command) = &entry.content else {
            continue;
        };
        let op = match &command.action {
            Action::Op(op) => op,
            // These look up their keys in chunks while they run.
            Action::FlatTxn(_) | Action::Txn(..) => continue,
            Action::Roles(_) => continue,
        };
        match op {
            Op::Put(put) => wanted.put(put),
            Op::DeleteRange(delete) => wanted.delete(delete),
            Op::Txn(txn) => wanted.txn(txn),
            Op::Consul(list) => wanted.consul(list),
            _ => {}
        }
    }
    if wanted.0.is_empty() {
        // It took no time: else nothing would tell that the disk is not needed any more.
        readers.here(|| ());
        return;
    }
    let engine = Arc::clone(engine);
    if let Some(consul) = consul {
        let rows = wanted.0.into_keys();
        let rows = rows.map(|key| keys.in_epoch(ENTRY, consul.epoch, &key));
        readers.read_all(rows.collect(), move |row: Bytes| drop(engine.get(&row)));
        return;
    }
    readers.read_all(wanted.0.into_iter().collect(), move |(key, value)| {
        let live = Live::decode(engine.get(&keys.live(&key)).ok()??).ok()?;
        if value && live.inline.is_none() {
            drop(engine.get(&keys.version(&key, live.latest.modified)));
        }
        Some(())
    });
}

/// Keys that commands name, and whether they need more of them than metadata.
#[derive(Default)]
struct Wanted(BTreeMap<Bytes, bool>);

impl Wanted {
    fn add(&mut self, key: &Bytes, value: bool) {
        *self.0.entry(key.clone()).or_default() |= value;
    }

    fn put(&mut self, put: &PutRequest) {
        self.add(&put.key, put.prev_kv || put.ignore_value);
    }

    /// The keys of Consul's kind, whose records have their values.
    fn consul(&mut self, list: &Operations) {
        for operation in &list.operations {
            if let Some(operation::Op::Key(op)) = &operation.op
                && !matches!(op.verb(), Verb::GetTree | Verb::DeleteTree)
            {
                self.add(&op.key, true);
            }
        }
    }

    fn delete(&mut self, delete: &DeleteRangeRequest) {
        if delete.range_end.is_empty() {
            self.add(&delete.key, delete.prev_kv);
        }
    }

    /// Of both branches: which one it takes is not known yet.
    fn txn(&mut self, txn: &TxnRequest) {
        for compare in &txn.compare {
            if compare.range_end.is_empty() {
                self.add(&compare.key, compare.target == CompareTarget::Value as i32);
            }
        }
        let ops = txn.success.iter().chain(&txn.failure);
        for op in ops.filter_map(|op| op.request.as_ref()) {
            match op {
                Request::RequestPut(put) => self.put(put),
                Request::RequestDeleteRange(delete) => self.delete(delete),
                Request::RequestTxn(txn) => self.txn(txn),
                Request::RequestRange(range) if range.range_end.is_empty() => {
                    self.add(&range.key, !range.keys_only && !range.count_only);
                }
                Request::RequestRange(_) => {}
            }
        }
    }
}
