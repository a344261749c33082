//! A ranged keyspace on a server, and the paging that it shares with one in a directory.

mod watch;

use std::time::Duration;

use bytes::Bytes;
use flotilla_cli_common::connect::{Connection, Connector};
use flotilla_cli_common::failure::Cause;
use flotilla_client::{Client, Error, ErrorKind, Options, Page};
use tokio::runtime::Runtime;

use super::out::{Progress, count_of_keys};
use super::record::Record;
use super::store::{Kind, Notify, Store, Visit, Watch, WriteError, end_of};
use crate::failure::Failure;

/// Keys that one transaction deletes. The longest keys still fit into a request.
const DELETE_KEYS_MAX: usize = 256;

pub(super) struct Ranged {
    pub(super) client: Client,
    pub(super) name: String,
    pub(super) is_hashed: bool,
    pub(super) connector: Connector,
    pub(super) runtime: Runtime,
}

pub(super) fn client(
    connection: &Connection,
    timeout: Duration,
    patience: Duration,
) -> Result<Client, Failure> {
    let options = Options {
        timeout,
        patience,
        ..Options::default()
    };
    let client = Client::with_channels([connection.channel.clone()], options).map_err(failed)?;
    if let Some(token) = connection.token.text() {
        client.set_token(token).map_err(failed)?;
    }
    Ok(client)
}

pub(super) fn failed(error: Error) -> Failure {
    let advice = match error.kind() {
        ErrorKind::History => "; keep more history with `flotilla ranges set --history`",
        _ if crate::ranges::needs_login(&error) => "; log in with --user",
        _ => "",
    };
    Failure::Failed(format!("{error}{advice}"))
        .because((error.kind() == ErrorKind::Denied).then_some(Cause::Denied))
}

/// Visits the keys with a prefix. `read` returns the page from a start up to an end, each of which is empty for no bound.
pub(super) fn scan_pages(
    prefix: &Bytes,
    is_hashed: bool,
    read: &dyn Fn(&Bytes, &Bytes) -> Result<Page, Failure>,
    visit: Visit<'_>,
) -> Result<(), Failure> {
    // A hashed keyspace can only be read as a whole.
    let (mut start, end) = match is_hashed {
        true => (Bytes::new(), Bytes::new()),
        false => (prefix.clone(), end_of(prefix)),
    };
    loop {
        let page = read(&start, &end)?;
        for (key, value) in page.pairs {
            if key.starts_with(prefix) {
                visit(Record::new(key, value))?;
            }
        }
        match page.next {
            Some(next) => start = next,
            None => return Ok(()),
        }
    }
}

/// Deletes the keys of one snapshot in several transactions, because a transaction has a size limit.
pub(super) fn delete_prefix(
    store: &dyn Store,
    prefix: &Bytes,
    delete: &dyn Fn(&[Bytes]) -> Result<(), Failure>,
) -> Result<u64, Failure> {
    let (mut keys, mut progress) = (Vec::new(), Progress::new("deleted", None));
    let mut flush = |keys: &mut Vec<Bytes>| -> Result<(), Failure> {
        if !keys.is_empty() {
            delete(keys)?;
            progress.add(keys.len() as u64);
            keys.clear();
        }
        Ok(())
    };
    let scanned = store.scan(prefix, &mut |record| {
        keys.push(Bytes::copy_from_slice(&record.key));
        match keys.len() < DELETE_KEYS_MAX {
            true => Ok(()),
            false => flush(&mut keys),
        }
    });
    let deleted = scanned.and_then(|()| flush(&mut keys));
    let count = progress.count();
    match deleted {
        Ok(()) => Ok(count),
        Err(failure) if count == 0 => Err(failure),
        Err(failure) => {
            Err(failure.map(|text| format!("{text}; deleted at least {}", count_of_keys(count))))
        }
    }
}

impl Store for Ranged {
    fn kind(&self) -> Kind {
        Kind::Ranged
    }

    fn is_ordered(&self) -> bool {
        !self.is_hashed
    }

    fn get(&self, key: &Bytes) -> Result<Option<Record>, Failure> {
        let txn = self.client.begin(&self.name);
        let value = self.runtime.block_on(txn.get(key)).map_err(failed)?;
        Ok(value.map(|value| Record::new(key.clone(), value)))
    }

    /// All reads of a transaction have one timestamp.
    fn scan(&self, prefix: &Bytes, visit: Visit<'_>) -> Result<(), Failure> {
        let txn = self.client.begin(&self.name);
        let read = |start: &Bytes, end: &Bytes| {
            let page = self.runtime.block_on(txn.scan(start, end, 0));
            page.map_err(failed)
        };
        scan_pages(prefix, self.is_hashed, &read, visit)
    }

    fn write(&self, records: &[Record]) -> Result<(), WriteError> {
        let committed = self.client.run(&self.name, |txn| async move {
            for record in records {
                txn.put(&record.key, &record.value);
            }
            Ok(())
        });
        let committed = self.runtime.block_on(committed).map(drop);
        committed
            .map_err(|error| WriteError::new(error.kind() == ErrorKind::TooLarge, failed(error)))
    }

    fn delete(&self, key: &Bytes, is_prefix: bool) -> Result<u64, Failure> {
        if is_prefix {
            return delete_prefix(self, key, &|keys| {
                let committed = self.client.run(&self.name, |txn| async move {
                    for key in keys {
                        txn.delete(key);
                    }
                    Ok(())
                });
                self.runtime.block_on(committed).map(drop).map_err(failed)
            });
        }
        let committed = self.client.run(&self.name, |txn| async move {
            let existed = txn.get(key).await?.is_some();
            txn.delete(key);
            Ok(u64::from(existed))
        });
        Ok(self.runtime.block_on(committed).map_err(failed)?.value)
    }

    fn watch(&self, request: &Watch, notify: Notify<'_>) -> Result<(), Failure> {
        watch::run(self, request, notify)
    }
}
