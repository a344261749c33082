//! A keyspace in the data directory of a stopped server, through the library. Users and ACLs do not apply.

use std::path::Path;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use flotilla::{Batch, Datacenter, Db, Entry, Error, ErrorKind, Keep, KeyspaceKind, Spread};

use super::out::note;
use super::ranged::{delete_prefix, scan_pages};
use super::record::Record;
use super::store::{Expiry, Kind, Notify, Store, Visit, Watch, WriteError, needs_etcd};
use super::target::{Access, ambiguous};
use crate::failure::Failure;

struct Local {
    keyspace: Keyspace,
    is_hashed: bool,
    /// What `get` and `scan` read instead of the newest revision.
    past: Option<flotilla::Snapshot>,
    db: Db,
}

enum Keyspace {
    Etcd(Db),
    Consul(Datacenter),
    Ranged(flotilla::Ranged),
}

pub(super) fn failed(error: Error) -> Failure {
    match error.kind() {
        ErrorKind::Damaged => Failure::Damaged(error.to_string()),
        ErrorKind::InUse => Failure::Failed(
            "another process has the data directory open; to reach a running server, use --endpoints instead of --data-dir".to_owned(),
        ),
        _ => Failure::Failed(error.to_string()),
    }
}

/// `name` is none for the default keyspace. Only a server creates Consul and ranged keyspaces.
pub(super) fn open(
    dir: &Path,
    name: Option<&str>,
    kind: Option<Kind>,
    access: Access,
) -> Result<Box<dyn Store>, Failure> {
    let may_create = access == Access::Create && matches!(kind, None | Some(Kind::Etcd));
    let options = Db::options().create(false);
    let db = match options.read_only(access == Access::Read).open(dir) {
        Err(error) if error.kind() == ErrorKind::Missing && may_create => {
            let db = Db::options().history(Keep::All).open(dir).map_err(failed)?;
            db.close().map_err(failed)?;
            // Like a directory that a server has created, it stores no retention, so a server applies its default bound.
            let stored = dir.join("HISTORY");
            std::fs::remove_file(&stored).map_err(|error| {
                Failure::failed(format!("removing {}", stored.display()), error)
            })?;
            note(&format!("created the data directory {}", dir.display()));
            Db::options().create(false).open(dir).map_err(failed)?
        }
        Err(error) if error.kind() == ErrorKind::Missing => {
            let text = format!("{} is not a data directory", dir.display());
            return Err(Failure::Failed(text));
        }
        opened => opened.map_err(failed)?,
    };
    // As through a server, the commands see the stored keys of maps.
    let db = db.raw();
    let keyspace = match name {
        Some(name) => find(&db, name, kind, may_create)?,
        None => Keyspace::Etcd(db.clone()),
    };
    let is_hashed = match (name, &keyspace) {
        (Some(name), Keyspace::Ranged(_)) => db.is_hashed(name).map_err(failed)?,
        _ => false,
    };
    Ok(Box::new(Local {
        keyspace,
        is_hashed,
        past: None,
        db,
    }))
}

fn find(db: &Db, name: &str, kind: Option<Kind>, may_create: bool) -> Result<Keyspace, Failure> {
    let all = db.all_keyspaces().map_err(failed)?;
    let has = |wanted: Kind, listed: KeyspaceKind| {
        kind.is_none_or(|kind| kind == wanted)
            && all.iter().any(|one| one.name == name && one.kind == listed)
    };
    let found = (
        has(Kind::Etcd, KeyspaceKind::Etcd),
        has(Kind::Consul, KeyspaceKind::Consul),
        has(Kind::Ranged, KeyspaceKind::Ranged),
    );
    let opened = match found {
        (true, _, true) | (_, true, true) => return Err(ambiguous(name, found.1)),
        (true, _, _) => db.keyspace(name).map(Keyspace::Etcd),
        (_, true, _) => db.datacenter(name).map(Keyspace::Consul),
        // The keyspace exists, so it keeps its own way of sharding.
        (_, _, true) => db.ranged(name, Spread::Hashed(1)).map(Keyspace::Ranged),
        _ if may_create => {
            let created = db.keyspace(name).map_err(failed)?;
            note(&format!("created the etcd keyspace {name}"));
            Ok(Keyspace::Etcd(created))
        }
        _ => {
            let names: Vec<_> = all.iter().map(|one| one.name.as_str()).collect();
            return Err(Failure::Failed(format!(
                "the directory has no keyspace {name}{}; it has {}",
                kind.map_or("", |_| " of this kind"),
                names.join(", ")
            )));
        }
    };
    opened.map_err(failed)
}

fn of_etcd(entry: Entry) -> Record {
    Record::leased(entry.key, entry.value, entry.lease)
}

fn of_consul(key: Bytes, value: Bytes, session: String, flags: u64) -> Record {
    Record {
        lease: session,
        flags,
        ..Record::new(key, value)
    }
}

fn delete_ranged(ranged: &flotilla::Ranged, keys: &[Bytes]) -> Result<(), Failure> {
    let deleted = ranged.transact(|txn| {
        for key in keys {
            txn.delete(key);
        }
        Ok(())
    });
    deleted.map_err(failed)
}

