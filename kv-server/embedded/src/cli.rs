//! Calls for the key commands of the `flotilla` binary. This is not part of the library's stable interface.

use std::sync::Arc;

use bytes::Bytes;
use flotilla_keyspace::consul::{self, KeyOperation, KeyQuery, KeyVerb, Operation, Operations};
use flotilla_keyspace::mvcc::CommandResult;
use flotilla_node::KeyspaceKind;
use flotilla_proto::command::command::Op;

use crate::keyspaces::Keyspace;
use crate::shared::Shared;
use crate::wait::block_on;
use crate::{Db, Error, ErrorKind, Result};

/// The keys of a Consul datacenter. Consul's ACLs do not apply.
pub struct Datacenter {
    keyspace: Arc<Keyspace>,
    shared: Arc<Shared>,
}

impl Db {
    /// Opens a datacenter that a server has created.
    #[doc(hidden)]
    pub fn datacenter(&self, name: &str) -> Result<Datacenter> {
        let first = self.first();
        // A keyspace is never removed, so a known one opens even if the default keyspace is stuck.
        if !first.store().keyspaces().contains_key(name) {
            first.fresh()?;
        }
        let kind = first.store().keyspaces().get(name).map(|one| one.kind());
        if kind != Some(KeyspaceKind::Consul) {
            let text = format!("there is no Consul datacenter {name:?}");
            return Err(Error::new(ErrorKind::Missing, text));
        }
        let shared = self.with_ranges()?;

        shared.with_node(|node| {
            node.want_keyspace(KeyspaceKind::Consul, crate::hosted::wanted(name));
            Ok(())
        })?;
        let keyspace = shared.keyspaces().wait(name, || shared.check())?;
        Ok(Datacenter { keyspace, shared })
    }
}

impl Datacenter {
    /// The record of a key.
    pub fn get(&self, key: Bytes) -> Result<Option<consul::Entry>> {
        self.fresh()?;
        let mut found = self.keyspace.store.keys(&KeyQuery::One(key))?;
        Ok(found.entries.pop().map(|(_, entry)| entry))
    }

    /// Visits the keys with a prefix in order, from one snapshot, until `visit` returns false.
    pub fn scan(
        &self,
        prefix: &[u8],
        visit: &mut dyn FnMut(Bytes, consul::Entry) -> bool,
    ) -> Result<()> {
        self.fresh()?;
        Ok(self.keyspace.store.scan_keys(prefix, visit)?)
    }

    /// Writes keys atomically, each with its value and its flags.
    pub fn put(&self, keys: Vec<(Bytes, Bytes, u64)>) -> Result<()> {
        let set = |(key, value, flags)| KeyOperation {
            verb: KeyVerb::Set.into(),
            key,
            value,
            flags,
            ..KeyOperation::default()
        };
        self.commit(keys.into_iter().map(set).collect())
    }

    /// Deletes a key, or all keys with a prefix.
    pub fn delete(&self, key: Bytes, is_prefix: bool) -> Result<()> {
        let verb = match is_prefix {
            true => KeyVerb::DeleteTree,
            false => KeyVerb::Delete,
        };
        self.commit(vec![KeyOperation {
            verb: verb.into(),
            key,
            ..KeyOperation::default()
        }])
    }

    fn fresh(&self) -> Result<()> {
        self.shared.check()?;
        block_on(self.keyspace.as_root().fresh())?;
        self.keyspace.check_sound()
    }

    fn commit(&self, operations: Vec<KeyOperation>) -> Result<()> {
        self.shared.check_writable()?;
        self.fresh()?;
        let operation = |operation| Operation {
            op: Some(consul::Op::Key(operation)),
        };
        let operations = operations.into_iter().map(operation).collect();
        let command = Op::Consul(Operations { operations });
        match block_on(self.keyspace.as_root().commit(command))? {
            CommandResult::Consul(Ok(_)) => Ok(()),
            refused => {
                let text = format!("the datacenter refused the write: {refused:?}");
                Err(Error::new(ErrorKind::Invalid, text))
            }
        }
    }
}
