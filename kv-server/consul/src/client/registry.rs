//! The services and checks of a client agent: in memory, in the journal, and in the runner. The runner gets its checks only from here.
//!
//! A service shares one record with its checks, so a crash never leaves a service without them. Each check of the node has its own record.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tracing::{error, warn};

use super::journal::{Found, Journal, digest};
use crate::agent::register::{SERVICE_MAINTENANCE, ServiceDefinition};
use crate::agent_state::definition::CheckDefinition;
use crate::agent_state::told::Told;
use crate::answer::Failure;
use crate::live::lock;
use crate::probe::{Checks, Kind, Outcome, Runner, Status};

const SERVICE: &str = "service-";
const CHECK: &str = "check-";

/// The name of a service's record. An id may be too long for a file name.
pub(super) fn service_record(id: &str) -> String {
    format!("{SERVICE}{}", &digest(id.as_bytes())[..32])
}

/// The name of the record of a check of the node.
pub(super) fn check_record(id: &str) -> String {
    format!("{CHECK}{}", &digest(id.as_bytes())[..32])
}

/// A service with its checks, or one check of the node.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Entry {
    #[serde(rename = "ID")]
    pub(super) id: String,
    /// Without its checks.
    pub(super) service: Option<ServiceDefinition>,
    /// The token that registered it; empty for the default token.
    pub(super) token: String,
    pub(super) is_of_file: bool,
    pub(super) checks: BTreeMap<String, Kept>,
}

/// A check.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Kept {
    /// None for maintenance.
    pub(super) definition: Option<CheckDefinition>,
    /// The reason for maintenance.
    pub(super) reason: String,
    pub(super) is_of_file: bool,
}

impl Entry {
    pub(super) fn record(&self) -> String {
        match self.service {
            Some(_) => service_record(&self.id),
            None => check_record(&self.id),
        }
    }

    /// The id of its service; empty for a check of the node.
    pub(super) fn service_id(&self) -> &str {
        self.service.as_ref().map_or("", |_| &self.id)
    }

    /// Whether a check is this service's maintenance.
    pub(super) fn is_maintenance(&self, check: &str) -> bool {
        check.strip_prefix(SERVICE_MAINTENANCE) == Some(&self.id)
    }
}

/// All registrations.
pub(super) struct Registry {
    pub(super) journal: Arc<Journal>,
    pub(super) checks: Checks,
    pub(super) told: Arc<Told>,
    state: Mutex<State>,
}

#[derive(Default)]
pub(super) struct State {
    /// By the name of the record.
    pub(super) entries: BTreeMap<String, Arc<Entry>>,
    /// The record of each check.
    records: BTreeMap<String, String>,
    /// Records that cannot be read.
    pub(super) damaged: BTreeSet<String>,
    /// Checks from before this start that no client has updated since. The catalog may have a newer result of them.
    pub(super) inherited: BTreeSet<String>,
}

impl State {
    /// The entry that has a check.
    pub(super) fn entry_of(&self, check: &str) -> Option<&Arc<Entry>> {
        self.entries.get(self.records.get(check)?)
    }
}

/// The state of an inherited check without a result.
pub(super) fn no_result() -> Outcome {
    Outcome::new(Status::Critical, "")
}

