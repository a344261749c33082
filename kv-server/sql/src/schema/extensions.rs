//! The extensions that bring types, operators or operator classes, and the classes of GIN.
//!
//! These extensions have fixed oids, so a descriptor depends on one just by using its type or class.

use flotilla_sql_types::{Type, functions};

/// Above all other oids that descriptors get. pg_dump would omit an extension with a built-in oid.
pub(crate) const FIRST: u32 = (1 << 28) - 256;
pub(crate) const BTREE_GIN: u32 = FIRST;
pub(crate) const CITEXT: u32 = FIRST + 1;
pub(crate) const TRIGRAMS: u32 = FIRST + 2;
pub(crate) const UNACCENT: u32 = FIRST + 3;

pub(crate) fn fixed_oid(name: &str) -> Option<u32> {
    let mut all = ["btree_gin", "citext", "pg_trgm", "unaccent"]
        .into_iter()
        .zip(FIRST..);
    all.find(|it| it.0 == name).map(|it| it.1)
}

pub(crate) fn of_type(ty: Type) -> Option<u32> {
    (ty.element().unwrap_or(ty) == Type::CITEXT).then_some(CITEXT)
}

/// The extension that adds a function or an operator for this first parameter to a built-in name.
pub(crate) fn of_overload(name: &str, first: Type) -> Option<u32> {
    match first {
        Type::CITEXT => functions::signatures(name)
            .iter()
            .any(|it| it.0.first() == Some(&first))
            .then_some(CITEXT),
        Type::TEXT => matches!(name.trim_matches(['<', '>']), "%" | "-").then_some(TRIGRAMS),
        _ => None,
    }
}

/// An operator class of GIN.
#[derive(Clone, Copy)]
pub(crate) struct GinClass {
    pub(crate) oid: u32,
    /// Its name without `_ops`.
    pub(crate) stem: &'static str,
    pub(crate) input: Type,
    pub(crate) extension: Option<u32>,
}

const ANY_ARRAY: Type = Type(2277);
const ANY_ENUM: Type = Type(3500);

#[rustfmt::skip]
const SCALARS: [Type; 25] = [
    Type::INT2, Type::INT4, Type::INT8, Type::FLOAT4, Type::FLOAT8, Type::NUMERIC, Type::OID, Type::TIMESTAMP, Type::TIMESTAMPTZ,
    Type::TIME, Type::TIMETZ, Type::DATE, Type::INTERVAL, Type::INET, Type::CIDR, Type::TEXT, Type::VARCHAR, Type::BPCHAR, Type::CHAR,
    Type::NAME, Type::BYTEA, Type::BIT, Type::VARBIT, Type::UUID, Type::BOOL,
];

impl GinClass {
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        let listed = [
            (10_064, "array", ANY_ARRAY, None),
            (10_073, "tsvector", Type::TSVECTOR, None),
            (10_090, "jsonb", Type::JSONB, None),
            (10_091, "jsonb_path", Type::JSONB, None),
            (15_100, "gin_trgm", Type::TEXT, Some(TRIGRAMS)),
            (15_101, "enum", ANY_ENUM, Some(BTREE_GIN)),
        ];
        let scalars = SCALARS
            .into_iter()
            .zip(15_102..)
            .map(|(ty, oid)| (oid, ty.name(), ty, Some(BTREE_GIN)));
        listed
            .into_iter()
            .chain(scalars)
            .map(|(oid, stem, input, extension)| Self {
                oid,
                stem,
                input,
                extension,
            })
    }

    /// The class with a name, or else the default of a type.
    pub(crate) fn find(ty: Type, name: Option<&str>) -> Option<Self> {
        match name {
            Some(name) => Self::all().find(|it| name.strip_suffix("_ops") == Some(it.stem)),
            None => Self::all()
                .filter(|it| it.is_default() && it.accepts(ty))
                .last(),
        }
    }

    pub(crate) fn is_default(self) -> bool {
        !matches!(self.stem, "jsonb_path" | "gin_trgm")
    }

    pub(crate) fn accepts(self, ty: Type) -> bool {
        match self.input {
            ANY_ARRAY => ty.element().is_some() && ty.is_ordered(),
            ANY_ENUM => ty.is_enum(),
            Type::TEXT => matches!(ty, Type::TEXT | Type::VARCHAR | Type::CITEXT),
            input => input == ty,
        }
    }
}
