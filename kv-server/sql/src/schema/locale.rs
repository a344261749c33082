//! The locale of a database. Unless it is `C.UTF-8`, a descriptor hides the built-in default collation and names the locale.

use flotilla_sql_types::Result;

use super::system::PG_CATALOG;
use super::{Definition, Named, Object, Objects, codec};

const BUILT_IN: &str = "C.UTF-8";

#[derive(PartialEq)]
pub(crate) struct Locale {
    /// `LC_COLLATE`. Every supported one orders by bytes.
    pub(crate) collate: String,
    /// `LC_CTYPE`.
    pub(crate) ctype: String,
}

impl Default for Locale {
    fn default() -> Self {
        Self {
            collate: BUILT_IN.to_owned(),
            ctype: BUILT_IN.to_owned(),
        }
    }
}

impl Locale {
    /// The oid of the default collation, and of the descriptor.
    pub(crate) const OID: u32 = 100;

    pub(crate) fn of(objects: &Objects) -> Self {
        Self::from_descriptor(objects.entries.get(&Self::OID).map(|entry| &entry.object))
    }

    pub(crate) fn decode(stored: Option<&[u8]>) -> Result<Self> {
        let object = stored.map(|bytes| codec::decode(Self::OID, bytes));
        Ok(Self::from_descriptor(object.transpose()?.as_ref()))
    }

    fn from_descriptor(object: Option<&Object>) -> Self {
        match object {
            Some(Object::Named(named)) => Self {
                collate: named.name.clone(),
                ctype: named.comment.clone().unwrap_or_default(),
            },
            _ => Self::default(),
        }
    }

    pub(crate) fn into_descriptor(self) -> Object {
        let mut named = Named::new(Self::OID, PG_CATALOG, &self.collate, Definition::Dropped);
        named.comment = Some(self.ctype);
        Object::Named(named.into())
    }

    /// Whether only ASCII characters are letters.
    pub(crate) fn is_ascii(&self) -> bool {
        self.ctype == "C"
    }
}