impl Registry {
    /// Takes over the registrations of a journal, and hands their checks to the runner.
    pub(super) fn load(journal: Arc<Journal>, found: &Found, runner: &Runner) -> Self {
        let told = Arc::new(Told::default());
        let registry = Self {
            checks: runner.join(Arc::clone(&told) as _),
            journal,
            told,
            state: Mutex::default(),
        };
        let is_entry = |name: &&String| name.starts_with(SERVICE) || name.starts_with(CHECK);
        let mut state = registry.state();
        state.damaged = found.damaged.iter().filter(is_entry).cloned().collect();
        let mut changed = Vec::new();
        for (name, content) in found.records.iter().filter(|(name, _)| is_entry(name)) {
            match crate::json::from_stored::<Entry>(content) {
                Ok(entry) if entry.record() == *name => {
                    changed.extend(registry.insert(&mut state, entry))
                }
                _ => drop(state.damaged.insert(name.clone())),
            }
        }
        for name in &state.damaged {
            error!(
                file = %registry.journal.path(name).display(),
                "cannot read a registration: its checks do not run, and stay critical in the catalog; register or deregister it again"
            );
        }
        for (id, kept) in state.entries.values().flat_map(|entry| &entry.checks) {
            registry.restart(id, kept, no_result());
        }
        state.inherited = state.records.keys().cloned().collect();
        // A crash has interrupted the move of a check between two records.
        for name in changed {
            if let Err(error) = write(&registry.journal, &name, state.entries.get(&name)) {
                warn!("{error}");
            }
        }
        drop(state);
        registry.resume_results(found);
        registry
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    pub(super) fn service(&self, id: &str) -> Option<Arc<Entry>> {
        self.state().entries.get(&service_record(id)).cloned()
    }

    /// The entry that has a check.
    pub(super) fn entry_of(&self, check: &str) -> Option<Arc<Entry>> {
        self.state().entry_of(check).cloned()
    }

    /// Takes a client's result of a TTL check; false if there is no such check.
    pub(super) fn hear(&self, check: &str, outcome: Outcome) -> bool {
        let mut state = self.state();
        state.inherited.remove(check);
        let kept = state
            .entry_of(check)
            .and_then(|entry| entry.checks.get(check));
        kept.is_some_and(|kept| kept.ttl().is_some()) && self.checks.hear(check, outcome)
    }

    /// Writes an entry durably, and then runs its checks. Calls of this and [`Self::remove`] must not overlap.
    ///
    /// # Errors
    /// 500 if the journal cannot be written.
    pub(super) async fn store(&self, entry: Entry) -> Result<(), Failure> {
        if entry.service.is_none() && entry.checks.is_empty() {
            return self.remove(entry.record()).await;
        }
        self.persist(entry.record(), Some(Arc::new(entry.clone())))
            .await?;
        let changed = self.insert(&mut self.state(), entry);
        for name in changed {
            let entry = self.state().entries.get(&name).cloned();
            self.persist(name, entry).await?;
        }
        Ok(())
    }

    /// Removes a record durably, and stops its checks.
    ///
    /// # Errors
    /// As [`Self::store`].
    pub(super) async fn remove(&self, name: String) -> Result<(), Failure> {
        self.persist(name.clone(), None).await?;
        let mut state = self.state();
        state.damaged.remove(&name);
        for id in state
            .entries
            .remove(&name)
            .iter()
            .flat_map(|entry| entry.checks.keys())
        {
            self.forget(&mut state, id);
        }
        Ok(())
    }

    async fn persist(&self, name: String, entry: Option<Arc<Entry>>) -> Result<(), Failure> {
        in_background(&self.journal, move |journal| {
            write(journal, &name, entry.as_ref())
        })
        .await
    }

    /// Replaces an entry in memory. Returns the other records that have lost a check to it.
    fn insert(&self, state: &mut State, entry: Entry) -> Vec<String> {
        let name = entry.record();
        state.damaged.remove(&name);
        let former = state.entries.remove(&name).unwrap_or_default();
        for id in former
            .checks
            .keys()
            .filter(|id| !entry.checks.contains_key(*id))
        {
            self.forget(state, id);
        }
        let mut changed = Vec::new();
        for (id, kept) in &entry.checks {
            let other = state.records.insert(id.clone(), name.clone());
            if let Some(other) = other.filter(|other| *other != name)
                && let Some(mut loser) = state.entries.remove(&other)
            {
                Arc::make_mut(&mut loser).checks.remove(id);
                if loser.service.is_some() {
                    state.entries.insert(other.clone(), loser);
                }
                changed.push(other);
            }
            let former = former.checks.get(id);
            if former != Some(kept) {
                // As at a member, a check that is registered again keeps its status.
                let is_same_kind = former.is_some_and(|former| former.kind() == kept.kind());
                let current = self.checks.current(id).filter(|_| is_same_kind);
                if current.is_none() {
                    state.inherited.remove(id);
                }
                self.restart(id, kept, current.unwrap_or_else(|| kept.initial()));
            }
        }
        state.entries.insert(name, Arc::new(entry));
        changed
    }

    fn forget(&self, state: &mut State, check: &str) {
        state.records.remove(check);
        state.inherited.remove(check);
        self.checks.remove(check);
    }

    /// Runs a check, starting from a result.
    pub(super) fn restart(&self, id: &str, kept: &Kept, known: Outcome) {
        self.checks.remove(id);
        self.compare(id, kept, known);
    }

    /// Tells the runner which result the catalog has. The runner reports its own again if that differs.
    pub(super) fn compare(&self, id: &str, kept: &Kept, known: Outcome) {
        match kept
            .definition
            .as_ref()
            .map(|one| one.compile(kept.is_of_file))
        {
            Some(Ok(definition)) => self.checks.put(id, definition, known, true),
            Some(Err(error)) => warn!(check = id, error, "this version cannot run a health check"),
            None => {}
        }
    }
}

impl Kept {
    fn kind(&self) -> Option<&'static str> {
        self.definition.as_ref()?.kind().ok()
    }

