//! Types, their names and their modifiers.

use std::fmt;

use crate::code;
use crate::error::{Error, Result};
use crate::{interval, reference};

/// PostgreSQL's `typmod`: the length, precision or scale of a type, or [`NO_MODIFIER`].
pub type Modifier = i32;

/// The modifier of a type without one.
pub const NO_MODIFIER: Modifier = -1;

/// PostgreSQL adds the size of a length word to the modifiers of strings and of `numeric`.
pub(crate) const MODIFIER_BIAS: i32 = 4;

/// An enum is formatted as this prefix and its oid. The session, which has the catalog, replaces them in messages.
pub const ENUM_PREFIX: &str = "enum#";

/// The longest `varchar(n)` and `char(n)`, in characters.
const LENGTH_MAX: i64 = 10_485_760;

/// A type, identified by its object id in PostgreSQL. It displays as in error messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Type(pub u32);

/// A group of types between which PostgreSQL looks for implicit casts (`typcategory`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Category {
    /// All arrays.
    Array,
    /// `boolean`.
    Boolean,
    /// Dates, times and timestamps.
    DateTime,
    /// Numbers and `oid`.
    Numeric,
    /// `void`, `record` and composite types.
    Pseudo,
    /// `text`, `varchar`, `character` and `name`.
    String,
    /// `interval`.
    Timespan,
    /// `bytea`, `uuid`, bit strings, `json`, `jsonb` and `jsonpath`.
    User,
    /// `unknown`.
    Unknown,
    /// `"char"`.
    Internal,
    /// Types that `CREATE TYPE ... AS ENUM` defines.
    Enum,
    /// `inet` and `cidr`.
    Network,
}

/// The type, the oid of its array, its name in the catalog and in SQL, its size and its category.
struct Entry(Type, u32, &'static str, &'static str, i16, Category);

#[rustfmt::skip]
static ENTRIES: &[Entry] = &[
    Entry(Type::INT4, 1007, "int4", "integer", 4, Category::Numeric),
    Entry(Type::INT8, 1016, "int8", "bigint", 8, Category::Numeric),
    Entry(Type::TEXT, 1009, "text", "text", -1, Category::String),
    Entry(Type::BOOL, 1000, "bool", "boolean", 1, Category::Boolean),
    Entry(Type::VARCHAR, 1015, "varchar", "character varying", -1, Category::String),
    Entry(Type::BPCHAR, 1014, "bpchar", "character", -1, Category::String),
    Entry(Type::INT2, 1005, "int2", "smallint", 2, Category::Numeric),
    Entry(Type::UNKNOWN, 0, "unknown", "unknown", -2, Category::Unknown),
    Entry(Type::NUMERIC, 1231, "numeric", "numeric", -1, Category::Numeric),
    Entry(Type::FLOAT4, 1021, "float4", "real", 4, Category::Numeric),
    Entry(Type::FLOAT8, 1022, "float8", "double precision", 8, Category::Numeric),
    Entry(Type::TIMESTAMP, 1115, "timestamp", "timestamp without time zone", 8, Category::DateTime),
    Entry(Type::TIMESTAMPTZ, 1185, "timestamptz", "timestamp with time zone", 8, Category::DateTime),
    Entry(Type::DATE, 1182, "date", "date", 4, Category::DateTime),
    Entry(Type::TIME, 1183, "time", "time without time zone", 8, Category::DateTime),
    Entry(Type::INTERVAL, 1187, "interval", "interval", 16, Category::Timespan),
    Entry(Type::BYTEA, 1001, "bytea", "bytea", -1, Category::User),
    Entry(Type::UUID, 2951, "uuid", "uuid", 16, Category::User),
    Entry(Type::JSON, 199, "json", "json", -1, Category::User),
    Entry(Type::JSONB, 3807, "jsonb", "jsonb", -1, Category::User),
    Entry(Type::OID, 1028, "oid", "oid", 4, Category::Numeric),
    Entry(Type::NAME, 1003, "name", "name", 64, Category::String),
    Entry(Type::CHAR, 1002, "char", "\"char\"", 1, Category::Internal),
    Entry(Type::VOID, 0, "void", "void", 4, Category::Pseudo),
    Entry(Type::INET, 1041, "inet", "inet", -1, Category::Network),
    Entry(Type::CIDR, 651, "cidr", "cidr", -1, Category::Network),
    Entry(Type::RECORD, 2287, "record", "record", -1, Category::Pseudo),
    Entry(Type::REGCLASS, 2210, "regclass", "regclass", 4, Category::Numeric),
    Entry(Type::REGTYPE, 2211, "regtype", "regtype", 4, Category::Numeric),
    Entry(Type::REGPROC, 1008, "regproc", "regproc", 4, Category::Numeric),
    Entry(Type::REGPROCEDURE, 2207, "regprocedure", "regprocedure", 4, Category::Numeric),
    Entry(Type::REGNAMESPACE, 4090, "regnamespace", "regnamespace", 4, Category::Numeric),
    Entry(Type::REGROLE, 4097, "regrole", "regrole", 4, Category::Numeric),
    Entry(Type::INT2VECTOR, 0, "int2vector", "int2vector", -1, Category::Array),
    Entry(Type::OIDVECTOR, 0, "oidvector", "oidvector", -1, Category::Array),
    Entry(Type::ACLITEM, 1034, "aclitem", "aclitem", 12, Category::User),
    Entry(Type::NODE_TREE, 0, "pg_node_tree", "pg_node_tree", -1, Category::Internal),
    Entry(Type::TIMETZ, 1270, "timetz", "time with time zone", 12, Category::DateTime),
    Entry(Type::TID, 1010, "tid", "tid", 6, Category::User),
    Entry(Type::REFCURSOR, 2201, "refcursor", "refcursor", -1, Category::User),
    Entry(Type::BIT, 1561, "bit", "bit", -1, Category::User),
    Entry(Type::VARBIT, 1563, "varbit", "bit varying", -1, Category::User),
    Entry(Type::JSONPATH, 4073, "jsonpath", "jsonpath", -1, Category::User),
    Entry(Type::TSVECTOR, 3643, "tsvector", "tsvector", -1, Category::User),
    Entry(Type::TSQUERY, 3645, "tsquery", "tsquery", -1, Category::User),
    Entry(Type::REGCONFIG, 3735, "regconfig", "regconfig", 4, Category::Numeric),
    Entry(Type::REGDICTIONARY, 3770, "regdictionary", "regdictionary", 4, Category::Numeric),
    Entry(Type::REGOPER, 2208, "regoper", "regoper", 4, Category::Numeric),
    Entry(Type::REGOPERATOR, 2209, "regoperator", "regoperator", 4, Category::Numeric),
    Entry(Type::REGCOLLATION, 4192, "regcollation", "regcollation", 4, Category::Numeric),
    Entry(Type::CITEXT, 15_001, "citext", "citext", -1, Category::String),
];

