//! The shell's backslash commands. Those that list or describe are queries of `pg_catalog`.

use crate::failure::Failure;

pub(super) const HELP: &str = "\
End each statement with a semicolon.
  \\d NAME      describe a table or a view
  \\d           list tables, views and sequences; \\dt, \\dv, \\ds and \\di list one kind
  \\l           list databases; \\dn lists schemas, and \\du roles. A list takes a pattern, such as shop.b*
  \\c NAME      connect to another database
  \\q, Ctrl-D   quit
  Ctrl-C       cancel the running statement, or discard the one that you are typing
  Up, Ctrl-R   recall or search earlier statements
  \\?           show this help
";

/// A backslash command.
#[derive(Debug, PartialEq)]
pub(super) enum Meta {
    Quit,
    Help,
    /// Run these statements as one query.
    Query(String),
    /// Connect to a database; without a name, to the current one again.
    Connect(Option<String>),
    /// `pg_dump` brackets its output with these, so that a hostile server cannot inject commands.
    Restrict(String),
    Unrestrict(String),
}

/// None for a statement of SQL.
pub(super) fn parse(line: &str) -> Result<Option<Meta>, Failure> {
    let Some(line) = line.trim().trim_end_matches(';').strip_prefix('\\') else {
        return Ok(None);
    };
    let (command, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
    let rest = rest.trim();
    Ok(Some(match command.trim_end_matches('+') {
        "q" | "quit" => Meta::Quit,
        "?" => Meta::Help,
        "restrict" => Meta::Restrict(rest.to_owned()),
        "unrestrict" => Meta::Unrestrict(rest.to_owned()),
        "c" | "connect" => Meta::Connect(database(rest)?),
        "d" if !rest.is_empty() && !rest.contains(['*', '?']) => Meta::Query(describe(rest)),
        "d" => Meta::Query(relations("'r', 'v', 'm', 'S'", rest)),
        "dt" => Meta::Query(relations("'r'", rest)),
        "dv" => Meta::Query(relations("'v', 'm'", rest)),
        "ds" => Meta::Query(relations("'S'", rest)),
        "di" => Meta::Query(relations("'i'", rest)),
        "l" | "list" => Meta::Query(names("datname", "pg_database", rest)),
        "dn" => Meta::Query(names("nspname", "pg_namespace", rest)),
        "du" => Meta::Query(names("rolname", "pg_roles", rest)),
        _ => {
            return Err(Failure::Failed(format!(
                "unknown command \\{command}; \\? lists the commands of this shell, and psql has the others"
            )));
        }
    }))
}

/// Advice for a failed statement that other databases' shells accept.
pub(super) fn hint(statement: &str) -> &'static str {
    let words = statement.trim().trim_end_matches(';').to_lowercase();
    match words.split_whitespace().collect::<Vec<_>>()[..] {
        ["show", "tables"] | [".tables"] => "\nHINT: \\dt lists the tables",
        ["show", "databases"] | [".databases"] => "\nHINT: \\l lists the databases",
        ["describe" | "desc" | ".schema", ..] => "\nHINT: \\d NAME describes a table",
        ["use", _] => "\nHINT: \\c NAME connects to another database",
        ["help" | ".help"] => "\nHINT: \\? lists the commands of this shell",
        _ => "",
    }
}

/// The argument of `\connect`, as people and `pg_dump --create` write it.
fn database(argument: &str) -> Result<Option<String>, Failure> {
    let argument = argument
        .strip_prefix("-reuse-previous=on ")
        .unwrap_or(argument);
    let name = match argument
        .strip_prefix('"')
        .and_then(|rest| rest.strip_suffix('"'))
    {
        Some(quoted) => quoted.replace("\"\"", "\""),
        None if argument.contains(char::is_whitespace) => {
            let text = "\\c takes only the name of a database; for another user or server, start the shell again";
            return Err(Failure::Failed(text.to_owned()));
        }
        None => argument.to_owned(),
    };
    Ok(
        match name
            .strip_prefix("dbname='")
            .and_then(|rest| rest.strip_suffix('\''))
        {
            Some(value) => Some(value.replace("\\'", "'").replace("\\\\", "\\")),
            None => Some(name).filter(|name| !name.is_empty()),
        },
    )
}

fn literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}

