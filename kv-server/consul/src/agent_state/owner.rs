//! The services and checks that one agent has registered. The agent is this member, or a client agent that a request acts for.
//!
//! Each registration has a definition, which is a document of the catalog. Its name starts with the node, so that each agent finds its own.
//! Removing a service or check removes its definition too.

use std::collections::BTreeSet;

use bytes::Bytes;
use flotilla_keyspace::consul::{
    Catalog, Check, Document, DocumentOperation, Kind, Op, Service, Verb,
};
use raft_log::sort::ColdSort;
use serde::{Deserialize, Serialize};

use super::definition::CheckDefinition;
use crate::probe::{Checks, Outcome};

/// The byte in a definition's name that marks a service or a check.
pub(crate) const SERVICE: u8 = b's';
pub(crate) const CHECK: u8 = b'c';

/// Ids of definitions.
pub(crate) type Ids = BTreeSet<String>;

/// A definition of a check as it is kept.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct Kept {
    /// It came from a file of this member, not from a request.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_of_file: bool,
    /// None for a check that only somebody's word changes, as for maintenance.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) check: Option<CheckDefinition>,
}

/// An agent in a datacenter.
#[derive(Clone)]
pub(crate) struct Owner {
    /// The name of its node.
    pub(crate) node: String,
    /// None for a client agent, which runs its checks itself.
    checks: Option<Checks>,
}

impl Owner {
    pub(crate) fn member(node: &str, checks: Checks) -> Self {
        let (node, checks) = (node.to_owned(), Some(checks));
        Self { node, checks }
    }

    pub(crate) fn client(node: String) -> Self {
        Self { node, checks: None }
    }

    pub(crate) fn is_member(&self) -> bool {
        self.checks.is_some()
    }

    pub(crate) fn name(&self, kind: u8, id: &str) -> Bytes {
        [self.node.as_bytes(), &[0, kind], id.as_bytes()]
            .concat()
            .into()
    }

    /// The ids of what this agent has registered.
    pub(crate) fn ids<'a>(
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
    pub(crate) fn service<'a>(&self, catalog: &'a Catalog, id: &str) -> Option<&'a Service> {
        catalog.document(Kind::Definition, &self.name(SERVICE, id))?;
        Some(catalog.service(&self.node, id)?)
    }

    /// The checks that this agent has registered, by id, each as it is now: the catalog may hear of it later.
    pub(crate) fn checks(&self, catalog: &Catalog) -> Vec<Check> {
        let ids = self.ids(catalog, CHECK);
        let rows = ids.filter_map(|(id, _)| catalog.check(&self.node, id));
        rows.map(|row| self.now(row)).collect()
    }

    /// Those of [`Self::checks`] that determine the health of a service: its own, and the node's.
    pub(crate) fn health_of(&self, catalog: &Catalog, service: &Service) -> Vec<Check> {
        let rows = catalog.health_of(service);
        let mut checks: Vec<_> = rows
            .filter_map(|row| self.check(catalog, &row.id))
            .collect();
        checks.cold_sort_by(|one, other| one.id.cmp(&other.id));
        checks
    }

    /// A check, if this agent has registered it.
    pub(crate) fn check(&self, catalog: &Catalog, id: &str) -> Option<Check> {
        catalog.document(Kind::Definition, &self.name(CHECK, id))?;
        Some(self.now(catalog.check(&self.node, id)?))
    }

    fn now(&self, row: &Check) -> Check {
        let mut check = row.clone();
        let current = self
            .checks
            .as_ref()
            .and_then(|checks| checks.current(&check.id));
        if let Some(Outcome { status, output }) = current {
            check.status = status.name().to_owned();
            check.output = output.as_ref().to_owned();
        }
        check
    }

    /// The services and the checks that files have defined.
    pub(crate) fn of_files(&self, catalog: &Catalog) -> (Ids, Ids) {
        let of = |kind: u8| {
            let ids = self.ids(catalog, kind);
            let ids = ids.filter(|(_, document)| {
                let kept: Result<Kept, _> = crate::json::from_stored(&document.body);
                kept.is_ok_and(|kept| kept.is_of_file)
            });
            ids.map(|(id, _)| id.to_owned()).collect()
        };
        (of(SERVICE), of(CHECK))
    }

    /// Notes that a service is this agent's.
    pub(crate) fn own_service(&self, id: &str, is_of_file: bool) -> Op {
        let check = None;
        self.own(SERVICE, id, &Kept { is_of_file, check })
    }

    /// Notes that a check is this agent's, and how it is done.
    pub(crate) fn own_check(&self, id: &str, kept: &Kept) -> Op {
        match self.is_member() {
            true => self.own(CHECK, id, kept),
            // A client agent keeps the definition in its journal, so no member can ever run it.
            false => self.own(CHECK, id, &Kept::default()),
        }
    }

    fn own(&self, kind: u8, id: &str, kept: &Kept) -> Op {
        let body = serde_json::to_vec(kept).expect("keys are strings, and memory does not fail");
        set(self.name(kind, id), body)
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
