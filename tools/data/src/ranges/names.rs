//! The names of members, for the arguments and the text output of `flotilla ranges`. The ranged API has only ids.

use flotilla_cli_common::members::{parse_id, resolve};
use flotilla_etcd::pb::etcdserverpb::Member;

use crate::failure::Failure;
use crate::text::one_line;

/// The member list, or why it is unavailable: a learner does not serve it. Ids work without it.
pub(super) struct Names(pub(super) Result<Vec<Member>, Failure>);

impl Names {
    /// The id of the member that an argument names. An id that is not in the list goes to the server, whose list may be newer.
    pub(super) fn id(&self, text: &str) -> Result<u64, Failure> {
        match &self.0 {
            Ok(members) => match resolve(members, text) {
                Ok(member) => Ok(member.id),
                Err(failure) if members.iter().any(|member| member.name == text) => Err(failure),
                Err(failure) => parse_id(text).ok_or(failure),
            },
            Err(failure) => parse_id(text).ok_or_else(|| {
                Failure::Usage(format!(
                    "cannot look up the member {text:?}: {}; specify its hexadecimal id, or the endpoint of a voter",
                    failure.text()
                ))
            }),
        }
    }

    /// The member's name if that is one word and names no other member; otherwise its id. Either is a valid argument.
    pub(super) fn label(&self, id: u64) -> String {
        let is_usable = |name: &str| {
            !name.contains([' ', ','])
                && one_line(name) == name
                && self.id(name).is_ok_and(|named| named == id)
        };
        let mut members = self.0.iter().flatten();
        match members.find(|member| member.id == id) {
            Some(member) if is_usable(&member.name) => member.name.clone(),
            _ => format!("{id:x}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_of_every_member_names_that_member_as_an_argument() {
        let member = |(id, name): (u64, &str)| Member {
            id,
            name: name.to_owned(),
            ..Member::default()
        };
        let members = [(1, "c"), (2, "1"), (3, "d"), (4, "d"), (5, ""), (6, "a\nb")];
        let names = Names(Ok(members.map(member).into()));
        for (id, label) in (1..).zip(["c", "2", "3", "4", "5", "6", "7"]) {
            assert_eq!(names.label(id), label);
            assert_eq!(names.id(label).unwrap(), id);
        }
        assert!(names.id("d").is_err() && names.id("nobody").is_err());
        let unlisted = Names(Err(Failure::Told));
        assert_eq!(unlisted.id("c").unwrap(), 12);
        assert_eq!(unlisted.label(12), "c");
    }
}
