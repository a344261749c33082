//! PostgreSQL 15's classes of keywords, which say where a word may be a name without quotes.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    /// An identifier or an unreserved keyword: any name.
    Unreserved,
    /// Any name but that of a function or type.
    Column,
    /// Only the name of a function or type.
    Function,
    /// Only a label.
    Reserved,
}

/// Classifies a word in lower case.
#[rustfmt::skip]
pub(crate) fn class(word: &str) -> Class {
    match word {
        "between" | "bigint" | "bit" | "boolean" | "char" | "character" | "coalesce" | "dec"
        | "decimal" | "exists" | "extract" | "float" | "greatest" | "grouping" | "inout" | "int"
        | "integer" | "interval" | "least" | "national" | "nchar" | "none" | "normalize"
        | "nullif" | "numeric" | "out" | "overlay" | "position" | "precision" | "real" | "row"
        | "setof" | "smallint" | "substring" | "time" | "timestamp" | "treat" | "trim"
        | "values" | "varchar" | "xmlattributes" | "xmlconcat" | "xmlelement" | "xmlexists"
        | "xmlforest" | "xmlnamespaces" | "xmlparse" | "xmlpi" | "xmlroot" | "xmlserialize"
        | "xmltable" => Class::Column,
        "authorization" | "binary" | "collation" | "concurrently" | "cross" | "current_schema"
        | "freeze" | "full" | "ilike" | "inner" | "is" | "isnull" | "join" | "left" | "like"
        | "natural" | "notnull" | "outer" | "overlaps" | "right" | "similar" | "tablesample"
        | "verbose" => Class::Function,
        "all" | "analyse" | "analyze" | "and" | "any" | "array" | "as" | "asc" | "asymmetric"
        | "both" | "case" | "cast" | "check" | "collate" | "column" | "constraint" | "create"
        | "current_catalog" | "current_date" | "current_role" | "current_time"
        | "current_timestamp" | "current_user" | "default" | "deferrable" | "desc" | "distinct"
        | "do" | "else" | "end" | "except" | "false" | "fetch" | "for" | "foreign" | "from"
        | "grant" | "group" | "having" | "in" | "initially" | "intersect" | "into" | "lateral"
        | "leading" | "limit" | "localtime" | "localtimestamp" | "not" | "null" | "offset"
        | "on" | "only" | "or" | "order" | "placing" | "primary" | "references" | "returning"
        | "select" | "session_user" | "some" | "symmetric" | "table" | "then" | "to"
        | "trailing" | "true" | "union" | "unique" | "user" | "using" | "variadic" | "when"
        | "where" | "window" | "with" => Class::Reserved,
        _ => Class::Unreserved,
    }
}

/// Whether a word in lower case needs `AS` before it to be the name of an output column.
#[rustfmt::skip]
pub(crate) fn needs_as(word: &str) -> bool {
    matches!(word, "array" | "as" | "char" | "character" | "create" | "day" | "except" | "fetch"
        | "filter" | "for" | "from" | "grant" | "group" | "having" | "hour" | "intersect"
        | "into" | "isnull" | "limit" | "minute" | "month" | "notnull" | "offset" | "on"
        | "order" | "over" | "overlaps" | "precision" | "returning" | "second" | "to" | "union"
        | "varying" | "where" | "window" | "with" | "within" | "without" | "year")
}
