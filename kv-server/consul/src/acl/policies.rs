//! Policies as clients send and read them, and the templates that stand for policies.

use flotilla_keyspace::consul::Kind;

use super::named::{self, Named};
use super::record::{Policy, TemplatedPolicy, Variables};
use super::store::{Store, Stored, built_in_policies};
use super::{Shown, begin, templates};
use crate::answer::{Answer, Failure, Outcome};
use crate::json;
use crate::object::Object;
use crate::permission::Access;
use crate::request::Call;
use crate::route::Route;
use crate::rules::{Rules, portable};
use crate::uuid;

pub(super) fn routes() -> Vec<Route> {
    named::routes::<Policy>([
        "/v1/acl/policy",
        "/v1/acl/policy/ID",
        "/v1/acl/policy/name/NAME",
        "/v1/acl/policies",
    ])
}

impl Named for Policy {
    const KIND: Kind = Kind::Policy;
    const TITLE: &'static str = "Policy";

    fn name(&self) -> &str {
        &self.name
    }

    fn built_in() -> Vec<Stored<Self>> {
        built_in_policies().into()
    }

    fn read(body: &[u8]) -> Result<Self, Failure> {
        let mut policy: Self = json::read(body)?;
        policy.rules.get_or_insert_default();
        Ok(policy)
    }

    fn check(&mut self, _: Store<'_>) -> Result<(), Failure> {
        let rules = self.rules.as_deref().unwrap_or_default();
        let parsed = Rules::parse(rules);
        parsed
            .map(drop)
            .map_err(|error| Failure::bad(error.to_string()))
    }

    fn name_links(&mut self, _: Store<'_>) -> Result<(), Failure> {
        Ok(())
    }

    fn has_policy(&self, _: &str) -> bool {
        true
    }

    fn brief(&self) -> Self {
        Self {
            rules: None,
            ..self.clone()
        }
    }

    fn decode(&mut self) {
        if let Some(submitted) = self.rules.as_deref().and_then(portable::to_submitted) {
            self.rules = Some(submitted);
        }
    }
}

pub(super) async fn templates(mut call: Call) -> Outcome {
    begin(&mut call, Access::Read)?;
    let all = templates::ALL
        .iter()
        .map(|template| (template.name, template));
    let all = Object(all.collect());
    Ok(Answer::json(&all))
}

pub(super) async fn template(mut call: Call) -> Outcome {
    begin(&mut call, Access::Read)?;
    let name = call.name_or("Missing templated policy Name")?;
    Ok(Answer::json(templates::find(name)?))
}

/// The policy that a template would be for a name.
pub(super) async fn preview(mut call: Call) -> Outcome {
    begin(&mut call, Access::Read)?;
    let name = call.name_or("Missing templated policy Name")?.to_owned();
    let variables: Variables = call.json().await?;
    let template = TemplatedPolicy {
        template_name: name,
        template_variables: Some(variables),
        datacenters: Vec::new(),
    };
    templates::check(&template)?;
    let id = uuid::draw()?;
    let policy = Policy {
        name: format!("synthetic-policy-{id}"),
        description: format!(
            "synthetic policy generated from templated policy: {}",
            template.template_name
        ),
        rules: Some(templates::rules(&template)?),
        datacenters: Vec::new(),
    };
    let policy = Stored::new(id, policy);
    Ok(Answer::json(&Shown::whole(&policy)))
}
