//! Services and checks of configuration files: registered at a start, and again whenever the files are read.
//!
//! Each definition is registered once, in a log entry of its own. A wrong one is skipped, and leaves its earlier registration in place.
//! One that fails for another reason, such as a missing leader, stays pending.

use std::collections::BTreeSet;
use std::sync::Arc;

use raft_log::sort::ColdSort;
use rustix::process::{Signal, getpid, kill_process};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::keeper::outdated;
use super::register::{self, Origin, Registrar, ServiceDefinition};
use crate::agent_state::definition::CheckDefinition;
use crate::answer::{Answer, Failure, Outcome};
use crate::catalog::{remove_check, remove_service};
use crate::configuration::{Checked, Registration, Subject};
use crate::json;
use crate::live::Progress;
use crate::permission::{Access, Caller, Resource};
use crate::request::Call;
use crate::server::{Consul, Datacenter};

/// Checks go only after all files are through: a check of a service may be defined apart from it.
pub(crate) const ORIGIN: Origin = Origin {
    is_of_file: true,
    replaces_checks: false,
};

/// `PUT /v1/agent/reload`: reads the files again, as a hangup signal does.
pub(super) async fn reload(call: Call) -> Outcome {
    let agent = &call.server.agent;
    call.caller
        .check(Resource::Agent, &agent.node, Access::Write)?;
    call.server.read_files().map_err(Failure::internal)?;
    (call.server.of_files).get_or_init(|| Arc::clone(&call.datacenter));
    load_all(&call.server).await.map_err(Failure::internal)?;
    Ok(Answer::nothing())
}

/// `PUT /v1/agent/leave`: ends the server as an operator's signal does, once its calls are answered. It stays a member of its cluster.
pub(super) async fn leave(call: Call) -> Outcome {
    let node = &call.server.agent.node;
    call.caller.check(Resource::Agent, node, Access::Write)?;
    let ended = kill_process(getpid(), Signal::TERM);
    ended.map_err(|error| Failure::internal(format!("cannot stop the server: {error}")))?;
    Ok(Answer::nothing())
}

/// As [`load`], for a caller that must also learn about skipped definitions.
///
/// # Errors
/// One line for each definition that is not registered.
async fn load_all(server: &Consul) -> Result<(), String> {
    load(server).await?;
    let progress = server.live.progress.lock().await;
    let all = progress.of.iter().flat_map(|files| &files.registrations);
    let notes = all
        .filter(|one| one.body.is_none())
        .flat_map(|one| &one.notes);
    let mut reasons: Vec<&str> = notes.map(|note| note.text.as_str()).collect();
    let misspelt = progress
        .of
        .iter()
        .flat_map(|files| &files.misspelt_definitions);
    reasons.extend(misspelt.chain(&progress.skipped).map(String::as_str));
    if reasons.is_empty() {
        return Ok(());
    }
    reasons.push("the rest of the configuration was applied");
    Err(reasons.join("\n"))
}

/// Registers this member's node and what the current files define, and removes what earlier files defined. What requests have registered
/// stays. A further call continues where this one has failed.
///
/// # Errors
/// Something is still pending.
pub(crate) async fn load(server: &Consul) -> Result<(), String> {
    let mut progress = server.live.progress.lock().await;
    let (Some(files), Some(datacenter)) = (server.live.current(), server.of_files.get()) else {
        return Ok(());
    };
    let known = progress.of.as_ref();
    if known.is_none_or(|known| !Arc::ptr_eq(known, &files)) {
        datacenter.local.checks.allow_scripts(scripts(&files));
        let all = files.registrations.iter().enumerate();
        *progress = Progress {
            pending: all
                .filter_map(|(n, one)| one.body.as_ref().map(|_| n))
                .collect(),
            of: Some(Arc::clone(&files)),
            ..Progress::default()
        };
    }
    if progress.is_done {
        return Ok(());
    }
    let outcome = advance(server, datacenter, &files, &mut progress).await;
    progress.is_done = outcome.is_ok();
    let outcome = outcome.map_err(|failure| failure.to_string());
    let waiting = outcome.as_ref().err();
    let waiting = waiting.map(|why| format!("not all definitions are registered yet: {why}"));
    let skipped = progress.skipped.iter().cloned();
    server
        .live
        .report(waiting.into_iter().chain(skipped).collect());
    outcome
}

