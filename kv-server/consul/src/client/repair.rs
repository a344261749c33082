//! Anti-entropy: keeps the catalog equal to the client agent's journal, and sends the results of its checks.
//!
//! The journal always wins. The agent takes only two things from the catalog: tags under `EnableTagOverride`, and the status of a check
//! that has no result since the start. It never takes a definition, so the catalog cannot make a host run a command.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use flotilla_keyspace::consul::{CRITICAL, Check, Service};
use http::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use prost::Message;
use serde_json::json;
use tokio::select;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};

use super::Client;
use super::registry::{Entry, Kept, check_record, no_result, service_record, to_json};
use crate::agent::check::TOLD_WAIT;
use crate::agent::register::check_row;
use crate::agent_state::definition::CheckDefinition;
use crate::agent_state::told::{BATCH_MAX, Batch};
use crate::answer::Failure;
use crate::live::lock;
use crate::probe::{Outcome, Status};
use crate::protocol::{self, Changes, CheckResult, Rows};

/// The pause after results could not be sent.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How often the agent retries registrations that the servers refuse.
const REFUSED_PAUSE: Duration = Duration::from_secs(10);
/// How often the agent polls the targets of its alias checks.
const ALIAS_PAUSE: Duration = Duration::from_secs(1);
const DAMAGED: &str =
    "the agent's journal has lost the definition of this check: register it again";

/// The rows of the node, by id.
struct Catalog<'a> {
    services: BTreeMap<&'a str, &'a Service>,
    checks: BTreeMap<&'a str, &'a Check>,
    rows: &'a Rows,
}

impl Client {
    /// Compares the catalog with the journal whenever the node's index changes.
    pub(super) async fn repair_forever(&self) {
        let mut beats = self.servers.beats.subscribe();
        let (mut compared, mut retry_at) = (None, None);
        loop {
            let answer = beats.borrow_and_update().answer.clone();
            if let Some(Ok(index)) = answer
                && self.servers.route.borrow().is_live
                && (self.needs_repair.swap(false, Ordering::Relaxed)
                    || compared != Some(index)
                    || retry_at.is_some_and(|at| at <= Instant::now()))
            {
                let repaired = self.repair().await;
                compared = repaired.is_ok().then_some(index);
                retry_at = repaired
                    .as_ref()
                    .is_ok_and(|refused| !refused.is_empty())
                    .then(|| Instant::now() + REFUSED_PAUSE);
                if let Err(failure) = repaired {
                    warn!(reason = %failure, "cannot synchronise the catalog with this agent's registrations; retrying");
                }
            }
            if answer.is_some() {
                // Clients must not see statuses from before the start that the agent has corrected.
                if !*self.is_ready.borrow() {
                    let told = &self.registry.told;
                    let _ = timeout(TOLD_WAIT, told.reached(told.count())).await;
                }
                self.is_ready.send_replace(true);
            }
            select! {
                _ = beats.changed() => {}
                () = self.wake_repair.notified() => {}
            }
        }
    }

    /// Makes the catalog equal to the journal. Returns a line for each registration that the servers refuse.
    pub(super) async fn repair(&self) -> Result<Vec<String>, Failure> {
        let _changing = self.changing.lock().await;
        self.servers.check_admitted()?;
        let rows = self
            .call(Method::GET, protocol::ROWS, &self.tokens.agent(), "")
            .await?;
        let rows: Rows = protocol::decode(&rows)?;
        let catalog = Catalog {
            services: rows
                .services
                .iter()
                .map(|row| (row.id.as_str(), row))
                .collect(),
            checks: rows
                .checks
                .iter()
                .map(|row| (row.id.as_str(), row))
                .collect(),
            rows: &rows,
        };
        self.adopt_results(&catalog);
        // By their names the checks of the node come first, so its maintenance precedes its services.
        let entries: Vec<_> = self.registry.state().entries.values().cloned().collect();
        let mut refused = Vec::new();
        for entry in &entries {
            if self.is_registered(entry, &catalog) {
                continue;
            }
            match self.register(entry, &catalog).await {
                Ok(()) => info!(
                    id = entry.id,
                    "synchronised a registration with the catalog"
                ),
                Err(failure)
                    if failure.status.is_client_error() || self.is_only_its_fault().await =>
                {
                    refused.push(format!(
                        "the servers refuse to register {:?}: {failure}",
                        entry.id
                    ));
                }
                Err(failure) => return Err(failure),
            }
        }
        for changes in self.strays(&catalog) {
            self.send(changes).await?;
        }
        let former = std::mem::replace(&mut *lock(&self.refused), refused.clone());
        for line in refused.iter().filter(|line| !former.contains(line)) {
            warn!("{line}; retrying");
        }
        Ok(refused)
    }

    /// Whether the servers work, so that a 500 was about one registration. That one must not hold up the others.
    async fn is_only_its_fault(&self) -> bool {
        self.send(Changes::default()).await.is_ok()
            && self.servers.beats.borrow().problem.is_empty()
    }

