//! What this member has registered in one datacenter: its definitions, as applied state has them, and the checks that it runs by them.
//!
//! Definitions are documents of the catalog. Their names begin with the node, so that each member finds its own; a service or check that
//! is removed takes its definition along. So nothing comes back by itself, and nothing has to be compared with other members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use flotilla_keyspace::consul::{
    Catalog, Check, Document, DocumentOperation, Kind, Op, SERF_HEALTH, Service, Subject, Verb,
};
use serde::{Deserialize, Serialize};

use super::definition::{Alias, CheckDefinition};
use super::told::Told;
use crate::probe::{Checks, Definition, Outcome, Runner, Status};

/// What a definition is of, as its name says.
const SERVICE: u8 = b's';
const CHECK: u8 = b'c';

/// Ids of definitions.
pub(super) type Ids = BTreeSet<String>;

/// A definition of a check as it is kept.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Kept {
    /// It came from a file of this member, not from a request.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_of_file: bool,
    /// None for a check that only somebody's word changes, as for maintenance.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) check: Option<CheckDefinition>,
}

/// The agent of this member in a datacenter.
pub(crate) struct Local {
    /// The name of the node.
    pub(crate) node: String,
    pub(super) checks: Checks,
    pub(super) told: Arc<Told>,
    /// Held from finding the node's own rows outdated until their write is applied here, so that only one task writes them.
    pub(super) registering: tokio::sync::Mutex<()>,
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
        Self {
            node: node.to_owned(),
            checks: runner.join(Arc::clone(&told) as _),
            told,
            registering: tokio::sync::Mutex::new(()),
            known: Mutex::default(),
        }
    }

    /// No call leaves it half changed.
    fn lock(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn name(&self, kind: u8, id: &str) -> Bytes {
        [self.node.as_bytes(), &[0, kind], id.as_bytes()]
            .concat()
            .into()
    }

    /// The ids of what this agent has registered.
    fn ids<'a>(
        &self,
        catalog: &'a Catalog,
        kind: u8,
    ) -> impl Iterator<Item = (&'a str, &'a Document)> {
        let prefix = self.name(kind, "");
        let documents = catalog.documents_with_prefix(Kind::Definition, prefix.clone());
        documents.filter_map(move |document| {
            let id = document.name.strip_prefix(&prefix[..])?;
            Some((std::str::from_utf8(id).ok()?, &**document))
        })
    }

    /// The services that this agent has registered, by id.
    pub(crate) fn services<'a>(&self, catalog: &'a Catalog) -> impl Iterator<Item = &'a Service> {
        let ids = self.ids(catalog, SERVICE);
        ids.filter_map(move |(id, _)| Some(&**catalog.service(&self.node, id)?))
    }

    /// A service, if this agent has registered it.
    pub(super) fn service<'a>(&self, catalog: &'a Catalog, id: &str) -> Option<&'a Service> {
        catalog.document(Kind::Definition, &self.name(SERVICE, id))?;
        Some(catalog.service(&self.node, id)?)
    }

    /// The checks that this agent has registered, by id, each as it is now: the catalog may hear of it later.
    pub(super) fn checks(&self, catalog: &Catalog) -> Vec<Check> {
        let ids = self.ids(catalog, CHECK);
        let rows = ids.filter_map(|(id, _)| catalog.check(&self.node, id));
        rows.map(|row| self.now(row)).collect()
    }

    /// Those of [`Self::checks`] that determine the health of a service: its own, and the node's.
    pub(super) fn health_of(&self, catalog: &Catalog, service: &Service) -> Vec<Check> {
        let rows = catalog.health_of(service);
        let mut checks: Vec<_> = rows
            .filter_map(|row| self.check(catalog, &row.id))
            .collect();
        checks.sort_by(|one, other| one.id.cmp(&other.id));
        checks
    }

    /// A check, if this agent has registered it.
    pub(super) fn check(&self, catalog: &Catalog, id: &str) -> Option<Check> {
        catalog.document(Kind::Definition, &self.name(CHECK, id))?;
        Some(self.now(catalog.check(&self.node, id)?))
    }

    fn now(&self, row: &Check) -> Check {
        let mut check = row.clone();
        if let Some(Outcome { status, output }) = self.checks.current(&check.id) {
            check.status = status.name().to_owned();
            check.output = output.as_ref().to_owned();
        }
        check
    }

    /// The services and the checks that files have defined.
    pub(super) fn of_files(&self, catalog: &Catalog) -> (Ids, Ids) {
        let of = |kind: u8| {
            let ids = self.ids(catalog, kind);
            let ids = ids.filter(|(_, document)| {
                let kept: Result<Kept, _> = serde_json::from_slice(&document.body);
                kept.is_ok_and(|kept| kept.is_of_file)
            });
            ids.map(|(id, _)| id.to_owned()).collect()
        };
        (of(SERVICE), of(CHECK))
    }

    /// Notes that a service is this agent's.
    pub(super) fn own_service(&self, id: &str, is_of_file: bool) -> Op {
        let check = None;
        self.own(SERVICE, id, &Kept { is_of_file, check })
    }

    /// Notes that a check is this agent's, and how it is done.
    pub(super) fn own_check(&self, id: &str, kept: &Kept) -> Op {
        self.own(CHECK, id, kept)
    }

    fn own(&self, kind: u8, id: &str, kept: &Kept) -> Op {
        let body = serde_json::to_vec(kept).expect("keys are strings, and memory does not fail");
        set(self.name(kind, id), body)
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
            for (id, document) in self.ids(catalog, CHECK) {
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
        let node_index = catalog.index_of(&Subject::Node(self.node.clone()));
        if node_index != known.node_index {
            known.node_index = node_index;
            for row in catalog.checks_of(&self.node) {
                self.compare(&mut known, row, !is_first);
            }
        }
        for (id, check) in &known.checks {
            self.stand_in(catalog, id, check);
        }
    }

    /// Gives the runner some checks that were just registered. It does not look at all the others, of which there may be thousands:
    /// [`look`](Self::look) does that soon, and has the last word.
    pub(super) fn look_at(&self, catalog: &Catalog, checks: &[Arc<Check>]) {
        let mut known = self.lock();
        if catalog.index() <= known.index {
            return;
        }
        for id in checks.iter().map(|check| check.id.as_str()) {
            let document = catalog.document(Kind::Definition, &self.name(CHECK, id));
            let (Some(document), Some(row)) = (document, catalog.check(&self.node, id)) else {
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
            self.checks.hear(id, stand_in(alias, &self.node, catalog));
        }
    }
}

fn set(name: Bytes, body: Vec<u8>) -> Op {
    let document = Document {
        kind: Kind::Definition.into(),
        name,
        body: body.into(),
        ..Document::default()
    };
    let (verb, document) = (Verb::Set.into(), Some(document));
    Op::Document(DocumentOperation { verb, document })
}

/// None for a check that the runner has nothing to do with.
fn read(id: &str, document: &Document) -> Option<KnownCheck> {
    let kept: Result<Kept, _> = serde_json::from_slice(&document.body);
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
fn stand_in(alias: &Alias, own_node: &str, catalog: &Catalog) -> Outcome {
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