impl Store for Local {
    fn kind(&self) -> Kind {
        match self.keyspace {
            Keyspace::Etcd(_) => Kind::Etcd,
            Keyspace::Consul(_) => Kind::Consul,
            Keyspace::Ranged(_) => Kind::Ranged,
        }
    }

    fn is_ordered(&self) -> bool {
        !self.is_hashed
    }

    fn read_at(&mut self, revision: i64) -> Result<(), Failure> {
        let Keyspace::Etcd(db) = &self.keyspace else {
            return Err(needs_etcd("--rev"));
        };
        self.past = Some(db.at(revision).map_err(failed)?);
        Ok(())
    }

    fn write_expiring(&self, record: &Record, expiry: Expiry) -> Result<(), Failure> {
        let (Keyspace::Etcd(db), Expiry::Seconds(seconds)) = (&self.keyspace, expiry) else {
            return Err(Failure::Usage(
                "--ttl needs an etcd keyspace, and --lease also a running server".to_owned(),
            ));
        };
        let end = SystemTime::now() + Duration::from_secs(seconds.into());
        db.put_until(&record.key, &record.value, end)
            .map(drop)
            .map_err(failed)
    }

    fn get(&self, key: &Bytes) -> Result<Option<Record>, Failure> {
        Ok(match &self.keyspace {
            Keyspace::Etcd(db) => {
                let found =
                    (self.past.as_ref()).map_or_else(|| db.entry(key), |past| past.entry(key));
                found.map_err(failed)?.map(of_etcd)
            }
            Keyspace::Consul(datacenter) => {
                let found = datacenter.get(key.clone()).map_err(failed)?;
                found.map(|entry| of_consul(key.clone(), entry.value, entry.session, entry.flags))
            }
            Keyspace::Ranged(ranged) => {
                let found = ranged.begin().and_then(|txn| txn.get(key));
                (found.map_err(failed)?).map(|value| Record::new(key.clone(), value))
            }
        })
    }

    fn scan(&self, prefix: &Bytes, visit: Visit<'_>) -> Result<(), Failure> {
        match &self.keyspace {
            Keyspace::Etcd(db) => {
                let entries = match &self.past {
                    Some(past) => past.range(flotilla::prefix(prefix)),
                    None => db.range(flotilla::prefix(prefix)),
                };
                for entry in entries {
                    visit(of_etcd(entry.map_err(failed)?))?;
                }
                Ok(())
            }
            Keyspace::Consul(datacenter) => {
                let mut visited = Ok(());
                let scanned = datacenter.scan(prefix, &mut |key, entry| {
                    visited = visit(of_consul(key, entry.value, entry.session, entry.flags));
                    visited.is_ok()
                });
                scanned.map_err(failed).and(visited)
            }
            Keyspace::Ranged(ranged) => {
                let txn = ranged.begin().map_err(failed)?;
                let read = |start: &Bytes, end: &Bytes| {
                    let page = match end.is_empty() {
                        true => txn.scan(start.., 0),
                        false => txn.scan(start..end, 0),
                    };
                    page.map_err(failed)
                };
                scan_pages(prefix, self.is_hashed, &read, visit)
            }
        }
    }

    fn write(&self, records: &[Record]) -> Result<(), WriteError> {
        let written = match &self.keyspace {
            Keyspace::Etcd(db) => {
                let mut batch = Batch::new();
                for record in records {
                    batch.put(&record.key, &record.value);
                }
                db.write(batch).map(drop)
            }
            Keyspace::Consul(datacenter) => {
                let key = |one: &Record| (one.key.clone(), one.value.clone(), one.flags);
                datacenter.put(records.iter().map(key).collect())
            }
            Keyspace::Ranged(ranged) => ranged.transact(|txn| {
                for record in records {
                    txn.put(&record.key, &record.value);
                }
                Ok(())
            }),
        };
        written.map_err(|error| WriteError::new(error.kind() == ErrorKind::TooLarge, failed(error)))
    }

    /// No other process can write between the count and the deletion.
    fn delete(&self, key: &Bytes, is_prefix: bool) -> Result<u64, Failure> {
        let mut count = match is_prefix {
            true => 0,
            false => u64::from(self.get(key)?.is_some()),
        };
        match (&self.keyspace, is_prefix) {
            (Keyspace::Etcd(db), true) => {
                count = db.delete_range(flotilla::prefix(key)).map_err(failed)?;
            }
            (Keyspace::Etcd(db), false) => db.delete(key).map(drop).map_err(failed)?,
            (Keyspace::Consul(datacenter), _) => {
                if is_prefix {
                    self.scan(key, &mut |_| {
                        count += 1;
                        Ok(())
                    })?;
                }
                datacenter.delete(key.clone(), is_prefix).map_err(failed)?;
            }
            (Keyspace::Ranged(ranged), true) => {
                count = delete_prefix(self, key, &|keys| delete_ranged(ranged, keys))?;
            }
            (Keyspace::Ranged(ranged), false) => delete_ranged(ranged, std::slice::from_ref(key))?,
        }
        Ok(count)
    }

    fn watch(&self, _: &Watch, _: Notify<'_>) -> Result<(), Failure> {
        let text = "a stopped data directory does not change; start the server, and watch without --data-dir";
        Err(Failure::Usage(text.to_owned()))
    }

    fn close(&self) -> Result<(), Failure> {
        self.db.clone().close().map_err(failed)
    }
}
