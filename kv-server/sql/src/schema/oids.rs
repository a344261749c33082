//! Oids that are known without a catalog.

use flotilla_sql_types::{Modifier, NO_MODIFIER, Type};
use xxhash_rust::xxh3::xxh3_64;

use super::keys::FIRST_OID;

/// The schema `public`.
pub(crate) const PUBLIC: u32 = 2200;
pub(super) const DOMAIN_ARRAY_BIT: u32 = 1 << 28;

/// The oid of the domain that a modifier names.
pub(crate) fn domain_of(modifier: Modifier) -> Option<u32> {
    (modifier < NO_MODIFIER).then(|| modifier.unsigned_abs())
}

/// The oid by which the catalog knows an array of a domain.
pub(crate) fn domain_array(domain: u32) -> u32 {
    domain | DOMAIN_ARRAY_BIT
}

/// The descriptor that defines a type or its elements: a domain, an enum or a relation.
pub(crate) fn type_object(ty: Type, modifier: Modifier) -> Option<u32> {
    let element = Type(ty.0 & !1);
    domain_of(modifier)
        .or(element.relation())
        .or(element.is_enum().then_some(element.0))
}

/// An oid for an object that is known only by its name.
pub(crate) fn derived_oid(name: &str) -> u32 {
    FIRST_OID + (xxh3_64(name.as_bytes()) >> 34) as u32
}
