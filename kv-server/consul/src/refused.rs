//! What is not served, with a text that says so; and the little of it that clients look at before they do anything else.

use flotilla_keyspace::consul::Subject;
use http::{Method, StatusCode};
use serde::Serialize;

use crate::answer::{Answer, Failure, Outcome};
use crate::request::Call;
use crate::route::{Route, get, route};

const METHODS: [Method; 4] = [Method::GET, Method::PUT, Method::POST, Method::DELETE];

/// Lists of a service mesh that clients look through.
const EMPTY: [&str; 4] = [
    "/v1/health/connect/SERVICE",
    "/v1/health/ingress/SERVICE",
    "/v1/catalog/connect/SERVICE",
    "/v1/catalog/gateway-services/GATEWAY",
];

/// The service mesh, and what only it needs.
const MESH: [&str; 11] = [
    "/v1/connect/PATH",
    "/v1/config",
    "/v1/config/PATH",
    "/v1/discovery-chain/SERVICE",
    "/v1/peering",
    "/v1/peering/PATH",
    "/v1/peerings",
    "/v1/internal/PATH",
    "/v1/exported-services",
    "/v1/imported-services",
    "/v1/agent/connect/ca/leaf/SERVICE",
];

const AUTH_METHODS: [&str; 6] = [
    "/v1/acl/auth-method",
    "/v1/acl/auth-method/NAME",
    "/v1/acl/auth-methods",
    "/v1/acl/binding-rule",
    "/v1/acl/binding-rule/ID",
    "/v1/acl/binding-rules",
];

/// Calls that Consul removed in 1.11.
const REMOVED: [&str; 6] = [
    "/v1/acl/create",
    "/v1/acl/update",
    "/v1/acl/destroy/ID",
    "/v1/acl/info/ID",
    "/v1/acl/clone/ID",
    "/v1/acl/list",
];

pub(crate) fn routes() -> Vec<Route> {
    let mut routes = vec![
        get("/v1/agent/connect/ca/roots", roots),
        route(Method::PUT, "/v1/agent/join/ADDRESS", join),
        route(Method::POST, "/v1/acl/login", log_in),
        route(Method::POST, "/v1/acl/logout", log_in),
    ];
    routes.extend(EMPTY.map(|path| get(path, empty)));
    for method in METHODS {
        routes.extend(MESH.map(|path| route(method.clone(), path, mesh)));
        routes.extend(AUTH_METHODS.map(|path| route(method.clone(), path, auth_method)));
        routes.extend(REMOVED.map(|path| route(method.clone(), path, removed)));
    }
    routes
}

async fn empty(call: Call) -> Outcome {
    let name = call.name_or("Missing service name")?.to_owned();
    let nothing: [(); 0] = [];
    call.ask(Subject::Service(name), move |_| Ok(Answer::json(&nothing)))
        .await
}

async fn join(_: Call) -> Outcome {
    Err(Failure::missing(
        "flotilla: `consul join` is not supported; set retry_join on the agent or server that is to join, and restart it",
    ))
}

async fn mesh(_: Call) -> Outcome {
    Err(Failure::missing(
        "flotilla: the service mesh is not supported",
    ))
}

async fn auth_method(_: Call) -> Outcome {
    Err(Failure::missing(
        "flotilla: auth methods and binding rules are not supported; create tokens with /v1/acl/token",
    ))
}

/// As for a method that is unknown, and for a token that comes from none.
async fn log_in(_: Call) -> Outcome {
    Err(Failure::forbidden(
        "flotilla: auth methods are not supported",
    ))
}

async fn removed(_: Call) -> Outcome {
    let text = "flotilla: this call was removed in Consul 1.11; use tokens, policies and roles";
    Err(Failure::new(StatusCode::GONE, text))
}

/// Nobody has its key, so nobody can sign with it. Some clients wait until there is any root.
const ROOT: &str = "\
-----BEGIN CERTIFICATE-----
MIIBvDCCAWGgAwIBAgIUGnX0Zd9eH5isS4eGzf+403MVTuEwCgYIKoZIzj0EAwIw
KjEoMCYGA1UEAwwfRmxvdGlsbGEgd2l0aG91dCBhIHNlcnZpY2UgbWVzaDAgFw0y
NjEyMjIxNTExMjBaGA8yMTI2MTEyODE1MTEyMFowKjEoMCYGA1UEAwwfRmxvdGls
bGEgd2l0aG91dCBhIHNlcnZpY2UgbWVzaDBZMBMGByqGSM49AgEGCCqGSM49AwEH
A0IABDsSjuJHmTTX1rfRvu2klRDf4cJ2PTOukp6ryuj9Fwxfndqe+Ory59Wvbzam
PvFuDvdLCQALVqtA3uqhXIKKX6ajYzBhMB0GA1UdDgQWBBRoLaw1kAWGwtjAvLZ4
Ic8l0fdC2zAfBgNVHSMEGDAWgBRoLaw1kAWGwtjAvLZ4Ic8l0fdC2zAPBgNVHRMB
Af8EBTADAQH/MA4GA1UdDwEB/wQEAwIBBjAKBggqhkjOPQQDAgNJADBGAiEA7mMo
3jCbA2yJkBxQJC4nkKfsK+hMiN5wVdy9bIvrJPcCIQCmCfCQQHu6ZRi7QJvn93lJ
7fj/XiJFhpLuebXlk45bPA==
-----END CERTIFICATE-----
";
const ROOT_ID: &str = "1e:ce:5d:54:49:13:a0:16:e8:80:c5:cd:46:13:f2:73:7d:a0:be:52";
/// The domain of names in certificates of a mesh.
const TRUST_DOMAIN: &str = "flotilla.consul";

async fn roots(call: Call) -> Outcome {
    #[derive(Serialize)]
    #[serde(rename_all = "PascalCase")]
    struct Roots {
        #[serde(rename = "ActiveRootID")]
        active_root_id: &'static str,
        trust_domain: &'static str,
        roots: [Root; 1],
    }

    #[derive(Serialize)]
    #[serde(rename_all = "PascalCase")]
    struct Root {
        #[serde(rename = "ID")]
        id: &'static str,
        name: &'static str,
        root_cert: &'static str,
        active: bool,
        create_index: u64,
        modify_index: u64,
    }

    // It never changes, whatever a client waits for.
    call.ask(Subject::Service(String::new()), |_| {
        let root = Root {
            id: ROOT_ID,
            name: "flotilla: the service mesh is not served",
            root_cert: ROOT,
            active: true,
            create_index: 1,
            modify_index: 1,
        };
        let roots = Roots {
            active_root_id: ROOT_ID,
            trust_domain: TRUST_DOMAIN,
            roots: [root],
        };
        Ok(Answer::json(&roots))
    })
    .await
}
