//! Roles as clients send and read them.

use flotilla_keyspace::consul::Kind;
use serde::Deserialize;

use super::named::{self, Named};
use super::record::{Grants, Policy, Role};
use super::store::{Store, Stored};
use crate::answer::Failure;
use crate::json;
use crate::route::Route;

pub(super) fn routes() -> Vec<Route> {
    named::routes::<Role>([
        "/v1/acl/role",
        "/v1/acl/role/ID",
        "/v1/acl/role/name/NAME",
        "/v1/acl/roles",
    ])
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Own {
    name: String,
    description: String,
}

impl Named for Role {
    const KIND: Kind = Kind::Role;
    const TITLE: &'static str = "Role";

    fn name(&self) -> &str {
        &self.name
    }

    fn built_in() -> Vec<Stored<Self>> {
        Vec::new()
    }

    fn read(body: &[u8]) -> Result<Self, Failure> {
        let Own { name, description } = json::read(body)?;
        let grants: Grants = json::read(body)?;
        Ok(Self {
            name,
            description,
            grants,
        })
    }

    fn check(&mut self, store: Store<'_>) -> Result<(), Failure> {
        store.resolve::<Policy>(&mut self.grants.policies)?;
        self.grants.check(false)
    }

    fn name_links(&mut self, store: Store<'_>) -> Result<(), Failure> {
        self.grants.policies = store.with_names::<Policy>(&self.grants.policies)?;
        Ok(())
    }

    fn has_policy(&self, id: &str) -> bool {
        self.grants.policies.iter().any(|link| link.id == id)
    }

    fn brief(&self) -> Self {
        self.clone()
    }
}
