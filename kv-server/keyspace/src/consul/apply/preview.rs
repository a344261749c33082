//! Finds the sessions that a committed entry may end, without executing it.

use crate::consul::{CRITICAL, Catalog, Op, Operations, RestoreStep, Verb};
use crate::state::backlog::Effects;
use crate::state::store::Store;

/// Adds the leases of those sessions to the effects.
pub(crate) fn preview(effects: &mut Effects, list: Operations, store: &Store) {
    let catalog = store.catalog();
    for op in list.operations.into_iter().filter_map(|one| one.op) {
        add(effects, op, &catalog);
    }
}

/// A session ends with its node, and with any of its checks that is removed or becomes critical.
fn add(effects: &mut Effects, op: Op, catalog: &Catalog) {
    let deletes = |verb| matches!(verb, Verb::Delete | Verb::DeleteCas);
    let mut end_if_bound = |node: &str, is_hit: &dyn Fn(&String) -> bool| {
        for session in catalog.sessions_of(node) {
            let mut checks = session.node_checks.iter().chain(&session.service_checks);
            effects
                .may_end
                .extend(checks.any(is_hit).then_some(session.lease));
        }
    };
    match op {
        Op::Check(op) => {
            let (verb, check) = (op.verb(), op.check.unwrap_or_default());
            let fails = check.status.is_empty() || check.status == CRITICAL;
            // A later entry may remove the service that it belongs to then.
            let moves = (catalog.check(&check.node, &check.id))
                .is_some_and(|former| former.service_id != check.service_id);
            if deletes(verb) || (verb != Verb::Get && (fails || moves)) {
                end_if_bound(&check.node, &|id| *id == check.id);
            }
        }
        Op::Service(op) if deletes(op.verb()) => {
            let service = op.service.unwrap_or_default();
            end_if_bound(&service.node, &|id| {
                (catalog.check(&service.node, id)).is_none_or(|one| one.service_id == service.id)
            });
        }
        Op::Node(op) if deletes(op.verb()) => {
            let node = op.node.unwrap_or_default();
            effects
                .may_end
                .extend(catalog.sessions_of(&node.name).map(|session| session.lease));
        }
        Op::DestroySession(id) => {
            effects
                .may_end
                .extend(catalog.session(&id).map(|session| session.lease));
        }
        Op::Restore(op) => {
            effects.may_end_all |= !matches!(op.step, Some(RestoreStep::Sweep(_)));
        }
        Op::Key(_) | Op::Node(_) | Op::Service(_) | Op::Document(_) | Op::CreateSession(_) => {}
    }
}