/// The bit of the oid that marks an enum. The lowest bit then marks its array.
const ENUM_BIT: u32 = 1 << 30;

/// The upper bits of a relation's row type, and those for a temporary relation. The rest is laid out as for an enum.
const ROW_BITS: u32 = 3 << 29;
const TEMPORARY_ROW_BITS: u32 = 3 << 28;
/// The bit that marks the oid of a temporary relation.
const TEMPORARY_BIT: u32 = 1 << 29;

#[expect(
    missing_docs,
    reason = "each constant has the name of its type in `pg_type`"
)]
impl Type {
    pub const BOOL: Self = Self(16);
    pub const BYTEA: Self = Self(17);
    /// The type `"char"` of one byte. `char(n)` is [`Type::BPCHAR`].
    pub const CHAR: Self = Self(18);
    pub const NAME: Self = Self(19);
    pub const INT8: Self = Self(20);
    pub const INT2: Self = Self(21);
    pub const INT4: Self = Self(23);
    pub const TEXT: Self = Self(25);
    pub const OID: Self = Self(26);
    pub const JSON: Self = Self(114);
    pub const FLOAT4: Self = Self(700);
    pub const FLOAT8: Self = Self(701);
    pub const UNKNOWN: Self = Self(705);
    pub const BPCHAR: Self = Self(1042);
    pub const VARCHAR: Self = Self(1043);
    pub const DATE: Self = Self(1082);
    pub const TIME: Self = Self(1083);
    pub const TIMESTAMP: Self = Self(1114);
    pub const TIMESTAMPTZ: Self = Self(1184);
    pub const INTERVAL: Self = Self(1186);
    pub const NUMERIC: Self = Self(1700);
    pub const VOID: Self = Self(2278);
    pub const UUID: Self = Self(2950);
    pub const JSONB: Self = Self(3802);
    pub const INET: Self = Self(869);
    pub const CIDR: Self = Self(650);
    pub const RECORD: Self = Self(2249);
    pub const REGCLASS: Self = Self(2205);
    pub const REGTYPE: Self = Self(2206);
    pub const REGPROC: Self = Self(24);
    pub const REGPROCEDURE: Self = Self(2202);
    pub const REGNAMESPACE: Self = Self(4089);
    pub const REGROLE: Self = Self(4096);
    pub(crate) const INT2VECTOR: Self = Self(22);
    pub(crate) const OIDVECTOR: Self = Self(30);
    pub const ACLITEM: Self = Self(1033);
    pub const NODE_TREE: Self = Self(194);
    pub const TIMETZ: Self = Self(1266);
    pub const TID: Self = Self(27);
    pub const REFCURSOR: Self = Self(1790);
    /// As the type of `pg_attribute.attmissingval`, its values are the text of an array.
    pub const ANY_ARRAY: Self = Self(2277);
    pub const BIT: Self = Self(1560);
    pub const VARBIT: Self = Self(1562);
    pub const JSONPATH: Self = Self(4072);
    pub const TSVECTOR: Self = Self(3614);
    pub const TSQUERY: Self = Self(3615);
    pub const REGCONFIG: Self = Self(3734);
    pub const REGDICTIONARY: Self = Self(3769);
    pub const REGOPER: Self = Self(2203);
    pub const REGOPERATOR: Self = Self(2204);
    pub const REGCOLLATION: Self = Self(4191);
    /// It belongs to an extension, so only a catalog resolves its name.
    pub const CITEXT: Self = Self(15_000);
    pub const NAME_ARRAY: Self = Self(1003);
    pub const ACLITEM_ARRAY: Self = Self(1034);
    pub const INT4_ARRAY: Self = Self(1007);
    pub const TEXT_ARRAY: Self = Self(1009);
}