    /// Has the runner report each result that the catalog lacks.
    fn adopt_results(&self, catalog: &Catalog<'_>) {
        let mut state = self.registry.state();
        let inherited = std::mem::take(&mut state.inherited);
        for (id, kept) in state.entries.values().flat_map(|entry| &entry.checks) {
            let Some(row) = catalog.checks.get(id.as_str()) else {
                continue;
            };
            let known = Outcome::new(
                Status::named(&row.status).unwrap_or(Status::Critical),
                &*row.output,
            );
            let current = self
                .registry
                .checks
                .current(id)
                .filter(|_| inherited.contains(id));
            // A saved result of a TTL check may be a moment older than the row, but the row knows no deadline.
            let is_newer = current.is_some_and(|current| match kept.ttl() {
                Some(_) => known.status > current.status,
                None => current == no_result(),
            });
            match is_newer {
                true => self.registry.restart(id, kept, known),
                false => self.registry.compare(id, kept, known),
            }
        }
    }

    fn is_registered(&self, entry: &Entry, catalog: &Catalog<'_>) -> bool {
        let has_service = entry.service.as_ref().is_none_or(|definition| {
            let (Ok((mut own, _)), Some(row)) = (
                definition.clone().parts(&self.agent.node),
                catalog.services.get(&*entry.id),
            ) else {
                return false;
            };
            (own.create_index, own.modify_index) = (row.create_index, row.modify_index);
            if own.enable_tag_override {
                own.tags.clone_from(&row.tags);
            }
            own == **row && !catalog.rows.foreign_services.contains(&entry.id)
        });
        let has_check = |(id, kept): (&String, &Kept)| {
            let row = catalog.checks.get(id.as_str());
            let row = row.filter(|row| {
                row.service_id == entry.service_id() && !catalog.rows.foreign_checks.contains(id)
            });
            row.is_some_and(|row| match &kept.definition {
                None => row.r#type == "maintenance" && row.status == CRITICAL,
                Some(definition) => check_row(&row.node, definition, true).is_ok_and(|own| {
                    (
                        &own.name,
                        &own.notes,
                        &own.r#type,
                        &own.interval,
                        &own.timeout,
                    ) == (
                        &row.name,
                        &row.notes,
                        &row.r#type,
                        &row.interval,
                        &row.timeout,
                    )
                }),
            })
        };
        has_service && entry.checks.iter().all(has_check)
    }

    /// Registers an entry with the token that it was registered with. Its checks start with their current status.
    async fn register(&self, entry: &Entry, catalog: &Catalog<'_>) -> Result<(), Failure> {
        let token = self.tokens.of_entry(entry);

        let mut checks = Vec::new();
        let mut maintenance = None;
        for (id, kept) in &entry.checks {
            let Some(mut definition) = kept.definition.clone() else {
                maintenance = Some((
                    id,
                    protocol::query(&[("enable", "true"), ("reason", &kept.reason)]),
                ));
                continue;
            };
            let status = self
                .registry
                .checks
                .current(id)
                .map_or(Status::Critical, |current| current.status);
            status.name().clone_into(&mut definition.status);
            checks.push(definition);
        }
        let mut route = "/v1/agent/maintenance".to_owned();
        if let Some(mut service) = entry.service.clone() {
            let row = catalog.services.get(&*entry.id);
            if let Some(row) = row.filter(|_| service.enable_tag_override) {
                service.tags.clone_from(&row.tags);
            }
            // A critical placeholder keeps the service out of rotation until the next request has replaced it.
            let placeholder = maintenance
                .iter()
                .map(|(id, _)| json!({ "CheckID": id, "TTL": "1h" }));
            checks.extend(placeholder.flat_map(crate::json::decode::<CheckDefinition>));
            service.checks = checks;
            self.call(
                Method::PUT,
                "/v1/agent/service/register",
                &token,
                to_json(&service),
            )
            .await?;
            route = format!(
                "/v1/agent/service/maintenance/{}",
                utf8_percent_encode(&entry.id, NON_ALPHANUMERIC)
            );
        } else if let Some(check) = checks.first() {
            self.call(
                Method::PUT,
                "/v1/agent/check/register",
                &token,
                to_json(check),
            )
            .await?;
        }
        if let Some((_, query)) = maintenance {
            self.call(Method::PUT, &format!("{route}?{query}"), &token, "")
                .await?;
        }
        // The new rows have no output, and a status may have changed meanwhile.
        entry
            .checks
            .keys()
            .for_each(|id| self.registry.checks.report(id));
        Ok(())
    }

