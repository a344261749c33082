//! Changes to a client agent's registrations, by requests and by its configuration files.
//!
//! The server validates and applies a request first. The agent then writes its journal, starts the checks, and only then responds. If it
//! fails or crashes in between, `repair` undoes the change in the catalog. Files go to the journal first, and `repair` registers them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use http::uri::PathAndQuery;
use http::{Method, StatusCode};
use raft_log::sort::ColdSort;

use super::Client;
use super::registry::{Entry, Kept, check_record, service_record};
use crate::agent::files::{ORIGIN, read, scripts};
use crate::agent::maintenance::{NODE_MAINTENANCE, is_on};
use crate::agent::register::{
    Origin, SERVICE_MAINTENANCE, ServiceDefinition, check_row, no_service, standalone,
};
use crate::agent::service;
use crate::agent_state::definition::CheckDefinition;
use crate::answer::Failure;
use crate::configuration::{Checked, Registration, Subject};
use crate::json;
use crate::live::lock;
use crate::parameters::Parameters;

/// A request that changes registrations. The strings are ids.
pub(super) enum Change {
    RegisterService,
    RegisterCheck,
    DeregisterService(String),
    DeregisterCheck(String),
    /// Of a service, or of the node.
    Maintenance(Option<String>),
}

/// The rest of such a request.
pub(super) struct Sent {
    pub(super) target: PathAndQuery,
    /// Empty for none.
    pub(super) token: String,
    pub(super) body: Bytes,
}

impl Client {
    /// Executes a request. The future must not be dropped.
    pub(super) async fn change(&self, change: Change, sent: Sent) -> Result<(), Failure> {
        let _changing = self.changing.lock().await;
        let changed = self.execute(change, &sent).await;
        if changed
            .as_ref()
            .is_err_and(|failure| failure.status.is_server_error())
        {
            self.request_repair();
        }
        changed
    }

    async fn execute(&self, change: Change, sent: &Sent) -> Result<(), Failure> {
        let (registry, token) = (&self.registry, sent.token.as_str());
        let parameters = Parameters(sent.target.clone().into());
        let entry = match change {
            Change::RegisterService => {
                let definition = ServiceDefinition::of(json::parse(&sent.body)?)?;
                self.with_service(definition, Origin::of(&parameters), token)?
                    .0
            }
            Change::RegisterCheck => self.with_check(json::read(&sent.body)?, false, token)?,
            Change::DeregisterService(id) => {
                self.pass_or_defer(sent, registry.service(&id)).await?;
                return registry.remove(service_record(&id)).await;
            }
            Change::DeregisterCheck(id) => {
                self.pass_or_defer(sent, registry.entry_of(&id)).await?;
                return self.remove_check(&id).await;
            }
            Change::Maintenance(of) => {
                let enables = is_on(&parameters)?;
                let (id, mut entry) = match of {
                    Some(id) => {
                        let entry = registry.service(&id).ok_or_else(|| service::unknown(&id))?;
                        (format!("{SERVICE_MAINTENANCE}{id}"), Entry::clone(&entry))
                    }
                    None => (
                        NODE_MAINTENANCE.to_owned(),
                        node_entry(NODE_MAINTENANCE, false, token),
                    ),
                };
                let reason = parameters.get("reason").unwrap_or_default().into_owned();
                match enables {
                    true => entry.checks.insert(
                        id,
                        Kept {
                            reason,
                            ..Kept::default()
                        },
                    ),
                    false => entry.checks.remove(&id),
                };
                // No token has registered the node.
                let owner = registry
                    .service(entry.service_id())
                    .unwrap_or_else(|| Arc::new(node_entry("", true, "")));
                self.pass_or_defer(sent, Some(owner)).await?;
                return registry.store(entry).await;
            }
        };
        // The server checks the rows that are replaced, but may lack those of the journal, as after a restore.
        for replaced in self.replaced_by(&entry) {
            self.permit_entry(token, &replaced).await?;
        }
        self.pass(sent).await?;
        registry.store(entry).await
    }

    async fn pass(&self, sent: &Sent) -> Result<(), Failure> {
        self.servers.check_admitted()?;
        let token = self.tokens.or_default(&sent.token);
        self.call(Method::PUT, sent.target.as_str(), &token, sent.body.clone())
            .await
            .map(drop)
    }

    /// Removals and maintenance need no validation, so they also succeed if the catalog lacks the row or no server responds. `repair` then
    /// applies them.
    async fn pass_or_defer(&self, sent: &Sent, entry: Option<Arc<Entry>>) -> Result<(), Failure> {
        match (self.pass(sent).await, entry) {
            (Err(failure), Some(entry)) if failure.status != StatusCode::FORBIDDEN => {
                self.permit_entry(&sent.token, &entry).await?;
                self.request_repair();
                Ok(())
            }
            (passed, _) => passed,
        }
    }

    async fn remove_check(&self, id: &str) -> Result<(), Failure> {
        let Some(entry) = self.registry.entry_of(id) else {
            // Its record may be damaged.
            return self.registry.remove(check_record(id)).await;
        };
        let mut entry = Entry::clone(&entry);
        entry.checks.remove(id);
        self.registry.store(entry).await
    }

    /// The entries of other services that an entry takes an id from.
    fn replaced_by(&self, entry: &Entry) -> Vec<Arc<Entry>> {
        let state = self.registry.state();
        let name = |entry: &Entry| entry.service.as_ref().map(|service| service.name.clone());
        let of_checks = entry.checks.keys().filter_map(|id| state.entry_of(id));
        let all = of_checks.chain(state.entries.get(&entry.record()));
        all.filter(|other| name(other) != name(entry))
            .cloned()
            .collect()
    }

