//! `/v1/agent/token`: the secrets that an agent has of its own, until it is started again.

use serde::Deserialize;

use super::enabled;
use crate::answer::{Answer, Failure, Outcome};
use crate::permission::{Access, Resource};
use crate::request::Call;

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Body {
    token: String,
}

pub(super) async fn set_token(mut call: Call) -> Outcome {
    enabled(&mut call)?;
    let node = &call.server.agent.node;
    call.caller.check(Resource::Agent, node, Access::Write)?;
    let Body { token } = call.json().await?;
    let name = call.name_or("Missing token name")?;
    match name {
        "default" | "acl_token" => call.server.set_default_token(&token),
        "agent_recovery" | "agent_master" | "acl_agent_master_token" => {
            if let Some(authority) = &call.server.authority {
                authority.set_agent_recovery(&token);
            }
        }
        "dns" => call.server.live.set_dns_token(&token),
        // A member needs none for its own work: it writes to the state that it has itself.
        "agent"
        | "acl_agent_token"
        | "replication"
        | "acl_replication_token"
        | "config_file_service_registration" => {}
        _ => return Err(Failure::missing(format!("Token {name:?} is unknown"))),
    }
    Ok(Answer::nothing())
}
