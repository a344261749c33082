//! Makes a Consul keyspace consistent after it has lost rows: nothing refers to a node, service or session that is gone.

use bytes::Bytes;
use prost::Message;

use super::keys::{decode, holder};
use super::{EPOCH, add_row};
use crate::consul::{Catalog, Item};
use crate::mvcc::read::Read;
use crate::state::codec::{CATALOG, ENTRY, HELD, Keys, LEASE, PREFIX};
use crate::state::repair::{Loss, Repair};
use flotilla_engine::{Change, EngineError};

pub(crate) fn repair(repair: &mut Repair<'_>, keys: Keys, epoch: u32) -> Result<(), EngineError> {
    if !repair.lacks_rows(keys, &[ENTRY, HELD, CATALOG, LEASE]) {
        return Ok(());
    }
    let snapshot = repair.engine.snapshot();
    let bounds = |table| (keys.epoch(table, epoch), keys.epoch(table, epoch + 1));
    let rows = |table| snapshot.scan(&bounds(table).0, &bounds(table).1);
    repair.list_holes(&keys.epoch(ENTRY, epoch), &bounds(ENTRY));
    if repair.has_hole(&bounds(CATALOG)) {
        let what = "nodes, services, checks, sessions, ACL data and configuration entries may be lost; check the ACLs before you serve it";
        repair.lost.push(Loss::of(what));
    }
    // The kinds of rows are ordered so that each follows those that it refers to.
    let mut catalog = Catalog::default();
    for pair in rows(CATALOG) {
        let (row, record) = pair?;
        let has_node = |name: &str| catalog.node(name).is_some();
        let stays = match Item::decode(&row[PREFIX + EPOCH..], &record) {
            Some(Item::Service(service)) => has_node(&service.node),
            Some(Item::Check(check)) if check.service_id.is_empty() => has_node(&check.node),
            Some(Item::Check(check)) => catalog.service(&check.node, &check.service_id).is_some(),
            Some(Item::Session(session)) => {
                let mut checks = session.node_checks.iter().chain(&session.service_checks);
                has_node(&session.node)
                    && checks.all(|id| catalog.check(&session.node, id).is_some())
            }
            Some(Item::Document(document)) => {
                document.session.is_empty() || catalog.session(&document.session).is_some()
            }
            _ => true,
        };
        match stays {
            true => add_row(&mut catalog, &row, &record)?,
            false => repair.set(&row, Change::Delete)?,
        }
    }
    for lease in catalog.all_leases() {
        repair.keep_lease(keys, lease)?;
    }
    for pair in rows(HELD) {
        repair.set(&pair?.0, Change::Delete)?;
    }
    for pair in rows(ENTRY) {
        let (row, record) = pair?;
        let (key, mut entry) = (&row[PREFIX + EPOCH..], decode(record)?.entry);
        if catalog.session(&entry.session).is_some() {
            let held = keys.in_epoch(HELD, epoch, &[&holder(&entry.session), key].concat());
            repair.set(&held, Change::Put(Bytes::new()))?;
        } else if !std::mem::take(&mut entry.session).is_empty() {
            repair.lost.push(Loss::of_key(
                key,
                "its session is lost, so its lock is released",
            ));
            repair.set(&row, Change::Put(entry.encode_to_vec().into()))?;
        }
    }
    Ok(())
}