    fn kept(
        &self,
        definition: CheckDefinition,
        is_of_file: bool,
    ) -> Result<(String, Kept), Failure> {
        let row = check_row(
            &self.agent.node,
            &definition,
            self.agent.scripts.allow(is_of_file),
        )?;
        // The agent's own files promised the start that other hosts need a token.
        let is_protected = || lock(&self.servers.learned).default_policy.as_deref() == Some("deny");
        if row.r#type == "script" && !is_of_file && self.is_exposed && !is_protected() {
            return Err(Failure::bad(
                "flotilla: other hosts can reach this agent, so it accepts scripts only if the servers have acl.default_policy = \"deny\"",
            ));
        }
        let definition = Some(definition);
        Ok((
            row.id,
            Kept {
                definition,
                is_of_file,
                ..Kept::default()
            },
        ))
    }

    /// The entry of a service after its registration, and the ids of the checks that the definition has.
    fn with_service(
        &self,
        mut definition: ServiceDefinition,
        origin: Origin,
        token: &str,
    ) -> Result<(Entry, Vec<String>), Failure> {
        let (service, checks) = definition.clone().parts(&self.agent.node)?;
        (definition.check, definition.checks) = (None, Vec::new());
        let former = self.registry.service(&service.id).unwrap_or_default();
        let mut entry = Entry {
            id: service.id,
            service: Some(definition),
            token: token.to_owned(),
            is_of_file: origin.is_of_file,
            checks: former.checks.clone(),
        };
        if origin.replaces_checks {
            entry.checks.retain(|id, _| former.is_maintenance(id));
        }
        let mut ids = Vec::new();
        for check in checks {
            let (id, kept) = self.kept(check, origin.is_of_file)?;
            entry.checks.insert(id.clone(), kept);
            ids.push(id);
        }
        Ok((entry, ids))
    }

    /// The entry that has a check after its registration.
    fn with_check(
        &self,
        definition: CheckDefinition,
        is_of_file: bool,
        token: &str,
    ) -> Result<Entry, Failure> {
        let definition = standalone(definition)?;
        let mut entry = match definition.service_id.as_str() {
            "" => node_entry(&definition.check_id, is_of_file, token),
            id => Entry::clone(&*self.registry.service(id).ok_or_else(|| no_service(id))?),
        };
        entry.checks.extend([self.kept(definition, is_of_file)?]);
        Ok(entry)
    }

    /// Stores the definitions of the files, and removes those of earlier files. Returns a line for each one that is skipped.
    pub(super) async fn define(&self, files: &Checked) -> Vec<String> {
        let _changing = self.changing.lock().await;
        self.registry.checks.allow_scripts(scripts(files));
        let mut all: Vec<_> = files.registrations.iter().collect();
        // Services come first, because a check may name one.
        all.cold_sort_by_key(|one| one.subject);
        let (mut problems, mut defined) = (Vec::new(), Defined::default());
        for one in all {
            defined.all.insert((one.subject, one.id.clone()));
            if one.body.is_none() {
                problems.extend(one.notes.iter().map(|note| note.text.clone()));
            } else if let Err(failure) = self.define_one(one, &mut defined).await {
                let note = one.failed(&failure.text, "skipped");
                note.log();
                problems.push(note.text);
            }
        }
        problems.extend(files.misspelt_definitions.iter().cloned());
        if files.misspelt_definitions.is_empty() {
            problems.extend(
                self.remove_undefined(&defined)
                    .await
                    .err()
                    .map(|failure| failure.to_string()),
            );
        }
        self.request_repair();
        problems
    }

    async fn define_one(&self, one: &Registration, defined: &mut Defined) -> Result<(), Failure> {
        if one.subject == Subject::Check {
            return self
                .registry
                .store(self.with_check(read(one)?, true, &one.token)?)
                .await;
        }
        let (entry, checks) = self.with_service(read(one)?, ORIGIN, &one.token)?;
        self.registry.store(entry).await?;
        defined.stored.insert(one.id.clone());
        defined
            .all
            .extend(checks.into_iter().map(|id| (Subject::Check, id)));
        Ok(())
    }

    async fn remove_undefined(&self, defined: &Defined) -> Result<(), Failure> {
        let has = |subject, id: &str| defined.all.contains(&(subject, id.to_owned()));
        let entries: Vec<_> = self.registry.state().entries.values().cloned().collect();
        for entry in entries {
            let is_named = entry.service.is_some() && has(Subject::Service, &entry.id);
            if entry.service.is_some() && entry.is_of_file && !is_named {
                self.registry.remove(entry.record()).await?;
            } else if !is_named || defined.stored.contains(&entry.id) {
                // A skipped service keeps its checks, or it would count as healthy.
                let mut next = Entry::clone(&entry);
                next.checks
                    .retain(|id, kept| !kept.is_of_file || has(Subject::Check, id));
                if next.checks.len() < entry.checks.len() {
                    self.registry.store(next).await?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn request_repair(&self) {
        self.needs_repair.store(true, Ordering::Relaxed);
        self.wake_repair.notify_one();
    }
}

/// The definitions of the current files.
#[derive(Default)]
struct Defined {
    /// By kind and id, also those that were skipped.
    all: BTreeSet<(Subject, String)>,
    /// The services that were not skipped.
    stored: BTreeSet<String>,
}

/// The entry for a check of the node, still without that check.
fn node_entry(id: &str, is_of_file: bool, token: &str) -> Entry {
    Entry {
        id: id.to_owned(),
        token: token.to_owned(),
        is_of_file,
        ..Entry::default()
    }
}
