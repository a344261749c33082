//! `/v1/event`: short messages to all who watch the list of the newest.
//!
//! An event is a document that all members have, not gossip that may get lost. Each lists those that are meant for its node.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flotilla_keyspace::consul::{
    Catalog, Document, DocumentOperation, Kind, Op, Subject, Verb, Why,
};
use regex::Regex;
use serde::{Deserialize, Serialize};

use crate::agent_state::owner::Owner;
use crate::answer::{Answer, Failure, Outcome};
use crate::pattern::Compiler;
use crate::permission::{Access, Resource};
use crate::refusal;
use crate::request::Call;
use crate::route::{Route, get, put};

/// Events that are remembered.
pub(crate) const EVENTS_MAX: usize = 256;
/// Bytes of a payload.
const PAYLOAD_MAX: usize = 32 << 10;
/// Bytes that a compiled pattern may take. Each look at the list compiles those of its events.
const PATTERN_MAX: usize = 64 << 10;
/// Two members may give their events the same number; one of them tries again.
const TRIES_MAX: usize = 16;

pub(crate) fn routes() -> Vec<Route> {
    vec![
        put("/v1/event/fire/NAME", fire),
        get("/v1/event/list", list),
    ]
}

/// An event as it is kept, and as clients get it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Event {
    #[serde(rename = "ID")]
    id: String,
    name: String,
    /// In Base64; none for an empty one.
    payload: Option<String>,
    node_filter: String,
    service_filter: String,
    tag_filter: String,
    version: u32,
    #[serde(rename = "LTime")]
    time: u64,
}

/// The nodes that an event is for, by regular expressions. An empty one is for all.
struct Target {
    node: Option<Regex>,
    service: Option<Regex>,
    tag: Option<Regex>,
}

impl Target {
    /// # Errors
    /// 400: one is no regular expression, or there is a tag without a service.
    fn of(event: &Event) -> Result<Self, Failure> {
        if event.service_filter.is_empty() && !event.tag_filter.is_empty() {
            return Err(Failure::bad(
                "Cannot provide tag filter without service filter",
            ));
        }
        let mut compiler = Compiler::default();
        let mut pattern = |name: &str, text: &String| {
            let given = Some(text).filter(|text| !text.is_empty());
            let built = given.map(|text| compiler.compile(text, PATTERN_MAX));
            let wrong = |error| Failure::bad(format!("Invalid {name} filter: {error}"));
            built.transpose().map_err(wrong)
        };
        Ok(Self {
            node: pattern("node", &event.node_filter)?,
            service: pattern("service", &event.service_filter)?,
            tag: pattern("tag", &event.tag_filter)?,
        })
    }

    /// Whether an agent is meant, by its node and by what it has registered.
    fn has(&self, owner: &Owner, catalog: &Catalog) -> bool {
        let takes = |pattern: &Option<Regex>, text: &str| {
            pattern
                .as_ref()
                .is_none_or(|pattern| pattern.is_match(text))
        };
        let mut services = owner.services(catalog);
        takes(&self.node, &owner.node)
            && (self.service.is_none()
                || services.any(|service| {
                    let mut tags = service.tags.iter();
                    takes(&self.service, &service.name)
                        && (self.tag.is_none() || tags.any(|tag| takes(&self.tag, tag)))
                }))
    }
}

/// The id of an event: a random UUID, of which clients compute the index by an exclusive or of both halves.
fn id(index: u64, random: u64) -> String {
    // The bits of version 4, and those of the variant, which the second half has from here.
    let high = random & !(0xf << 12) | 4 << 12;
    let high = high & !(3 << 62) | 2 << 62;
    let low = high ^ index;
    let bits = u128::from(high) << 64 | u128::from(low);
    let hex = format!("{bits:032x}");
    let parts = [
        &hex[..8],
        &hex[8..12],
        &hex[12..16],
        &hex[16..20],
        &hex[20..],
    ];
    parts.join("-")
}