impl Type {
    /// Returns the entry of the type, or of its elements.
    fn entry(self) -> Option<&'static Entry> {
        ENTRIES
            .iter()
            .find(|entry| entry.0 == self || (entry.1 == self.0 && entry.1 != 0))
    }

    /// Returns the type with this object id, if it is implemented.
    pub fn from_oid(oid: u32) -> Option<Self> {
        let ty = Self(oid);
        (ty.is_user_defined() || ty.entry().is_some()).then_some(ty)
    }

    /// Returns the built-in types, without their arrays.
    pub fn built_in() -> impl Iterator<Item = Self> {
        ENTRIES
            .iter()
            .map(|entry| entry.0)
            .filter(|ty| *ty != Self::CITEXT)
    }

    /// Returns the enum with a number below 2^28. The oid itself tells that it is one, so only its labels need a catalog.
    pub fn enumeration(number: u32) -> Self {
        Self(ENUM_BIT | number << 1)
    }

    /// Returns the composite type whose fields are the columns of a relation.
    pub fn row_of(relation: u32) -> Self {
        match relation & TEMPORARY_BIT {
            0 => Self(ROW_BITS | relation << 1),
            // Bit 27 of the number has no place beside the others.
            _ => Self(TEMPORARY_ROW_BITS | relation << 5 >> 4 | relation >> 27 << 31),
        }
    }

    /// Returns the relation of a composite type.
    pub fn relation(self) -> Option<u32> {
        match (self.0 >> 28, self.0 & 1) {
            (6 | 7, 0) => Some((self.0 ^ ROW_BITS) >> 1),
            (3 | 11, 0) => Some(TEMPORARY_BIT | self.0 << 4 >> 5 | self.0 >> 31 << 27),
            _ => None,
        }
    }

    /// Returns whether this is a named composite type.
    pub fn is_composite(self) -> bool {
        self.relation().is_some()
    }

    /// Returns whether this is `record` or a composite type.
    pub fn is_record(self) -> bool {
        self == Self::RECORD || self.is_composite()
    }

    /// Returns whether a client's value needs [`names_to_numbers`](crate::names_to_numbers).
    pub fn needs_catalog(self) -> bool {
        self.is_user_defined() || self.is_oid_alias()
    }

    /// Returns whether this is an enum, a composite type, or an array of either.
    pub fn is_user_defined(self) -> bool {
        matches!(self.0 >> 28, 3..=7 | 11)
    }

    /// Returns whether this is an enum.
    pub fn is_enum(self) -> bool {
        self.0 & (7 << 29 | 1) == ENUM_BIT
    }

    /// Returns whether this is an alias of `oid` that prints as a name, such as `regclass`.
    pub fn is_oid_alias(self) -> bool {
        matches!(
            self,
            Self::REGCLASS
                | Self::REGTYPE
                | Self::REGPROC
                | Self::REGPROCEDURE
                | Self::REGNAMESPACE
                | Self::REGROLE
                | Self::REGCONFIG
                | Self::REGDICTIONARY
                | Self::REGOPER
                | Self::REGOPERATOR
                | Self::REGCOLLATION
        )
    }

    /// Returns whether values are numbers whose text comes from [`Names`](crate::Names).
    pub fn is_named(self) -> bool {
        self.is_enum() || self.is_oid_alias()
    }

    /// Returns whether this is one of the catalog's arrays whose first index is 0.
    pub fn is_vector(self) -> bool {
        matches!(self, Self::INT2VECTOR | Self::OIDVECTOR)
    }

    /// Returns the type as which a client's text for a parameter is parsed. The statement looks names up later, in its own catalog.
    pub fn without_names(self) -> Self {
        match self.element() {
            Some(element) if element.needs_catalog() => Self::TEXT_ARRAY,
            None if self.needs_catalog() => Self::TEXT,
            _ => self,
        }
    }

    /// Returns the name in `pg_type`, such as `int4`. An array has the name of its elements, as
    /// the column of a cast does.
    pub fn name(self) -> &'static str {
        self.entry().map_or("???", |entry| entry.2)
    }

    /// Returns `typlen`: the size in bytes, or a negative number if it varies.
    pub fn size(self) -> i16 {
        let entry = self.entry().filter(|entry| entry.0 == self);
        entry.map_or(if self.is_enum() { 4 } else { -1 }, |entry| entry.4)
    }

    /// Returns the type of the elements, if this is an array.
    pub fn element(self) -> Option<Self> {
        match self {
            Self::INT2VECTOR => Some(Self::INT2),
            Self::OIDVECTOR => Some(Self::OID),
            _ if self.is_user_defined() => (self.0 & 1 == 1).then_some(Self(self.0 - 1)),
            _ => self
                .entry()
                .map(|entry| entry.0)
                .filter(|element| *element != self),
        }
    }

    /// Returns the type of an array of this type. Arrays, `unknown` and `void` have none.
    pub fn array(self) -> Option<Self> {
        if self.is_user_defined() {
            return (self.0 & 1 == 0).then_some(Self(self.0 + 1));
        }
        self.entry()
            .filter(|entry| entry.0 == self && entry.1 != 0)
            .map(|entry| Self(entry.1))
    }

    /// Returns the category.
    pub fn category(self) -> Category {
        match self.entry() {
            Some(entry) if entry.0 == self => entry.5,
            None if self.is_enum() => Category::Enum,
            None if self.is_composite() => Category::Pseudo,
            _ => Category::Array,
        }
    }

    /// Returns whether ambiguous calls prefer this type within its category.
    pub fn is_preferred(self) -> bool {
        matches!(
            self,
            Self::BOOL
                | Self::TEXT
                | Self::OID
                | Self::FLOAT8
                | Self::TIMESTAMPTZ
                | Self::INTERVAL
                | Self::INET
                | Self::VARBIT
        )
    }

    /// Returns whether this is `smallint`, `integer` or `bigint`.
    pub fn is_integer(self) -> bool {
        matches!(self, Self::INT2 | Self::INT4 | Self::INT8)
    }

    /// Returns whether values can be sorted, grouped and indexed.
    pub fn is_ordered(self) -> bool {
        !matches!(
            self.element().unwrap_or(self),
            Self::JSON | Self::VOID | Self::JSONPATH | Self::REFCURSOR
        )
    }

    /// Returns the name in SQL with the modifier, such as `character varying(10)`.
    pub fn format(self, modifier: Modifier) -> String {
        if let Some(element) = self.element().filter(|_| !self.is_vector()) {
            return element.format(modifier) + "[]";
        }
        if self.is_user_defined() {
            return format!("{ENUM_PREFIX}{}", self.0);
        }
        let missing = || reference::data_type(self).map_or("???", |known| known.sql_name);
        let name = self.entry().map_or_else(missing, |entry| entry.3);
        match self {
            _ if modifier < 0 => name.to_owned(),
            Self::VARCHAR | Self::BPCHAR => format!("{name}({})", modifier - MODIFIER_BIAS),
            Self::BIT | Self::VARBIT => format!("{name}({modifier})"),
            Self::NUMERIC => {
                let (precision, scale) = precision_and_scale(modifier);
                format!("{name}({precision},{scale})")
            }
            Self::TIMETZ | Self::TIME | Self::TIMESTAMP | Self::TIMESTAMPTZ => {
                name.replacen(' ', &format!("({modifier}) "), 1)
            }
            Self::INTERVAL => format!("{name}{}", interval::format_modifier(modifier)),
            _ => name.to_owned(),
        }
    }

    /// Finds a type by its name in `pg_type` (`int4`, `bpchar`, `_text`), and encodes its
    /// modifiers. The parser translates SQL's names, such as `double precision`.
    ///
    /// As in PostgreSQL, `interval` takes a mask of fields, then optionally a precision. The bits
    /// are: month 1, year 2, day 3, hour 10, minute 11, second 12. 0x7FFF means all fields.
    pub fn by_name(name: &str, modifiers: &[i64]) -> Result<(Self, Modifier)> {
        let element_name = name.strip_prefix('_');
        let base = element_name.unwrap_or(name);
        let found = ENTRIES
            .iter()
            .find(|entry| entry.2 == base && entry.0 != Self::CITEXT)
            .map(|entry| entry.0);
        match if element_name.is_some() {
            found.and_then(Self::array)
        } else {
            found
        } {
            Some(ty) => Ok((ty, ty.element().unwrap_or(ty).encode_modifier(modifiers)?)),
            None if reference::has_type(name) => {
                Err(Error::unsupported(format_args!("type \"{name}\"")))
            }
            None => Err(Error::new(
                code::UNDEFINED_OBJECT,
                format!("type \"{name}\" does not exist"),
            )),
        }
    }

    fn encode_modifier(self, modifiers: &[i64]) -> Result<Modifier> {
        let invalid = |message: String| Err(Error::new(code::INVALID_PARAMETER_VALUE, message));
        match (self, modifiers) {
            (_, []) => Ok(NO_MODIFIER),
            (Self::VARCHAR | Self::BPCHAR, &[length]) => {
                let name = if self == Self::VARCHAR {
                    "varchar"
                } else {
                    "char"
                };
                match length {
                    ..1 => invalid(format!("length for type {name} must be at least 1")),
                    1..=LENGTH_MAX => Ok(length as i32 + MODIFIER_BIAS),
                    _ => invalid(format!("length for type {name} cannot exceed {LENGTH_MAX}")),
                }
            }
            (Self::BIT | Self::VARBIT, &[length]) => match (length, self.name(), 8 * LENGTH_MAX) {
                (..1, name, _) => invalid(format!("length for type {name} must be at least 1")),
                (_, name, max) if length > max => {
                    invalid(format!("length for type {name} cannot exceed {max}"))
                }
                _ => Ok(length as i32),
            },
            (Self::NUMERIC, &[precision]) => self.encode_modifier(&[precision, 0]),
            (Self::NUMERIC, &[precision, scale]) => {
                if !(1..=1000).contains(&precision) {
                    invalid(format!(
                        "NUMERIC precision {precision} must be between 1 and 1000"
                    ))
                } else if !(-1000..=1000).contains(&scale) {
                    invalid(format!(
                        "NUMERIC scale {scale} must be between -1000 and 1000"
                    ))
                } else {
                    Ok(((precision << 16) | (scale & 0x7FF)) as i32 + MODIFIER_BIAS)
                }
            }
            (Self::NUMERIC, _) => invalid("invalid NUMERIC type modifier".to_owned()),
            (
                Self::TIMETZ | Self::TIME | Self::TIMESTAMP | Self::TIMESTAMPTZ,
                &[precision @ (0..)],
            ) => Ok(precision.min(6) as i32),
            (Self::INTERVAL, _) => interval::encode_modifier(modifiers),
            (
                Self::BIT
                | Self::VARBIT
                | Self::VARCHAR
                | Self::BPCHAR
                | Self::TIMETZ
                | Self::TIME
                | Self::TIMESTAMP
                | Self::TIMESTAMPTZ,
                _,
            ) => invalid("invalid type modifier".to_owned()),
            _ => {
                let message = format!("type modifier is not allowed for type \"{}\"", self.name());
                Err(Error::new(code::SYNTAX_ERROR, message))
            }
        }
    }
}

impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.format(NO_MODIFIER))
    }
}

/// Decodes a modifier of `numeric`, whose scale is a signed number of 11 bits.
pub(crate) fn precision_and_scale(modifier: Modifier) -> (i32, i32) {
    let bits = modifier - MODIFIER_BIAS;
    (bits >> 16, ((bits & 0x7FF) ^ 0x400) - 0x400)
}
