//! Finds tokens, policies and roles in a catalog, and the built-in ones that are in none.
//!
//! Beside the documents under their ids there are small ones under other names, so that one log entry can check that a name is free:
//! `~name` for a policy or a role, with its id, and `!time accessor` for a token that expires.

use std::borrow::Cow;

use flotilla_keyspace::consul::{Catalog, Document, DocumentOperation, Kind, Op, Verb};
use raft_log::sort::ColdSort;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::ages::Ages;
use super::named::Named;
use super::record::{Grants, Link, Policy, Token};
use super::time;
use crate::answer::Failure;
use crate::rules;

/// The policy that gives everything.
pub(super) const GLOBAL_MANAGEMENT: &str = "00000000-0000-0000-0000-000000000001";
/// The policy that lets read everything.
const GLOBAL_READ_ONLY: &str = "00000000-0000-0000-0000-000000000002";
/// The accessor of the token of requests without one.
pub(super) const ANONYMOUS: &str = "00000000-0000-0000-0000-000000000002";
/// Its secret.
pub(super) const ANONYMOUS_SECRET: &str = "anonymous";
/// The document that says that there was a first token for management, of the kind `SETTING`.
pub(super) const BOOTSTRAP: &str = flotilla_keyspace::auth::protection::ACL_BOOTSTRAP;

/// A record with what its document says about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Stored<T> {
    pub(super) id: String,
    pub(super) record: T,
    /// 0 for a built-in one that nobody changed.
    pub(super) create_index: u64,
    pub(super) modify_index: u64,
}

impl<T: DeserializeOwned> Stored<T> {
    /// A record that cannot be read is an error, never a missing one: it may forbid something.
    fn of(document: &Document) -> Result<Self, Failure> {
        let id = String::from_utf8_lossy(&document.name).into_owned();
        let record = serde_json::from_slice(&document.body).map_err(|error| {
            Failure::internal(format!(
                "flotilla: cannot decode the ACL record {id}: {error}"
            ))
        })?;
        Ok(Self {
            id,
            record,
            create_index: document.create_index,
            modify_index: document.modify_index,
        })
    }
}

impl<T> Stored<T> {
    /// One that is in no catalog yet.
    pub(super) fn new(id: String, record: T) -> Self {
        Self {
            id,
            record,
            create_index: 0,
            modify_index: 0,
        }
    }
}

/// What a catalog has for access control.
#[derive(Clone, Copy, Debug)]
pub(super) struct Store<'a>(pub(super) &'a Catalog);

/// Documents under ids, which are UUIDs.
fn is_record(document: &Document) -> bool {
    let first = document.name.first();
    first.is_some_and(u8::is_ascii_hexdigit)
}

fn decoded<T: Named>(mut stored: Stored<T>) -> Stored<T> {
    stored.record.decode();
    stored
}