/// The numbers of all events, in order, with their documents.
fn numbered(catalog: &Catalog) -> impl Iterator<Item = (u64, &Document)> {
    let documents = catalog.documents(Kind::Event);
    documents.filter_map(|document| {
        let number = u64::from_be_bytes(document.name[..].try_into().ok()?);
        Some((number, &**document))
    })
}

fn operation(verb: Verb, number: u64, body: Vec<u8>) -> Op {
    let document = Some(Document {
        kind: Kind::Event.into(),
        name: number.to_be_bytes().to_vec().into(),
        body: body.into(),
        ..Document::default()
    });
    let verb = verb.into();
    Op::Document(DocumentOperation { verb, document })
}

async fn fire(mut call: Call) -> Outcome {
    let name = call.name_or("Missing name")?.to_owned();
    call.caller.check(Resource::Event, &name, Access::Write)?;
    let payload = call.body(PAYLOAD_MAX).await?;
    let parameter = |name| call.parameters.get(name).unwrap_or_default().into_owned();
    let mut event = Event {
        name,
        payload: (!payload.is_empty()).then(|| STANDARD.encode(&payload)),
        node_filter: parameter("node"),
        service_filter: parameter("service"),
        tag_filter: parameter("tag"),
        version: 1,
        ..Event::default()
    };
    Target::of(&event)?;
    let random = getrandom::u64();
    let random =
        random.map_err(|error| Failure::internal(format!("cannot get random numbers: {error}")))?;
    for _ in 0..TRIES_MAX {
        let catalog = call.datacenter.keyspace.catalog();
        let old: Vec<u64> = numbered(&catalog).map(|(number, _)| number).collect();
        // Above all indexes that a client may have from here.
        let newest = old.last().copied().unwrap_or_default();
        let number = newest.max(catalog.index()) + 1;
        (event.id, event.time) = (id(number, random), number);
        let body = serde_json::to_vec(&event).expect("keys are strings, and memory does not fail");
        // Compared with no index, it is written only if there is none of that number.
        let mut operations = vec![operation(Verb::Cas, number, body)];
        let gone = old.iter().take((old.len() + 1).saturating_sub(EVENTS_MAX));
        operations.extend(gone.map(|number| operation(Verb::Delete, *number, Vec::new())));
        match call.datacenter.commit(operations).await? {
            Ok(_) => return Ok(Answer::json(&Event { time: 0, ..event })),
            Err(refusals) if refusals[0].why == Why::OtherIndex => call.datacenter.fresh().await?,
            Err(refusals) => return Err(refusal::failure(&refusals)),
        }
    }
    Err(Failure::internal("too many events at once"))
}

async fn list(call: Call) -> Outcome {
    let name = call.parameters.get("name").filter(|name| !name.is_empty());
    let name = name.map(|name| name.into_owned());
    let owner = call.owner().clone();
    call.ask(Subject::Documents(Kind::Event), move |view| {
        let (mut events, mut index) = (Vec::new(), 1);
        for (number, document) in numbered(view.catalog) {
            let Ok(event) = serde_json::from_slice::<Event>(&document.body) else {
                continue;
            };
            let is_wanted = name.as_ref().is_none_or(|name| *name == event.name);
            let is_for_us =
                || Target::of(&event).is_ok_and(|target| target.has(&owner, view.catalog));
            if is_wanted && is_for_us() && view.shows(Resource::Event, &event.name) {
                index = number;
                events.push(event);
            }
        }
        Ok(Answer::json(&events).with_index(index))
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As Go's client computes it.
    fn index(id: &str) -> u64 {
        let half = |text: &str| u64::from_str_radix(&text.replace('-', ""), 16).unwrap();
        half(&id[..18]) ^ half(&id[19..])
    }

    #[test]
    fn id_is_a_random_uuid_that_has_the_index() {
        for random in [0, 1, u64::MAX, 0x0123_4567_89ab_cdef] {
            for number in [1, 2, 1 << 52, (1 << 53) - 1] {
                let id = id(number, random);
                assert_eq!(index(&id), number, "{id}");
                assert_eq!((id.len(), &id[14..15]), (36, "4"), "{id}");
                assert!(["8", "9", "a", "b"].contains(&&id[19..20]), "{id}");
            }
        }
    }
}
