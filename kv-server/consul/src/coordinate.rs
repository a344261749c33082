//! `/v1/coordinate`: how far nodes are from each other.
//!
//! Nobody measures it: all nodes are at the same place until a client says otherwise, and its word is only given back.

use flotilla_keyspace::consul::{Catalog, Document, DocumentOperation, Kind, Op, Subject, Verb};
use serde::{Deserialize, Serialize};

use crate::answer::{Answer, Failure, Outcome};
use crate::permission::{Access, Resource};
use crate::refusal;
use crate::request::Call;
use crate::route::{Route, get, put};

/// The names of the settings that hold what clients said.
const SETTING: &str = "coordinate/";

pub(crate) fn routes() -> Vec<Route> {
    vec![
        get("/v1/coordinate/datacenters", datacenters),
        get("/v1/coordinate/nodes", nodes),
        get("/v1/coordinate/node/NODE", node),
        put("/v1/coordinate/update", update),
    ]
}

/// A place in a space in which distances are seconds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct Coordinate {
    adjustment: f64,
    error: f64,
    height: f64,
    vec: Vec<f64>,
}

impl Default for Coordinate {
    /// Where all nodes begin.
    fn default() -> Self {
        Self {
            adjustment: 0.0,
            error: 1.5,
            height: 1e-5,
            vec: vec![0.0; DIMENSIONS],
        }
    }
}

const DIMENSIONS: usize = 8;

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Entry<'a> {
    node: &'a str,
    segment: &'static str,
    coord: Coordinate,
}

fn entry<'a>(catalog: &Catalog, node: &'a str) -> Entry<'a> {
    let name = format!("{SETTING}{node}");
    let said = catalog.document(Kind::Setting, name.as_bytes());
    let said = said.and_then(|said| serde_json::from_slice(&said.body).ok());
    Entry {
        node,
        segment: "",
        coord: said.unwrap_or_default(),
    }
}

async fn nodes(call: Call) -> Outcome {
    call.ask(Subject::Nodes, |view| {
        let nodes = view.catalog.nodes();
        let nodes = nodes.filter(|node| view.shows(Resource::Node, &node.name));
        let entries = nodes.map(|node| entry(view.catalog, &node.name));
        Ok(Answer::json(&entries.collect::<Vec<_>>()))
    })
    .await
}

async fn node(call: Call) -> Outcome {
    let name = call.name_or("Missing node name")?.to_owned();
    call.caller.check(Resource::Node, &name, Access::Read)?;
    call.ask(Subject::Node(name.clone()), move |view| {
        Ok(match view.catalog.node(&name) {
            Some(_) => Answer::json(&[entry(view.catalog, &name)]),
            None => Answer::missing(),
        })
    })
    .await
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Area<'a> {
    datacenter: &'a str,
    #[serde(rename = "AreaID")]
    area_id: &'static str,
    coordinates: Vec<Entry<'a>>,
}

/// The servers of each datacenter.
async fn datacenters(call: Call) -> Outcome {
    let all = &call.server.datacenters;
    let catalogs: Vec<_> = all.iter().map(|own| own.keyspace.catalog()).collect();
    let areas = all.iter().zip(&catalogs).map(|(datacenter, catalog)| Area {
        datacenter: &datacenter.name,
        area_id: "wan",
        coordinates: catalog
            .instances("consul")
            .map(|server| entry(catalog, &server.node))
            .collect(),
    });
    Ok(Answer::json(&areas.collect::<Vec<_>>()))
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Update {
    node: String,
    coord: Coordinate,
}

async fn update(mut call: Call) -> Outcome {
    let Update { node, coord } = call.json().await?;
    call.caller.check(Resource::Node, &node, Access::Write)?;
    if coord.vec.len() != DIMENSIONS {
        return Err(Failure::bad(format!(
            "a coordinate has {DIMENSIONS} dimensions, not {}",
            coord.vec.len()
        )));
    }
    if call.datacenter.keyspace.catalog().node(&node).is_none() {
        // As in Consul, where such an update is dropped later.
        return Ok(Answer::nothing());
    }
    let body = serde_json::to_vec(&coord).expect("keys are strings, and memory does not fail");
    let document = Some(Document {
        kind: Kind::Setting.into(),
        name: format!("{SETTING}{node}").into_bytes().into(),
        body: body.into(),
        ..Document::default()
    });
    let verb = Verb::Set.into();
    let operation = Op::Document(DocumentOperation { verb, document });
    match call.datacenter.commit([operation]).await? {
        Ok(_) => Ok(Answer::nothing()),
        Err(refusals) => Err(refusal::failure(&refusals)),
    }
}
