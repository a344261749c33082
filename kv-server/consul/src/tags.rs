//! Bounds the copies of a service's tags that one write makes.
//!
//! Each check row has the tags of its service, so the work of a write is the product of both counts. The member that receives a request
//! refuses it before it enters the log. The state machine has no such rule, so members of all versions apply the same entries.

use std::collections::BTreeMap;

use flotilla_keyspace::consul::{Catalog, CheckOperation, Op, ServiceOperation, Verb};

use crate::answer::Failure;

/// Bytes of memory that the copies of one write may take.
const COPIED_BYTES_MAX: usize = 8 << 20;

/// Refuses operations that would copy too many tags into checks.
///
/// # Errors
/// 413.
pub(crate) fn check_copies(catalog: &Catalog, operations: &[Op]) -> Result<(), Failure> {
    let sets = |verb: i32| [Verb::Set as i32, Verb::Cas as i32].contains(&verb);
    let size =
        |tags: &[String]| -> usize { tags.iter().map(|tag| size_of::<String>() + tag.len()).sum() };
    // The size of the tags of each service that an earlier operation writes, by node and id.
    let mut written = BTreeMap::new();
    let mut copied = 0;
    for operation in operations {
        match operation {
            Op::Service(ServiceOperation {
                verb,
                service: Some(service),
            }) if sets(*verb) => {
                let (node, id, bytes) = (&service.node, &service.id, size(&service.tags));
                let stored = catalog.service(node, id);
                let is_changed = stored.is_some_and(|stored| {
                    (&stored.name, &stored.tags) != (&service.name, &service.tags)
                });
                if written.insert((node, id), bytes).is_some() || is_changed {
                    copied += bytes * catalog.checks_of_service(node, id).count();
                }
            }
            Op::Check(CheckOperation {
                verb,
                check: Some(check),
            }) if sets(*verb) => {
                let (node, id) = (&check.node, &check.service_id);
                let stored = || Some(size(&catalog.service(node, id)?.tags));
                copied += written
                    .get(&(node, id))
                    .copied()
                    .or_else(stored)
                    .unwrap_or(0);
            }
            _ => {}
        }
        if copied > COPIED_BYTES_MAX {
            return Err(Failure::large(format!(
                "flotilla: the registration is too large: each check stores the tags of its service, and these copies exceed {COPIED_BYTES_MAX} bytes"
            )));
        }
    }
    Ok(())
}
