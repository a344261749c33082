//! The built-in objects of PostgreSQL 15, whether or not they are implemented here.
//!
//! They separate a missing feature (0A000) from a user's mistake, and supply the oids of the system
//! catalogs. `tests/record-reference` writes the lists, and its queries name their columns. Each
//! list is parsed at its first use.
#![allow(
    missing_docs,
    reason = "an internal interface, whose plain items need no comment"
)]

use std::sync::LazyLock;

use crate::Type;

/// The rest of a line.
struct Fields(&'static str);

impl Fields {
    fn word(&mut self) -> &'static str {
        let word;
        (word, self.0) = self.0.split_once(' ').unwrap_or((self.0, ""));
        word
    }

    fn number(&mut self) -> u32 {
        self.word().parse().expect("the lists are well-formed")
    }

    fn ty(&mut self) -> Type {
        Type(self.number())
    }
}

fn parse<T>(list: &'static str, row: fn(Fields) -> T) -> Vec<T> {
    list.lines().map(Fields).map(row).collect()
}

/// A row of `pg_proc`.
pub struct Function {
    pub oid: u32,
    pub name: &'static str,
    pub kind: &'static str,
    pub volatility: &'static str,
    pub parallel: &'static str,
    pub is_strict: bool,
    pub returns_set: bool,
    pub language: u32,
    /// How many of the last parameters are optional.
    pub defaults: usize,
    /// The type of the repeated last parameter, or the oid 0.
    pub variadic: Type,
    pub result: Type,
    pub parameters: Vec<Type>,
}

/// In the order of their oids.
pub static FUNCTIONS: LazyLock<Vec<Function>> = LazyLock::new(|| {
    parse(include_str!("catalogs/functions.txt"), |mut row| {
        let (oid, name, flags) = (row.number(), row.word(), row.word());
        Function {
            oid,
            name,
            kind: &flags[..1],
            volatility: &flags[1..2],
            parallel: &flags[2..3],
            is_strict: &flags[3..4] == "t",
            returns_set: &flags[4..] == "t",
            language: row.number(),
            defaults: row.number() as usize,
            variadic: row.ty(),
            result: row.ty(),
            parameters: std::iter::from_fn(|| (!row.0.is_empty()).then(|| row.ty())).collect(),
        }
    })
});

pub fn function(oid: u32) -> Option<&'static Function> {
    let at = FUNCTIONS
        .binary_search_by_key(&oid, |function| function.oid)
        .ok()?;
    Some(&FUNCTIONS[at])
}

pub fn functions_named(name: &str) -> Vec<&'static Function> {
    FUNCTIONS
        .iter()
        .filter(|function| function.name == name)
        .collect()
}

/// A row of `pg_operator`.
pub struct Operator {
    pub oid: u32,
    pub name: &'static str,
    /// One for a prefix operator, otherwise two.
    pub operands: Vec<Type>,
    pub result: Type,
    pub function: u32,
    pub commutator: u32,
    pub negator: u32,
}

pub static OPERATORS: LazyLock<Vec<Operator>> = LazyLock::new(|| {
    parse(include_str!("catalogs/operators.txt"), |mut row| Operator {
        oid: row.number(),
        name: row.word(),
        operands: match (row.ty(), row.ty()) {
            (Type(0), right) => vec![right],
            (left, right) => vec![left, right],
        },
        result: row.ty(),
        function: row.number(),
        commutator: row.number(),
        negator: row.number(),
    })
});

/// A row of `pg_cast`.
pub struct Cast {
    pub oid: u32,
    pub from: Type,
    pub to: Type,
    pub function: u32,
    pub context: &'static str,
    pub method: &'static str,
}

pub static CASTS: LazyLock<Vec<Cast>> = LazyLock::new(|| {
    parse(include_str!("catalogs/casts.txt"), |mut row| Cast {
        oid: row.number(),
        from: row.ty(),
        to: row.ty(),
        function: row.number(),
        context: row.word(),
        method: row.word(),
    })
});

/// A row of `pg_type`.
pub struct DataType {
    pub ty: Type,
    pub name: &'static str,
    pub alignment: &'static str,
    /// The oids of its functions: input, output, receive, send, modifier input and output, analyze, subscript.
    pub functions: [u32; 8],
    pub sql_name: &'static str,
}

pub static TYPES: LazyLock<Vec<DataType>> = LazyLock::new(|| {
    parse(include_str!("catalogs/types.txt"), |mut row| DataType {
        ty: row.ty(),
        name: row.word(),
        alignment: row.word(),
        functions: std::array::from_fn(|_| row.number()),
        sql_name: row.0,
    })
});

pub fn data_type(ty: Type) -> Option<&'static DataType> {
    TYPES.iter().find(|known| known.ty == ty)
}

/// Returns the type with this oid, if it is implemented or built into PostgreSQL.
pub fn type_from_oid(oid: u32) -> Option<Type> {
    Type::from_oid(oid).or_else(|| Some(data_type(Type(oid))?.ty))
}

pub fn has_type(name: &str) -> bool {
    TYPES.iter().any(|known| known.name == name)
}

/// The SQLSTATEs of the errors with this name.
pub fn condition_codes(name: &str) -> Vec<&'static str> {
    static ALL: LazyLock<Vec<(&str, &str)>> = LazyLock::new(|| {
        parse(include_str!("catalogs/conditions.txt"), |mut row| {
            (row.word(), row.word())
        })
    });
    ALL.iter()
        .filter(|it| it.1 == name)
        .map(|it| it.0)
        .collect()
}

pub fn has_setting(name: &str) -> bool {
    const UNLISTED: [&str; 4] = ["seed", "sort_mem", "ssl_renegotiation_limit", "vacuum_mem"];
    let mut names = include_str!("catalogs/settings.txt")
        .lines()
        .chain(UNLISTED);
    names.any(|known| known.eq_ignore_ascii_case(name))
}

/// The name is qualified unless its schema is `pg_catalog`.
pub fn has_relation(name: &str) -> bool {
    include_str!("catalogs/relations.txt")
        .lines()
        .any(|known| known == name)
}

/// The name, the version, the implemented functions and the comment of each extension.
pub const EXTENSIONS: [(&str, &str, &[&str], &str); 7] = [
    ("plpgsql", "1.0", &[], "PL/pgSQL procedural language"),
    (
        "pgcrypto",
        "1.3",
        &["crypt", "digest", "gen_random_bytes", "gen_salt", "hmac"],
        "cryptographic functions",
    ),
    (
        "uuid-ossp",
        "1.1",
        &[
            "uuid_generate_v3",
            "uuid_generate_v4",
            "uuid_generate_v5",
            "uuid_nil",
            "uuid_ns_dns",
            "uuid_ns_oid",
            "uuid_ns_url",
            "uuid_ns_x500",
        ],
        "generate universally unique identifiers (UUIDs)",
    ),
    (
        "btree_gin",
        "1.3",
        &[],
        "support for indexing common datatypes in GIN",
    ),
    (
        "citext",
        "1.6",
        &[],
        "data type for case-insensitive character strings",
    ),
    (
        "pg_trgm",
        "1.6",
        &[
            "set_limit",
            "show_limit",
            "show_trgm",
            "similarity",
            "strict_word_similarity",
            "word_similarity",
        ],
        "text similarity measurement and index searching based on trigrams",
    ),
    (
        "unaccent",
        "1.1",
        &["unaccent"],
        "text search dictionary that removes accents",
    ),
];