    /// Removes the rows that the journal lacks. Those of a damaged record stay, with critical checks.
    fn strays(&self, catalog: &Catalog<'_>) -> Vec<Changes> {
        let state = self.registry.state();
        let mut all = Vec::new();
        let is_known =
            |record: &String| state.entries.contains_key(record) || state.damaged.contains(record);
        let services = catalog
            .services
            .keys()
            .filter(|id| !is_known(&service_record(id)));
        let services: BTreeSet<&str> = services.copied().collect();
        let (mut results, mut checks) = (Vec::new(), Vec::new());
        for row in catalog
            .checks
            .values()
            .filter(|row| state.entry_of(&row.id).is_none())
        {
            let record = match row.service_id.as_str() {
                "" => check_record(&row.id),
                id => service_record(id),
            };
            if !state.damaged.contains(&record) {
                // A service takes its checks along. Without them it would be healthy for a moment.
                checks.extend((!services.contains(&*row.service_id)).then(|| row.id.clone()));
            } else if row.status != CRITICAL {
                let (id, status, output) =
                    (row.id.clone(), CRITICAL.to_owned(), DAMAGED.to_owned());
                results.push(CheckResult { id, status, output });
            }
        }
        let services: Vec<String> = services.into_iter().map(str::to_owned).collect();
        for id in services.iter().chain(&checks) {
            info!(
                id,
                "removing a service or check that this agent has not registered from its node"
            );
        }
        all.extend(services.chunks(BATCH_MAX).map(|ids| Changes {
            removed_services: ids.to_vec(),
            ..Changes::default()
        }));
        all.extend(checks.chunks(BATCH_MAX).map(|ids| Changes {
            removed_checks: ids.to_vec(),
            ..Changes::default()
        }));
        all.extend(results.chunks(BATCH_MAX).map(|results| Changes {
            results: results.to_vec(),
            ..Changes::default()
        }));
        all
    }

    async fn send(&self, changes: Changes) -> Result<(), Failure> {
        self.servers.check_admitted()?;
        let body = changes.encode_to_vec();
        self.call(Method::PUT, protocol::ROWS, &self.tokens.agent(), body)
            .await
            .map(drop)
    }

    /// Sends the newest result of each check. Without a server the checks continue, and their results wait.
    pub(super) async fn report_forever(&self) {
        let told = &self.registry.told;
        loop {
            let batch = told.take(BATCH_MAX);
            self.remove_overdue(&batch).await;
            let results = batch.changed.iter().map(|(id, outcome)| CheckResult {
                id: id.to_string(),
                status: outcome.status.name().to_owned(),
                output: outcome.output.to_string(),
            });
            let changes = Changes {
                results: results.collect(),
                ..Changes::default()
            };
            self.log_statuses(&changes.results);
            let is_idle = changes.results.is_empty();
            if !is_idle && let Err(failure) = self.send(changes).await {
                debug!(reason = %failure, "cannot send health check results; retrying");
                told.give_back(batch);
                sleep(RETRY_PAUSE).await;
                continue;
            }
            told.finish(&batch);
            if is_idle {
                told.more.notified().await;
            }
        }
    }

    /// Logs each new status once, also while no server responds.
    fn log_statuses(&self, results: &[CheckResult]) {
        let (state, mut logged) = (self.registry.state(), lock(&self.logged));
        logged.retain(|id, _| state.entry_of(id).is_some());
        for CheckResult { id, status, output } in results {
            if logged.insert(id.clone(), status.clone()).as_ref() != Some(status) {
                let output = crate::probe::text(output.as_bytes(), 256);
                info!(
                    check = id,
                    status, output, "a health check has a new status"
                );
            }
        }
    }

    /// `DeregisterCriticalServiceAfter`. After a failure the runner reports the check again.
    async fn remove_overdue(&self, batch: &Batch) {
        for check in &batch.overdue {
            let _changing = self.changing.lock().await;
            let is_critical = self
                .registry
                .checks
                .current(check)
                .is_some_and(|now| now.status == Status::Critical);
            let entry = self
                .registry
                .entry_of(check)
                .filter(|entry| is_critical && entry.service.is_some());
            if let Some(entry) = entry
                && self.registry.remove(entry.record()).await.is_ok()
            {
                info!(
                    service = entry.id,
                    check = &**check,
                    "removed a service whose check was critical for too long"
                );
                self.request_repair();
            }
        }
    }

    /// Polls the health of what the alias checks stand for.
    pub(super) async fn follow_aliases(&self) {
        loop {
            for (id, target, token) in self.aliases() {
                let result = self.call(Method::GET, &target, &token, "").await;
                let outcome = match result.and_then(|body| protocol::decode::<CheckResult>(&body)) {
                    Ok(result) => Outcome::new(
                        Status::named(&result.status).unwrap_or(Status::Critical),
                        result.output,
                    ),
                    Err(failure) if failure.status.is_client_error() => {
                        Outcome::new(Status::Critical, &*failure.text)
                    }
                    Err(_) => continue,
                };
                self.registry.checks.hear(&id, outcome);
            }
            sleep(ALIAS_PAUSE).await;
        }
    }

    /// Each alias check with the target and the token of its request.
    fn aliases(&self) -> Vec<(String, String, String)> {
        let mut all = Vec::new();
        for entry in self.registry.state().entries.values() {
            for (id, kept) in &entry.checks {
                if let Some(alias) = kept.definition.as_ref().and_then(CheckDefinition::alias) {
                    let query =
                        protocol::query(&[("node", &alias.node), ("service", &alias.service)]);
                    all.push((
                        id.clone(),
                        format!("{}?{query}", protocol::ALIAS),
                        self.tokens.of_entry(entry),
                    ));
                }
            }
        }
        all
    }
}
