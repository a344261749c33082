//! Members as users name them: by hexadecimal id or by name.

use flotilla_etcd::pb::etcdserverpb::cluster_client::ClusterClient;
use flotilla_etcd::pb::etcdserverpb::{Member, MemberListRequest};

use crate::Boxed;
use crate::connect::Connection;
use crate::failure::Failure;

/// The members that the connected member knows. This needs no leader, so the list may lag.
pub async fn list(connection: &Connection) -> Result<Vec<Member>, Failure> {
    list_boxed(connection).await
}

#[inline(never)]
fn list_boxed(connection: &Connection) -> Boxed<'_, Result<Vec<Member>, Failure>> {
    Box::pin(async move {
        let request = MemberListRequest {
            linearizable: false,
        };
        let mut client = ClusterClient::new(connection.caller());
        match client.member_list(request).await {
            Ok(response) => Ok(response.into_inner().members),
            Err(status) => Err(connection.failed(&status)),
        }
    })
}

/// Reads a hexadecimal member id.
pub fn parse_id(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok().filter(|id| *id != 0)
}

/// The member's name, or its id if it has not started yet.
pub fn name_of(member: &Member) -> String {
    match member.name.as_str() {
        "" => format!("{:x}", member.id),
        name => name.to_owned(),
    }
}

/// Finds the member with this id, or else the only member with this name. Anything else is a usage error that lists the members.
pub fn resolve<'a>(members: &'a [Member], text: &str) -> Result<&'a Member, Failure> {
    let id = parse_id(text);
    if let Some(member) = members.iter().find(|member| Some(member.id) == id) {
        return Ok(member);
    }
    let mut named = members
        .iter()
        .filter(|member| !text.is_empty() && member.name == text);
    let problem = match (named.next(), named.next()) {
        (Some(member), None) => return Ok(member),
        (Some(_), Some(_)) => format!("several members have the name {text:?}, so use an id"),
        (None, _) => format!("no member has the name or hexadecimal id {text:?}"),
    };
    let describe = |member: &Member| match member.name.as_str() {
        "" => format!(
            "{:x} (at {}; it has no name until it starts, so use this id)",
            member.id,
            member.peer_ur_ls.join(",")
        ),
        name => format!("{name} ({:x})", member.id),
    };
    let known: Vec<String> = members.iter().map(describe).collect();
    Err(Failure::Usage(format!(
        "{problem}; the members are {}",
        known.join(", ")
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_that_is_also_an_id_resolves_to_the_member_with_that_id() {
        let member = |(id, name): (u64, &str)| Member {
            id,
            name: name.to_owned(),
            peer_ur_ls: vec![format!("http://host:{id}")],
            ..Member::default()
        };
        let members = [(1, "b"), (0xb, "c"), (3, "twin"), (4, "twin"), (5, "")].map(member);
        let id = |text: &str| resolve(&members, text).map(|member| member.id);
        for (text, expected) in [("b", 0xb), ("000B", 0xb), ("c", 0xb), ("5", 5)] {
            assert_eq!(id(text).unwrap(), expected, "{text}");
        }
        assert!(id("twin").unwrap_err().text().contains("use an id"));
        for text in ["", "0", "d", "nobody"] {
            let failure = id(text).unwrap_err();
            assert!(failure.text().contains("c (b), twin (3)"), "{text}");
            assert!(failure.text().contains("5 (at http://host:5;"), "{text}");
        }
    }
}