    pub(super) fn ttl(&self) -> Option<Duration> {
        match self.definition.as_ref()?.compile(false).ok()?.kind {
            Kind::Heard { ttl } => ttl,
            Kind::Probed { .. } => None,
        }
    }

    fn initial(&self) -> Outcome {
        let status = self
            .definition
            .as_ref()
            .and_then(|one| Status::named(&one.status));
        Outcome::new(status.unwrap_or(Status::Critical), "")
    }
}

fn write(journal: &Journal, name: &str, entry: Option<&Arc<Entry>>) -> Result<(), String> {
    match entry {
        Some(entry) => journal.put(name, &to_json(&**entry)),
        None => journal.remove(name),
    }
}

pub(super) fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("keys are strings, and memory does not fail")
}

/// Writes to the journal on the thread for blocking work.
///
/// # Errors
/// 500 with the journal's message, which is also logged.
pub(super) async fn in_background(
    journal: &Arc<Journal>,
    write: impl FnOnce(&Journal) -> Result<(), String> + Send + 'static,
) -> Result<(), Failure> {
    let journal = Arc::clone(journal);
    let done = tokio::task::spawn_blocking(move || write(&journal)).await;
    done.unwrap_or_else(|_| Err("the agent is stopping".to_owned()))
        .map_err(|error| {
            error!("{error}");
            Failure::internal(format!("flotilla: {error}"))
        })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use raft_log::vfs::sim::{CrashKind, SimFs};

    use super::*;
    use crate::probe::Scripts;

    /// A record of the first format, which every later version must read.
    const WEB: &str = r#"{"ID":"web","Service":{"Kind":"","ID":"","Name":"web","Tags":["a"],"Meta":{"k":"v"},"Port":80,"Ports":null,"Address":"","SocketPath":"","TaggedAddresses":{},"Weights":{"Passing":2,"Warning":1},"EnableTagOverride":false,"Proxy":null,"Connect":null,"Locality":null,"Check":null,"Checks":[]},"Token":"secret","IsOfFile":false,"Checks":{"_service_maintenance:web":{"Definition":null,"Reason":"why","IsOfFile":false},"service:web":{"Definition":{"CheckID":"service:web","Name":"c","ServiceID":"web","TTL":"1h0m0s"},"Reason":"","IsOfFile":false}}}"#;

    fn load(fs: &SimFs) -> Registry {
        let (journal, found) = Journal::open(fs.shared(), Path::new("/agent")).unwrap();
        Registry::load(Arc::new(journal), &found, &Runner::new(Scripts::Never))
    }

    #[test]
    fn record_of_the_first_format_is_read_whole() {
        let fs = SimFs::new(1);
        drop(load(&fs));
        let file = format!(
            "flotilla-agent 1 cfb36c42a7f98906348e04320c12804ee365b8cf9ac6ecd373aa2b785a49b2c7\n{WEB}"
        );
        fs.write_file(
            "/agent/service-4b5e57f6eb2f42b9039b3d1e13929295",
            file.as_bytes(),
        )
        .unwrap();
        let registry = load(&fs);
        assert_eq!(to_json(&*registry.service("web").unwrap()), WEB.as_bytes());
        assert!(registry.hear("service:web", Outcome::new(Status::Passing, "")));
    }

    #[tokio::test]
    async fn check_that_moves_between_services_is_in_exactly_one_after_a_power_loss() {
        let web: Entry = serde_json::from_str(WEB).unwrap();
        let db = Entry {
            id: "db".to_owned(),
            ..web.clone()
        };
        for seed in 0..300 {
            let fs = SimFs::new(seed);
            let registry = load(&fs);
            registry.store(web.clone()).await.unwrap();
            fs.fail_after(seed % 30);
            let has_moved = registry.store(db.clone()).await.is_ok();
            drop(registry);
            fs.crash(CrashKind::Power);
            let owner = load(&fs).entry_of("service:web").unwrap().id.clone();
            assert!(owner == "db" || !has_moved, "seed {seed}");
            // The other service must not get it back.
            load(&fs).remove(service_record(&owner)).await.unwrap();
            assert!(load(&fs).entry_of("service:web").is_none(), "seed {seed}");
        }
    }
}