async fn advance(
    server: &Consul,
    datacenter: &Datacenter,
    files: &Checked,
    progress: &mut Progress,
) -> Result<(), Failure> {
    let mut first_failure = None;
    for one in &server.datacenters {
        // Rows of an earlier start may not have been applied here yet.
        one.fresh().await?;
        let _registering = one.local.registering.lock().await;
        let rows = outdated(&one.current(&server.agent), &one.keyspace.catalog());
        if !rows.is_empty() {
            first_failure = first_failure.or(register::apply(one, rows).await.err());
        }
    }
    // DNS queries never wait for a token. This lookup creates the initial management token, if DNS uses that one.
    if let Err(failure) = server.caller(server.dns_token(), &datacenter.name).await {
        match failure.status.is_client_error() {
            true if server.authority.is_none() => tracing::warn!(
                "authentication is enabled, so Consul's API serves only root, and its DNS nobody; set acl.enabled to serve others"
            ),
            true => tracing::warn!(
                "DNS queries are refused until the token in acl.tokens.dns or acl.tokens.default exists"
            ),
            false => first_failure = first_failure.or(Some(failure)),
        }
    }
    // Services come first, because a check may name one.
    let mut pending: Vec<_> = progress.pending.iter().copied().collect();
    pending.cold_sort_by_key(|n| files.registrations[*n].subject);
    for n in pending {
        let one = &files.registrations[n];
        let Err(failure) = register_one(server, datacenter, one, progress).await else {
            progress.pending.remove(&n);
            progress.registered.insert(n);
            continue;
        };
        // The service of a check may still be pending.
        let may_pass = failure.status == http::StatusCode::NOT_FOUND && first_failure.is_some();
        if failure.status.is_client_error() && !may_pass {
            let note = one.failed(&failure.text, "skipped");
            note.log();
            progress.pending.remove(&n);
            progress.skipped.push(note.text);
        } else {
            let note = one.failed(&failure.text, "will retry");
            first_failure.get_or_insert(Failure::internal(note.text));
            // Without a leader, the other definitions would fail too.
            datacenter.fresh().await?;
        }
    }
    if files.misspelt_definitions.is_empty() {
        remove_undefined(datacenter, files, progress).await?;
    }
    first_failure.map_or(Ok(()), Err)
}

async fn register_one(
    server: &Consul,
    datacenter: &Datacenter,
    one: &Registration,
    progress: &mut Progress,
) -> Result<(), Failure> {
    let registrar = Registrar {
        agent: &server.agent,
        datacenter,
        owner: &datacenter.local.owner,
        caller: &Caller::default(),
    };
    match one.subject {
        Subject::Service => {
            let checks = registrar.service(read(one)?, ORIGIN);
            progress.checks.extend(checks.await?);
            Ok(())
        }
        Subject::Check => registrar.check(read(one)?, ORIGIN).await,
    }
}

/// Removes the services and checks that earlier files defined and the current ones do not.
async fn remove_undefined(
    datacenter: &Datacenter,
    files: &Checked,
    progress: &Progress,
) -> Result<(), Failure> {
    let (catalog, node) = (datacenter.keyspace.catalog(), &datacenter.local.owner.node);
    let (mut services, mut checks) = datacenter.local.owner.of_files(&catalog);
    let mut unchanged = BTreeSet::new();
    for (n, one) in files.registrations.iter().enumerate() {
        match one.subject {
            Subject::Service => services.remove(&one.id),
            Subject::Check => checks.remove(&one.id),
        };
        if one.subject == Subject::Service && !progress.registered.contains(&n) {
            unchanged.insert(&one.id);
        }
    }
    // A service that keeps its earlier registration must keep its checks, or it would count as healthy.
    checks.retain(|id| {
        let row = catalog.check(node, id);
        !progress.checks.contains(id) && row.is_none_or(|row| !unchanged.contains(&row.service_id))
    });
    let services = services.iter().map(|id| remove_service(node, id));
    let gone: Vec<_> = services
        .chain(checks.iter().map(|id| remove_check(node, id)))
        .collect();
    if gone.is_empty() {
        return Ok(());
    }
    register::apply(datacenter, gone).await
}

/// The commands of all scripts that the files define. Wrong definitions are reported when they are registered.
pub(crate) fn scripts(files: &Checked) -> impl Iterator<Item = Vec<String>> {
    let of = |subject| {
        let all = files.registrations.iter();
        all.filter(move |one| one.subject == subject)
    };
    let services = of(Subject::Service).flat_map(read::<ServiceDefinition>);
    let checks = services.flat_map(|service| service.check.into_iter().chain(service.checks));
    let checks = checks.chain(of(Subject::Check).flat_map(read::<CheckDefinition>));
    checks
        .map(|check| check.args)
        .filter(|command| !command.is_empty())
}

pub(crate) fn read<T: DeserializeOwned>(one: &Registration) -> Result<T, Failure> {
    let body = json::from_value(one.body.clone().unwrap_or(Value::Null));
    body.map_err(|error| Failure::bad(error.to_string()))
}
