//! Services and checks of configuration files: registered at a start, and again whenever the files are read.

use flotilla_keyspace::consul::ConsulKeyspace;
use rustix::process::{Signal, getpid, kill_process};
use serde::de::DeserializeOwned;

use super::definition::CheckDefinition;
use super::register::{self, Origin, ServiceDefinition};
use crate::answer::{Answer, Failure, Outcome};
use crate::catalog::{remove_check, remove_service};
use crate::configuration::{self, Configuration, Definition};
use crate::json;
use crate::permission::{Access, Caller, Resource};
use crate::request::Call;
use crate::server::{Agent, Datacenter};

/// Checks go only after all files are through: a check of a service may be defined apart from it.
const ORIGIN: Origin = Origin {
    is_of_file: true,
    replaces_checks: false,
};

/// `PUT /v1/agent/reload`: reads the files again, as a hangup signal does.
pub(super) async fn reload<K: ConsulKeyspace>(call: Call<K>) -> Outcome {
    let agent = &call.server.agent;
    call.caller
        .check(Resource::Agent, &agent.node, Access::Write)?;
    let files = configuration::read(&agent.files);
    let files = files.map_err(|error| Failure::internal(error.to_string()))?;
    let datacenter = call.server.of_files.get().unwrap_or(&call.datacenter);
    let loaded = load(agent, datacenter, &files).await;
    loaded.map_err(Failure::internal)?;
    Ok(Answer::nothing())
}

/// `PUT /v1/agent/leave`: ends the server as an operator's signal does, once its calls are answered. It stays a member of its cluster.
pub(super) async fn leave<K: ConsulKeyspace>(call: Call<K>) -> Outcome {
    let node = &call.server.agent.node;
    call.caller.check(Resource::Agent, node, Access::Write)?;
    let ended = kill_process(getpid(), Signal::TERM);
    ended.map_err(|error| Failure::internal(format!("cannot stop the server: {error}")))?;
    Ok(Answer::nothing())
}

/// Registers what files define, and removes what they defined before and do no longer. What requests have registered stays.
///
/// # Errors
/// The first definition that is wrong, with its file; or nobody leads. What comes before it is registered.
pub(crate) async fn load<K: ConsulKeyspace>(
    agent: &Agent,
    datacenter: &Datacenter<K>,
    files: &Configuration,
) -> Result<(), String> {
    let local = &datacenter.local;
    local.checks.allow_scripts(scripts(files));
    // Definitions of an earlier start may not have come here yet.
    let fresh = datacenter.fresh().await;
    fresh.map_err(|failure| failure.to_string())?;
    let catalog = datacenter.keyspace.catalog();
    let (mut services, mut checks) = local.of_files(&catalog);
    let everybody = &Caller::default();
    for definition in &files.services {
        let body: ServiceDefinition = read(definition)?;
        services.remove(body.id());
        let done = register::service(agent, datacenter, body, ORIGIN, everybody).await;
        for id in done.map_err(|failure| of_file(definition, &failure))? {
            checks.remove(&id);
        }
    }
    for definition in &files.checks {
        let body: CheckDefinition = read(definition)?;
        checks.remove(body.own_id());
        let done = register::check(agent, datacenter, body, ORIGIN, everybody).await;
        done.map_err(|failure| of_file(definition, &failure))?;
    }
    let node = &agent.node;
    let services = services.iter().map(|id| remove_service(node, id));
    let gone: Vec<_> = services
        .chain(checks.iter().map(|id| remove_check(node, id)))
        .collect();
    if gone.is_empty() {
        return Ok(());
    }
    let done = register::apply(datacenter, gone).await;
    done.map_err(|failure| failure.to_string())
}

/// The commands of all scripts that files define. Wrong definitions are reported when they are registered.
fn scripts(files: &Configuration) -> impl Iterator<Item = Vec<String>> {
    let services = files.services.iter().flat_map(read::<ServiceDefinition>);
    let checks = services.flat_map(|service| service.check.into_iter().chain(service.checks));
    let checks = checks.chain(files.checks.iter().flat_map(read::<CheckDefinition>));
    checks
        .map(|check| check.args)
        .filter(|command| !command.is_empty())
}

fn read<T: DeserializeOwned>(definition: &Definition) -> Result<T, String> {
    let body = json::from_value(definition.body.clone());
    body.map_err(|error| format!("{}: {error}", definition.path.display()))
}

fn of_file(definition: &Definition, failure: &Failure) -> String {
    format!("{}: {failure}", definition.path.display())
}
