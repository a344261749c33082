//! A prepared query as clients write and read it. It is stored in the same form.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize, Serializer};

use super::template;

/// Bytes of a definition at most.
const BYTES_MAX: usize = 64 << 10;

/// A prepared query.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct Definition {
    /// Given by the server.
    #[serde(rename = "ID")]
    pub(crate) id: String,
    /// For clients that execute it; may be empty.
    pub(crate) name: String,
    /// The session that it ends with; empty for none.
    pub(crate) session: String,
    /// The token with which it is executed, in place of the caller's; empty for none.
    pub(crate) token: String,
    pub(crate) template: Template,
    pub(crate) service: Wanted,
    #[serde(rename = "DNS")]
    pub(crate) dns: Dns,
}

/// Makes a query one for many names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct Template {
    /// `name_prefix_match`, or empty for a query of one name.
    pub(crate) r#type: String,
    /// Its groups can be used in the query; empty for none.
    pub(crate) regexp: String,
    /// Leave out tags that came out empty.
    pub(crate) remove_empty_tags: bool,
}

/// How the answer is told in the DNS.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Dns {
    /// A duration; empty for that of the service.
    #[serde(rename = "TTL")]
    pub(crate) ttl: String,
}

/// Which instances are wanted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct Wanted {
    pub(crate) service: String,
    pub(crate) failover: Failover,
    /// Not to be counted.
    #[serde(
        rename = "IgnoreCheckIDs",
        serialize_with = "or_null",
        deserialize_with = "from_null"
    )]
    pub(crate) ignore_check_ids: Vec<String>,
    pub(crate) only_passing: bool,
    /// The node whose instances come first; `_agent` for that of the member that answers. Without one the order is random.
    pub(crate) near: String,
    /// All of them are needed; one that begins with `!` must be missing.
    #[serde(serialize_with = "or_null", deserialize_with = "from_null")]
    pub(crate) tags: Vec<String>,
    #[serde(serialize_with = "or_null_map", deserialize_with = "from_null")]
    pub(crate) node_meta: BTreeMap<String, String>,
    #[serde(serialize_with = "or_null_map", deserialize_with = "from_null")]
    pub(crate) service_meta: BTreeMap<String, String>,
    /// Of the service mesh, which is not served.
    pub(crate) connect: bool,
}

/// Where to look if this datacenter has no instance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct Failover {
    /// So many others first.
    pub(crate) nearest_n: usize,
    /// Then these.
    #[serde(serialize_with = "or_null", deserialize_with = "from_null")]
    pub(crate) datacenters: Vec<String>,
    /// In place of both.
    #[serde(serialize_with = "or_null", deserialize_with = "from_null")]
    pub(crate) targets: Vec<Target>,
}

/// A place to look at.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct Target {
    /// Of clusters that are joined by peering, which is not served.
    pub(crate) peer: String,
    pub(crate) datacenter: String,
}

/// Consul's clients tell a missing list from an empty one, and expect the former.
fn or_null<T: Serialize, S: Serializer>(list: &[T], serializer: S) -> Result<S::Ok, S::Error> {
    let list = (!list.is_empty()).then_some(list);
    list.serialize(serializer)
}

fn or_null_map<S: Serializer>(
    map: &BTreeMap<String, String>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let map = (!map.is_empty()).then_some(map);
    map.serialize(serializer)
}

fn from_null<'de, T: Deserialize<'de> + Default, D: serde::Deserializer<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

impl Definition {
    /// Says why a client may not store it. `is_duration` judges the text of a time to live.
    pub(crate) fn check(&self, is_duration: impl Fn(&str) -> bool) -> Result<(), String> {
        if self.service.service.is_empty() {
            return Err("Must provide a Service name to query".to_owned());
        }
        if self.service.connect || self.has_peers() {
            return Err("flotilla: the service mesh is not supported".to_owned());
        }
        let failover = &self.service.failover;
        if !failover.targets.is_empty()
            && (failover.nearest_n != 0 || !failover.datacenters.is_empty())
        {
            return Err(
                "Targets cannot be populated with NearestN or Datacenters in a Failover".to_owned(),
            );
        }
        if !self.dns.ttl.is_empty() && !is_duration(&self.dns.ttl) {
            return Err(format!("Bad DNS TTL '{}'", self.dns.ttl));
        }
        // An id is looked for before a name.
        if is_uuid(&self.name) {
            return Err(format!("Query name '{}' looks like an ID", self.name));
        }
        template::check(self)?;
        if serde_json::to_vec(self).map_or(true, |body| body.len() > BYTES_MAX) {
            return Err(format!("A query may have at most {BYTES_MAX} bytes"));
        }
        Ok(())
    }

    fn has_peers(&self) -> bool {
        let targets = &self.service.failover.targets;
        targets.iter().any(|target| !target.peer.is_empty())
    }

    pub(crate) fn is_template(&self) -> bool {
        !self.template.r#type.is_empty()
    }
}

/// Whether a text has the form of an id.
pub(crate) fn is_uuid(text: &str) -> bool {
    text.len() == 36
        && text.bytes().enumerate().all(|(place, byte)| match place {
            8 | 13 | 18 | 23 => byte == b'-',
            _ => byte.is_ascii_hexdigit(),
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn definition_without_lists_is_written_with_null_and_read_again() {
        let definition = Definition {
            name: "test".to_owned(),
            ..Definition::default()
        };
        let text = serde_json::to_string(&definition).unwrap();
        let expected = concat!(
            r#"{"ID":"","Name":"test","Session":"","Token":"","#,
            r#""Template":{"Type":"","Regexp":"","RemoveEmptyTags":false},"#,
            r#""Service":{"Service":"","Failover":{"NearestN":0,"Datacenters":null,"Targets":null},"#,
            r#""IgnoreCheckIDs":null,"OnlyPassing":false,"Near":"","Tags":null,"NodeMeta":null,"#,
            r#""ServiceMeta":null,"Connect":false},"DNS":{"TTL":""}}"#
        );
        assert_eq!(text, expected);
        assert_eq!(
            serde_json::from_str::<Definition>(&text).unwrap(),
            definition
        );
    }

    #[test]
    fn definition_that_cannot_work_is_refused() {
        let good = |change: fn(&mut Definition)| {
            let mut definition = Definition::default();
            definition.service.service = "web".to_owned();
            change(&mut definition);
            definition.check(|text| text == "10s")
        };
        assert_eq!(good(|_| {}), Ok(()));
        assert_eq!(good(|query| query.dns.ttl = "10s".to_owned()), Ok(()));
        good(|query| query.service.service.clear()).unwrap_err();
        good(|query| query.service.connect = true).unwrap_err();
        good(|query| query.dns.ttl = "soon".to_owned()).unwrap_err();
        good(|query| query.name = "8f246b77-f3e1-ff88-5b48-8ec93abf3e05".to_owned()).unwrap_err();
        good(|query| query.template.r#type = "other".to_owned()).unwrap_err();
        good(|query| query.service.tags = vec!["t".repeat(BYTES_MAX)]).unwrap_err();
        let both = good(|query| {
            query.service.failover.nearest_n = 1;
            query.service.failover.targets = vec![Target::default()];
        });
        both.unwrap_err();
    }
}