impl Store<'_> {
    fn one<T: DeserializeOwned>(self, kind: Kind, id: &str) -> Result<Option<Stored<T>>, Failure> {
        let document = self.0.document(kind, id.as_bytes());
        let document = document.filter(|document| is_record(document));
        document.map(|document| Stored::of(document)).transpose()
    }

    fn all<T: DeserializeOwned>(self, kind: Kind) -> Result<Vec<Stored<T>>, Failure> {
        let documents = self.0.documents(kind);
        let records = documents.filter(|document| is_record(document));
        records.map(|document| Stored::of(document)).collect()
    }

    /// A token by its accessor.
    pub(super) fn token(self, accessor: &str) -> Result<Option<Stored<Token>>, Failure> {
        let built_in = || (accessor == ANONYMOUS).then(anonymous);
        Ok(self.one(Kind::Token, accessor)?.or_else(built_in))
    }

    /// A token by its secret.
    pub(super) fn by_secret(self, secret: &str) -> Result<Option<Stored<Token>>, Failure> {
        if secret.is_empty() || secret == ANONYMOUS_SECRET {
            return self.token(ANONYMOUS);
        }
        let Some(accessor) = self.0.document(Kind::Secret, secret.as_bytes()) else {
            return Ok(None);
        };
        self.token(&String::from_utf8_lossy(&accessor.body))
    }

    /// All tokens that hold now, by accessor.
    pub(super) fn tokens(self) -> Result<Vec<Stored<Token>>, Failure> {
        let mut tokens: Vec<Stored<Token>> = self.all(Kind::Token)?;
        if !tokens.iter().any(|token| token.id == ANONYMOUS) {
            tokens.push(anonymous());
        }
        let now = time::now();
        tokens.retain(|token| !token.record.is_over(now));
        tokens.cold_sort_by(|a, b| a.id.cmp(&b.id));
        Ok(tokens)
    }

    /// A policy or a role by its id.
    pub(super) fn named<T: Named>(self, id: &str) -> Result<Option<Stored<T>>, Failure> {
        let built_in = T::built_in().into_iter().find(|own| own.id == id);
        Ok(self.one::<T>(T::KIND, id)?.map(decoded).or(built_in))
    }

    /// All of them by id.
    pub(super) fn all_named<T: Named>(self) -> Result<Vec<Stored<T>>, Failure> {
        let stored = self.all::<T>(T::KIND)?.into_iter().map(decoded);
        let mut all: Vec<_> = stored.chain(T::built_in()).collect();
        all.cold_sort_by(|a, b| a.id.cmp(&b.id));
        Ok(all)
    }

    /// The id of a policy or a role by its name.
    pub(super) fn id_of<T: Named>(self, name: &str) -> Option<String> {
        let document = self.0.document(T::KIND, &name_row(name));
        let stored = document.map(|row| String::from_utf8_lossy(&row.body).into_owned());
        let built_in = || {
            let mut found = T::built_in().into_iter();
            let found = found.find(|own| own.record.name() == name);
            found.map(|own| own.id)
        };
        stored.or_else(built_in)
    }

    /// References as clients gave them, with the ids that they stand for.
    pub(super) fn resolve<T: Named>(self, links: &mut [Link]) -> Result<(), Failure> {
        let unknown = |by: &str, name: &str| {
            let what = T::TITLE.to_lowercase();
            Failure::bad(format!("No such ACL {what} with {by} {name:?}"))
        };
        for link in links {
            if link.id.is_empty() {
                let id = self.id_of::<T>(&link.name);
                link.id = id.ok_or_else(|| unknown("name", &link.name))?;
            } else if self.named::<T>(&link.id)?.is_none() {
                return Err(unknown("ID", &link.id));
            }
            link.name.clear();
        }
        Ok(())
    }

    /// Stored references with their names. Those to something that is gone are left out.
    pub(super) fn with_names<T: Named>(self, links: &[Link]) -> Result<Vec<Link>, Failure> {
        let mut named = Vec::with_capacity(links.len());
        for link in links {
            if let Some(stored) = self.named::<T>(&link.id)? {
                let (id, name) = (stored.id, stored.record.name().to_owned());
                named.push(Link { id, name });
            }
        }
        Ok(named)
    }

    /// The last change of anything that decides what tokens may do.
    pub(super) fn version(self) -> [u64; 4] {
        [Kind::Token, Kind::Secret, Kind::Policy, Kind::Role].map(|kind| {
            let subject = flotilla_keyspace::consul::Subject::Documents(kind);
            self.0.index_of(&subject)
        })
    }

    /// Removals of tokens that are over: writes of tokens take some along, so that they do not pile up.
    pub(super) fn over(self, ages: &mut Ages) -> Result<Vec<Op>, Failure> {
        const AT_ONCE: usize = 16;
        let (now, instant) = (time::now(), tokio::time::Instant::now());
        ages.note(self.version()[0], instant);
        let is_over = |token: &Stored<Token>| {
            token.record.is_over(now)
                && ages.has_outlived(&token.record, token.create_index, instant)
        };
        let rows = self.0.documents(Kind::Token);
        let rows = rows.take_while(|row| row.name.first() == Some(&b'!'));
        let mut removals = Vec::new();
        for row in rows.take(AT_ONCE) {
            let accessor = String::from_utf8_lossy(&row.body);
            let token: Option<Stored<Token>> = self.one(Kind::Token, &accessor)?;
            // In order of time.
            if token.as_ref().is_some_and(|token| !is_over(token)) {
                break;
            }
            match token {
                Some(token) => removals.extend(remove_token(&token)),
                None => removals.push(remove(Kind::Token, &row.name)),
            }
        }
        Ok(removals)
    }
}

fn anonymous() -> Stored<Token> {
    let token = Token {
        secret: ANONYMOUS_SECRET.to_owned(),
        description: "Anonymous Token".to_owned(),
        create_time: time::text(0),
        ..Token::default()
    };
    Stored::new(ANONYMOUS.to_owned(), token)
}

