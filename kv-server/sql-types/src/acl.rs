//! Privileges, and the type `aclitem`. A value of that type is its text, such as `alice=r*w/bob`.
//!
//! This module is internal: any release may change it.
#![allow(
    missing_docs,
    reason = "an internal interface, whose plain items need no comment"
)]

use std::ops::{BitAnd, BitOr, BitOrAssign, Sub};

use crate::{Context, Error, Result, Type, Value, code};

/// The letter and the name of each bit of [`Privileges`].
#[rustfmt::skip]
const KNOWN: [(char, &str); 12] = [
    ('a', "INSERT"), ('r', "SELECT"), ('w', "UPDATE"), ('d', "DELETE"), ('D', "TRUNCATE"), ('x', "REFERENCES"),
    ('t', "TRIGGER"), ('X', "EXECUTE"), ('U', "USAGE"), ('C', "CREATE"), ('T', "TEMPORARY"), ('c', "CONNECT"),
];
const ITEM_BYTES_MAX: usize = 1024;

/// A set of privileges.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Privileges(pub u32);

impl Privileges {
    pub const NONE: Self = Self(0);
    pub const INSERT: Self = Self(1);
    pub const SELECT: Self = Self(1 << 1);
    pub const UPDATE: Self = Self(1 << 2);
    pub const DELETE: Self = Self(1 << 3);
    pub const TRUNCATE: Self = Self(1 << 4);
    pub const REFERENCES: Self = Self(1 << 5);
    pub const TRIGGER: Self = Self(1 << 6);
    pub const EXECUTE: Self = Self(1 << 7);
    pub const USAGE: Self = Self(1 << 8);
    pub const CREATE: Self = Self(1 << 9);
    pub const TEMPORARY: Self = Self(1 << 10);
    pub const CONNECT: Self = Self(1 << 11);
    pub const ALL: Self = Self((1 << KNOWN.len()) - 1);

    pub fn by_name(name: &str) -> Option<Self> {
        let name = if name.eq_ignore_ascii_case("temp") {
            "temporary"
        } else {
            name
        };
        Self::ALL
            .each()
            .find(|it| it.2.eq_ignore_ascii_case(name))
            .map(|it| it.0)
    }

    /// Each privilege of the set, with its letter and its name.
    pub fn each(self) -> impl Iterator<Item = (Self, char, &'static str)> {
        KNOWN
            .iter()
            .enumerate()
            .map(|(at, it)| (Self(1 << at), it.0, it.1))
            .filter(move |it| self.has(it.0))
    }

    /// Whether the set has any of the others.
    pub fn has(self, others: Self) -> bool {
        self.0 & others.0 != 0
    }

    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub fn only_if(self, holds: bool) -> Self {
        if holds { self } else { Self::NONE }
    }
}

impl BitOr for Privileges {
    type Output = Self;
    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl BitOrAssign for Privileges {
    fn bitor_assign(&mut self, other: Self) {
        self.0 |= other.0;
    }
}

impl BitAnd for Privileges {
    type Output = Self;
    fn bitand(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

impl Sub for Privileges {
    type Output = Self;
    fn sub(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }
}

/// The privileges that one role has from another.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Item {
    /// 0 is `PUBLIC`.
    pub grantee: u32,
    pub grantor: u32,
    pub granted: Privileges,
    /// Those of them that the grantee may pass on.
    pub options: Privileges,
}

fn is_plain(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || letter == '_'
}

fn role_name(oid: u32, cx: &Context) -> String {
    let name = if oid == 0 {
        String::new()
    } else {
        cx.name(Type::REGROLE, oid.into())
    };
    let bare = name
        .strip_prefix('"')
        .and_then(|it| it.strip_suffix('"'))
        .unwrap_or(&name);
    if bare.chars().all(is_plain) {
        bare.to_owned()
    } else {
        format!("\"{bare}\"")
    }
}

/// Takes the name at the start of a text.
fn take_role(text: &mut &str, cx: &Context) -> Result<u32> {
    let mut is_quoted = false;
    let end = text.find(|letter| {
        is_quoted ^= letter == '"';
        !(is_quoted || letter == '"' || is_plain(letter))
    });
    let name;
    (name, *text) = text.split_at(end.unwrap_or(text.len()));
    let oid = match name {
        "" | "\"\"" => return Ok(0),
        _ if name.starts_with('"') => cx.number(Type::REGROLE, name)?,
        _ => cx.number(Type::REGROLE, &format!("\"{name}\""))?,
    };
    Ok(oid.as_int().unwrap_or(0) as u32)
}

impl Item {
    pub(crate) fn parse(text: &str, cx: &Context) -> Result<Self> {
        let invalid = || {
            Error::new(
                code::INVALID_TEXT_REPRESENTATION,
                "an aclitem has the form grantee=privileges/grantor",
            )
        };
        let mut rest = Some(text.trim())
            .filter(|it| it.len() <= ITEM_BYTES_MAX)
            .ok_or_else(invalid)?;
        let (mut item, mut last) = (
            Self {
                grantee: take_role(&mut rest, cx)?,
                ..Self::default()
            },
            Privileges::NONE,
        );
        let (letters, mut rest) = rest
            .strip_prefix('=')
            .and_then(|it| it.split_once('/'))
            .ok_or_else(invalid)?;
        for letter in letters.chars() {
            if letter == '*' {
                item.options |= last;
            } else {
                last = Privileges::ALL
                    .each()
                    .find(|it| it.1 == letter)
                    .ok_or_else(invalid)?
                    .0;
                item.granted |= last;
            }
        }
        item.grantor = take_role(&mut rest, cx)?;
        if item.grantor != 0 && rest.is_empty() {
            Ok(item)
        } else {
            Err(invalid())
        }
    }

    pub fn value(&self, cx: &Context) -> Value {
        let mut text = role_name(self.grantee, cx) + "=";
        for (privilege, letter, _) in self.granted.each() {
            text.push(letter);
            text.extend(self.options.has(privilege).then_some('*'));
        }
        Value::text(&(text + "/" + &role_name(self.grantor, cx)))
    }
}
