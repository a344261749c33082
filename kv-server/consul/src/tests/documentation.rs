//! The table of endpoints in docs/reference/consul.md is held against the router.

use std::collections::BTreeSet;

use super::Client;
use crate::service::table;

const PAGE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../docs/reference/consul.md"
);
const ANY: &str = "GET PUT POST DELETE";

/// The endpoints of the table, each as `METHOD /v1/PATH` with its state.
#[expect(
    clippy::disallowed_methods,
    reason = "the documentation is no data of a store"
)]
fn documented() -> Vec<(String, String)> {
    let page = std::fs::read_to_string(PAGE).unwrap();
    let section = page.split("\n## Endpoints\n").nth(1).unwrap();
    let section = section.split("\n## ").next().unwrap();
    let mut endpoints = Vec::new();
    for row in section.lines().filter(|line| line.starts_with("| ")) {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        // The texts between backquotes.
        for endpoint in cells[2].split('`').skip(1).step_by(2) {
            let (methods, path) = endpoint.rsplit_once(' ').unwrap();
            let methods = if methods == "ANY" { ANY } else { methods };
            let each = methods.split(' ');
            endpoints
                .extend(each.map(|method| (format!("{method} /v1{path}"), cells[3].to_owned())));
        }
    }
    endpoints
}

#[test]
fn table_has_the_endpoints_of_the_router_and_no_others() {
    let documented: Vec<String> = documented().into_iter().map(|(name, _)| name).collect();
    let names: BTreeSet<String> = documented.iter().cloned().collect();
    assert_eq!(names.len(), documented.len(), "one is there twice");
    let table = table();
    let routes = table.names().filter(|(_, path)| *path != "/");
    let routes: BTreeSet<String> = routes
        .map(|(method, path)| format!("{method} {path}"))
        .collect();
    let (missing, gone): (Vec<_>, Vec<_>) = (
        routes.difference(&names).collect(),
        names.difference(&routes).collect(),
    );
    assert!(
        missing.is_empty() && gone.is_empty(),
        "not documented: {missing:?}; not there: {gone:?}"
    );
}

#[tokio::test]
async fn endpoints_that_are_refused_answer_as_the_table_says() {
    let client = Client::new().await;
    let mut refused = 0;
    for (endpoint, state) in documented() {
        let Ok(status) = state.parse::<u16>() else {
            continue;
        };
        let (method, path) = endpoint.split_once(' ').unwrap();
        let reply = client.send(method, path, "").await;
        assert_eq!(reply.status, status, "{endpoint}");
        assert!(reply.text().starts_with("flotilla: "), "{reply:?}");
        refused += 1;
    }
    assert!(refused > 0);
}