pub(super) fn built_in_policies() -> [Stored<Policy>; 2] {
    let policy = |id: &str, name: &str, description: &str, level| {
        let policy = Policy {
            name: name.to_owned(),
            description: description.to_owned(),
            rules: Some(rules::of_everything(level)),
            datacenters: Vec::new(),
        };
        Stored::new(id.to_owned(), policy)
    };
    [
        policy(
            GLOBAL_MANAGEMENT,
            "global-management",
            "Builtin Policy that grants unlimited access",
            "write",
        ),
        policy(
            GLOBAL_READ_ONLY,
            "builtin/global-read-only",
            "Builtin Policy that grants unlimited read-only access to all components",
            "read",
        ),
    ]
}

/// Grants of everything.
pub(super) fn management() -> Grants {
    let id = GLOBAL_MANAGEMENT.to_owned();
    let name = String::new();
    Grants {
        policies: vec![Link { id, name }],
        ..Grants::default()
    }
}

/// The name of the row that keeps a name.
fn name_row(name: &str) -> Vec<u8> {
    format!("~{name}").into_bytes()
}

fn expiry_row(token: &Stored<Token>) -> Option<Vec<u8>> {
    let time = token.record.expiration_time.as_deref()?;
    let time = time::parse(time)?;
    Some(format!("!{time:016x} {}", token.id).into_bytes())
}

fn operation(verb: Verb, kind: Kind, name: &[u8], body: Cow<'_, [u8]>, index: u64) -> Op {
    let document = Document {
        kind: kind.into(),
        name: name.to_vec().into(),
        body: body.into_owned().into(),
        modify_index: index,
        ..Document::default()
    };
    Op::Document(DocumentOperation {
        verb: verb.into(),
        document: Some(document),
    })
}

/// Writes a document, if it still has that index; 0 for none.
pub(super) fn set(kind: Kind, name: &[u8], body: &[u8], index: u64) -> Op {
    operation(Verb::Cas, kind, name, body.into(), index)
}

/// Removes a document, if there is one.
fn remove(kind: Kind, name: &[u8]) -> Op {
    operation(Verb::Delete, kind, name, (&[]).into(), 0)
}

/// Writes a record, if it still has that index.
fn set_record<T: Serialize>(kind: Kind, stored: &Stored<T>) -> Op {
    let body = serde_json::to_vec(&stored.record);
    let body = body.expect("keys are strings, and memory does not fail");
    set(kind, stored.id.as_bytes(), &body, stored.modify_index)
}

/// Writes a policy or a role, which had another name before, or none. The first operation fails if the record was changed meanwhile, the
/// second if the name is taken.
pub(super) fn set_named<T: Named>(stored: &Stored<T>, before: Option<&str>) -> Vec<Op> {
    let mut operations = vec![set_record(T::KIND, stored)];
    let name = stored.record.name();
    if before != Some(name) {
        operations.push(set(T::KIND, &name_row(name), stored.id.as_bytes(), 0));
        operations.extend(before.map(|before| remove(T::KIND, &name_row(before))));
    }
    operations
}

/// Removes a policy or a role, and the row that keeps its name.
pub(super) fn remove_named<T: Named>(stored: &Stored<T>) -> Vec<Op> {
    let rows = [
        stored.id.clone().into_bytes(),
        name_row(stored.record.name()),
    ];
    rows.map(|row| remove(T::KIND, &row)).into()
}

/// Writes a token with the rows that lead to it. The first operation fails if the secret is taken, the second if the accessor is, or if
/// the token was changed meanwhile.
pub(super) fn set_token(token: &Stored<Token>) -> Vec<Op> {
    let mut operations = vec![set_record(Kind::Token, token)];
    if token.create_index == 0 && token.id != ANONYMOUS {
        let (secret, accessor) = (token.record.secret.as_bytes(), token.id.as_bytes());
        operations.insert(0, set(Kind::Secret, secret, accessor, 0));
        if let Some(row) = expiry_row(token) {
            operations.push(set(Kind::Token, &row, accessor, 0));
        }
    }
    operations
}

/// Removes a token and the rows that lead to it.
pub(super) fn remove_token(token: &Stored<Token>) -> Vec<Op> {
    let mut operations = vec![
        remove(Kind::Token, token.id.as_bytes()),
        remove(Kind::Secret, token.record.secret.as_bytes()),
    ];
    operations.extend(expiry_row(token).map(|row| remove(Kind::Token, &row)));
    operations
}