/// The parts of a pattern between its dots, as literals for LIKE. Outside double quotes, letters are folded, and `*` and `?` are wildcards.
fn like(pattern: &str) -> Vec<String> {
    let (mut parts, mut part, mut is_quoted) = (Vec::new(), String::new(), false);
    let mut characters = pattern.chars().peekable();
    while let Some(one) = characters.next() {
        match one {
            '"' if is_quoted && characters.next_if_eq(&'"').is_some() => part.push('"'),
            '"' => is_quoted = !is_quoted,
            '%' | '_' | '\\' => part.extend(['\\', one]),
            _ if is_quoted => part.push(one),
            '.' => parts.push(literal(&std::mem::take(&mut part))),
            '*' => part.push('%'),
            '?' => part.push('_'),
            _ => part.push(one.to_ascii_lowercase()),
        }
    }
    parts.push(literal(if part.is_empty() { "%" } else { &part }));
    parts
}

fn names(column: &str, catalog: &str, pattern: &str) -> String {
    let pattern = like(pattern).join(" || '.' || ");
    format!(
        "SELECT {column} AS name FROM pg_catalog.{catalog} WHERE {column} LIKE {pattern} ORDER BY 1"
    )
}

fn relations(kinds: &str, pattern: &str) -> String {
    let condition = match &like(pattern)[..] {
        [.., schema, name] => format!("nspname LIKE {schema} AND relname LIKE {name}"),
        name => format!(
            "nspname NOT IN ('pg_catalog', 'information_schema') AND relname LIKE {}",
            name[0]
        ),
    };
    format!(
        "SELECT nspname AS schema, relname AS name, CASE relkind WHEN 'r' THEN 'table' WHEN 'v' THEN 'view' WHEN 'm' THEN 'materialized view' \
         WHEN 'S' THEN 'sequence' ELSE 'index' END AS type, pg_catalog.pg_get_userbyid(relowner) AS owner \
         FROM pg_catalog.pg_class JOIN pg_catalog.pg_namespace n ON n.oid = relnamespace \
         WHERE relkind IN ({kinds}) AND {condition} ORDER BY 1, 2"
    )
}

/// Two results: the columns, and then the constraints, indexes and triggers.
fn describe(name: &str) -> String {
    let table = format!("{}::pg_catalog.regclass", literal(name));
    format!(
        "SELECT attname AS \"column\", pg_catalog.format_type(atttypid, atttypmod) AS type, \
         CASE WHEN attnotnull THEN 'not null' ELSE '' END AS nullable, \
         CASE WHEN attidentity <> '' THEN 'generated as identity' ELSE coalesce(pg_catalog.pg_get_expr(adbin, adrelid), '') END AS \"default\" \
         FROM pg_catalog.pg_attribute LEFT JOIN pg_catalog.pg_attrdef ON adrelid = attrelid AND adnum = attnum \
         WHERE attrelid = {table} AND attnum > 0 AND NOT attisdropped ORDER BY attnum; \
         SELECT conname::text AS name, pg_catalog.pg_get_constraintdef(oid) AS definition FROM pg_catalog.pg_constraint WHERE conrelid = {table} \
         UNION ALL SELECT indexrelid::pg_catalog.regclass::text, pg_catalog.pg_get_indexdef(indexrelid) FROM pg_catalog.pg_index \
         WHERE indrelid = {table} AND NOT EXISTS (SELECT FROM pg_catalog.pg_constraint WHERE conrelid = indrelid AND conindid = indexrelid) \
         UNION ALL SELECT tgname::text, pg_catalog.pg_get_triggerdef(oid) FROM pg_catalog.pg_trigger WHERE tgrelid = {table} AND NOT tgisinternal \
         ORDER BY 1"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_and_names_of_databases_are_read_as_psql_reads_them() {
        assert_eq!(
            like(r#"Shop."A.*""b"_?'*"#),
            ["E'shop'", r#"E'A.*"b\\__''%'"#]
        );
        for (line, name) in [
            (r"\c Shop;", "Shop"),
            (r#"\connect "my ""db""""#, "my \"db\""),
            (
                r#"\connect -reuse-previous=on "dbname='it\'s mine'""#,
                "it's mine",
            ),
        ] {
            assert_eq!(
                parse(line).unwrap(),
                Some(Meta::Connect(Some(name.to_owned())))
            );
        }
        assert!(parse(r"\c shop alice").is_err() && parse(r"\! ls").is_err());
    }
}
