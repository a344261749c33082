//! The checks that this member runs in one datacenter. It takes their definitions from applied state, so nothing has to be compared with
//! other members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use flotilla_keyspace::consul::{Catalog, Check, Document, Kind, SERF_HEALTH, Subject};

use super::definition::Alias;
use super::owner::{CHECK, Kept, Owner};
use super::told::Told;
use crate::probe::{Checks, Definition, Outcome, Runner, Status};

/// The agent of this member in a datacenter.
pub(crate) struct Local {
    pub(crate) owner: Owner,
    pub(crate) checks: Checks,
    pub(crate) told: Arc<Told>,
    /// Held from finding the node's own rows outdated until their write is applied here, so that only one task writes them.
    pub(crate) registering: tokio::sync::Mutex<()>,
    known: Mutex<Known>,
}

/// What the runner has.
#[derive(Default)]
struct Known {
    /// Of the catalog when it was looked at last; 0 for never.
    index: u64,
    definitions_index: u64,
    node_index: u64,
    checks: BTreeMap<String, KnownCheck>,
}

struct KnownCheck {
    /// Those of the document.
    created: u64,
    index: u64,
    /// Of the row in the catalog that the runner has heard of; 0 for none.
    row_index: u64,
    definition: Definition,
    alias: Option<Alias>,
}

impl Local {
    pub(crate) fn new(node: &str, runner: &Runner) -> Self {
        let told = Arc::new(Told::default());
        let checks = runner.join(Arc::clone(&told) as _);
        Self {
            owner: Owner::member(node, checks.clone()),
            checks,
            told,
            registering: tokio::sync::Mutex::new(()),
            known: Mutex::default(),
        }
    }

    /// No call leaves it half changed.
    fn lock(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Gives the runner what has changed in the catalog. Cheap if nothing has.
    pub(crate) fn look(&self, catalog: &Catalog) {
        let mut known = self.lock();
        // Another thread may have seen more already.
        if catalog.index() <= known.index {
            return;
        }
        let is_first = known.index == 0;
        known.index = catalog.index();
        let definitions_index = catalog.index_of(&Subject::Documents(Kind::Definition));
        if definitions_index != known.definitions_index {
            known.definitions_index = definitions_index;
            let mut there = BTreeSet::new();
            for (id, document) in self.owner.ids(catalog, CHECK) {
                self.define(&mut known, id, document);
                there.insert(id);
            }
            known.checks.retain(|id, _| {
                let is_there = there.contains(id.as_str());
                if !is_there {
                    self.checks.remove(id);
                }
                is_there
            });
            // Rows may be older than their definitions.
            known.node_index = 0;
        }
        let node_index = catalog.index_of(&Subject::Node(self.owner.node.clone()));
        if node_index != known.node_index {
            known.node_index = node_index;
            for row in catalog.checks_of(&self.owner.node) {
                self.compare(&mut known, row, !is_first);
            }
        }
        for (id, check) in &known.checks {
            self.stand_in(catalog, id, check);
        }
    }

    /// Gives the runner some checks that were just registered. It does not look at all the others, of which there may be thousands:
    /// [`look`](Self::look) does that soon, and has the last word.
    pub(crate) fn look_at(&self, catalog: &Catalog, checks: &[Arc<Check>]) {
        let mut known = self.lock();
        if catalog.index() <= known.index {
            return;
        }
        for id in checks.iter().map(|check| check.id.as_str()) {
            let document = catalog.document(Kind::Definition, &self.owner.name(CHECK, id));
            let (Some(document), Some(row)) = (document, catalog.check(&self.owner.node, id))
            else {
                continue;
            };
            self.define(&mut known, id, document);
            self.compare(&mut known, row, true);
            if let Some(check) = known.checks.get(id) {
                self.stand_in(catalog, id, check);
            }
        }
    }

    /// Takes the definition of a check, unless it is known.
    fn define(&self, known: &mut Known, id: &str, document: &Document) {
        let former = known.checks.get(id);
        if former.is_some_and(|former| former.index == document.modify_index) {
            return;
        }
        // One that was removed meanwhile, and registered again, begins anew.
        if former.is_some_and(|former| former.created != document.create_index) {
            self.checks.remove(id);
        }
        match read(id, document) {
            Some(check) => {
                known.checks.insert(id.to_owned(), check);
            }
            None if known.checks.remove(id).is_some() => self.checks.remove(id),
            None => {}
        }
    }

    /// Tells the runner what the catalog says of a check, unless it has heard that already.
    fn compare(&self, known: &mut Known, row: &Check, is_new: bool) {
        let check = known.checks.get_mut(&row.id);
        let Some(check) = check.filter(|check| check.row_index != row.modify_index) else {
            return;
        };
        check.row_index = row.modify_index;
        let status = Status::named(&row.status).unwrap_or(Status::Critical);
        let outcome = Outcome::new(status, row.output.as_str());
        let definition = check.definition.clone();
        self.checks.put(&row.id, definition, outcome, is_new);
    }

    fn stand_in(&self, catalog: &Catalog, id: &str, check: &KnownCheck) {
        if let Some(alias) = &check.alias {
            self.checks
                .hear(id, stand_in(alias, &self.owner.node, catalog));
        }
    }
}

/// None for a check that the runner has nothing to do with.
fn read(id: &str, document: &Document) -> Option<KnownCheck> {
    let kept: Result<Kept, _> = crate::json::from_stored(&document.body);
    let kept = kept.map_err(|error| error.to_string());
    let compiled = kept.and_then(|kept| {
        let Some(check) = kept.check else {
            return Ok(None);
        };
        let (definition, alias) = (check.compile(kept.is_of_file)?, check.alias());
        Ok(Some((definition, alias)))
    });
    let compiled = compiled.unwrap_or_else(|error| {
        // It was checked when it came: a newer version may know more.
        tracing::warn!(check = id, error, "this version cannot run a health check");
        None
    });
    compiled.map(|(definition, alias)| KnownCheck {
        created: document.create_index,
        index: document.modify_index,
        row_index: 0,
        definition,
        alias,
    })
}

/// The health of what an alias stands for: the worst of its checks.
pub(crate) fn stand_in(alias: &Alias, own_node: &str, catalog: &Catalog) -> Outcome {
    let node = if alias.node.is_empty() {
        own_node
    } else {
        &alias.node
    };
    let is_there = if alias.service.is_empty() {
        catalog.node(node).is_some()
    } else {
        catalog.service(node, &alias.service).is_some()
    };
    if !is_there {
        let output = "the target of the alias is not registered";
        return Outcome::new(Status::Critical, output);
    }
    let checks = catalog.checks_of_service(node, &alias.service);
    let checks: Vec<_> = match alias.service.is_empty() {
        // The alias itself may be among them, and would hold itself.
        true => checks.filter(|check| check.r#type != "alias").collect(),
        false => {
            let of_node = catalog.check(node, SERF_HEALTH);
            of_node
                .filter(|check| check.service_id.is_empty())
                .into_iter()
                .chain(checks)
                .collect()
        }
    };
    let worst = checks
        .into_iter()
        .max_by_key(|check| Status::named(&check.status));
    let failing = worst.filter(|worst| worst.status != Status::Passing.name());
    match failing {
        None => Outcome::new(Status::Passing, "All checks passing."),
        Some(check) => {
            let status = Status::named(&check.status).unwrap_or(Status::Critical);
            let output = format!("Aliased check {:?} failing: {}", check.name, check.output);
            Outcome::new(status, output)
        }
    }
}
