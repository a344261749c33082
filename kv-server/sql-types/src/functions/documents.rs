//! The functions of text search that parse text.

use super::call::{Body, Builtin, Call, Rows, append, check_size, invalid, scalar, text};
use crate::json::{self, Scanner};
use crate::search::headline::{self, Options};
use crate::search::query::Query;
use crate::search::tokens::{self, KINDS, Kind};
use crate::search::{Analyzer, Config, Dictionary, Document, PARSER, syntax};
use crate::text::printed;
use crate::{Error, Jsonb, Result, Type, Value, code, from_text};

pub(super) static BUILTINS: &[Builtin] = &[
    scalar(
        "to_tsvector(regconfig, text|json|jsonb) tsvector; \
         json_to_tsvector(regconfig, json, jsonb) tsvector; jsonb_to_tsvector(regconfig, jsonb, jsonb) tsvector",
        to_vector,
    ),
    scalar("to_tsvector(text|json|jsonb) tsvector; json_to_tsvector(json, jsonb) tsvector; jsonb_to_tsvector(jsonb, jsonb) tsvector", to_vector).stable(),
    scalar("to_tsquery plainto_tsquery phraseto_tsquery websearch_to_tsquery(regconfig, text) tsquery", to_query),
    scalar("to_tsquery plainto_tsquery phraseto_tsquery websearch_to_tsquery(text) tsquery", to_query).stable(),
    scalar("@@(text, text|tsquery) bool", |c| {
        let (analyzer, _) = configured(c)?;
        let query = match &c.values[1] {
            Value::Bytes(query) => query.clone(),
            _ => syntax::plain_query(c.text(1)?, analyzer, false)?,
        };
        Query::decode(&query)?.matches(&analyzer.vector(&[c.text(0)?])?).map(Value::Bool)
    })
    .stable(),
    scalar(
        "ts_headline(regconfig, text|json|jsonb, tsquery) text|json|jsonb; \
         ts_headline(regconfig, text|json|jsonb, tsquery, text) text|json|jsonb",
        highlight,
    ),
    scalar("ts_headline(text|json|jsonb, tsquery) text|json|jsonb; ts_headline(text|json|jsonb, tsquery, text) text|json|jsonb", highlight).stable(),
    scalar("get_current_ts_config() regconfig", |c| Ok(Value::Int(configured(c)?.0.config as i64))).stable(),
    scalar("ts_lexize(regdictionary, text) _text", |c| lexemes(c, Dictionary::by_oid(c.int(0)?)?, c.text(1)?)),
    scalar("unaccent(text) text; unaccent(regdictionary, text) text", |c| {
        let dictionary = if c.has(1) { Dictionary::by_oid(c.int(0)?)? } else { Dictionary::Unaccent };
        let given = c.text(c.values.len() - 1)?;
        match &*dictionary.lexeme(given, c.context.has_ascii_locale())? {
            "" if dictionary != Dictionary::Unaccent => text(given),
            plain => text(plain),
        }
    })
    .stable(),
    Builtin::new(
        "ts_token_type(oid|text) tokid:int4, alias:text, description:text",
        Body::Table(|c| {
            check_parser(c)?;
            Ok(Box::new(KINDS.iter().map(|it| Ok(vec![Value::Int(it.0 as i64), Value::text(it.1), Value::text(it.2)]))))
        }),
    ),
    Builtin::new(
        "ts_parse(oid|text, text) tokid:int4, token:text",
        Body::Table(|c| {
            check_parser(c)?;
            token_rows(c, &|kind, token| Ok(vec![Value::Int(kind as i64), Value::text(token)]))
        }),
    ),
    Builtin::new(
        "ts_debug(text) alias:text, description:text, token:text, dictionaries:_regdictionary, dictionary:regdictionary, lexemes:_text; \
         ts_debug(regconfig, text) \
         alias:text, description:text, token:text, dictionaries:_regdictionary, dictionary:regdictionary, lexemes:_text",
        Body::Table(debug),
    )
    .stable(),
];

/// The analyzer of a call, and the call without its optional configuration.
fn configured<'a>(c: &Call<'a>) -> Result<(Analyzer, Call<'a>)> {
    let (config, first) = match c.types.first() {
        Some(&Type::REGCONFIG) => (Config::by_oid(c.int(0)?)?, 1),
        _ => (c.context.host.search_settings().config, 0),
    };
    let analyzer = Analyzer {
        config,
        has_ascii_locale: c.context.has_ascii_locale(),
    };
    Ok((
        analyzer,
        Call {
            values: &c.values[first..],
            types: &c.types[first..],
            ..*c
        },
    ))
}

fn to_query(c: &Call<'_>) -> Result<Value> {
    let (analyzer, c) = configured(c)?;
    Ok(Value::Bytes(match c.name {
        "to_tsquery" => syntax::parse_query(c.text(0)?, Some(analyzer))?,
        "websearch_to_tsquery" => syntax::web_query(c.text(0)?, analyzer)?,
        name => syntax::plain_query(c.text(0)?, analyzer, name == "phraseto_tsquery")?,
    }))
}

/// The kinds of tokens of JSON that can be indexed.
const JSON_KINDS: [&str; 4] = ["key", "string", "numeric", "boolean"];

/// Passes each token of a JSON value with its kind, which is empty for punctuation and null.
fn walk(scanner: &mut Scanner<'_>, visit: &mut dyn FnMut(&str, &str) -> Result<()>) -> Result<()> {
    let (open, close) = match scanner.peek() {
        Some(b'{') => ("{", "}"),
        Some(b'[') => ("[", "]"),
        Some(b'"') => return visit("string", scanner.scalar()?),
        Some(b't' | b'f') => return visit("boolean", scanner.scalar()?),
        Some(b'n') => return visit("", scanner.scalar()?),
        _ => return visit("numeric", scanner.scalar()?),
    };
    visit("", open)?;
    let mut separator = "";
    scanner.container(&mut |scanner, key| {
        visit("", std::mem::replace(&mut separator, ","))?;
        if !key.is_empty() {
            visit("key", key)?;
            visit("", ":")?;
        }
        walk(scanner, visit)
    })?;
    visit("", close)
}

fn indexed_kinds(filter: &Jsonb) -> Result<Vec<&'static str>> {
    let (mut kinds, flags) = match filter {
        Jsonb::Object(_) => {
            return Err(invalid(
                "wrong flag type, only arrays and scalars are allowed",
            ));
        }
        Jsonb::Array(flags) => (Vec::new(), &flags[..]),
        flag => (Vec::new(), std::slice::from_ref(flag)),
    };
    for flag in flags {
        let Jsonb::String(flag) = flag else {
            return Err(invalid("flag array element is not a string"));
        };
        let is_named =
            |kind: &&str| flag.eq_ignore_ascii_case(kind) || flag.eq_ignore_ascii_case("all");
        if !JSON_KINDS.iter().any(is_named) {
            return Err(invalid(format!("wrong flag in flag array: \"{flag}\"")));
        }
        kinds.retain(|kind| !is_named(kind));
        kinds.extend(JSON_KINDS.into_iter().filter(is_named));
    }
    Ok(kinds)
}

fn to_vector(c: &Call<'_>) -> Result<Value> {
    let (analyzer, c) = configured(c)?;
    if c.types[0] == Type::TEXT {
        return analyzer.vector(&[c.text(0)?]).map(Value::Bytes);
    }
    let kinds = if c.has(1) {
        indexed_kinds(c.jsonb(1)?)?
    } else {
        vec!["string"]
    };
    let mut document = Document::default();
    walk(
        &mut Scanner::new(&printed(c.types[0], &c.values[0], c.context)?),
        &mut |kind, token| match kind {
            _ if !kinds.contains(&kind) => Ok(()),
            "key" | "string" => document.add(&json::unquote(token)?, analyzer, 1),
            _ => document.add(token, analyzer, 1),
        },
    )?;
    document.finish().map(Value::Bytes)
}

fn highlight(c: &Call<'_>) -> Result<Value> {
    let (analyzer, c) = configured(c)?;
    let (query, options) = (
        Query::decode(c.bytes(1)?)?,
        Options::parse(c.text_or(2, ""))?,
    );
    let excerpt = |text: &str| {
        let mut out = String::new();
        headline::write(text, analyzer, &query, &options, &mut |part| {
            append(&mut out, part)
        })
        .map(|()| out)
    };
    if c.result == Type::TEXT {
        return text(&excerpt(c.text(0)?)?);
    }
    let mut out = String::new();
    walk(
        &mut Scanner::new(&printed(c.result, &c.values[0], c.context)?),
        &mut |kind, token| {
            match kind {
                "string" => json::write_string(&excerpt(&json::unquote(token)?)?, &mut out),
                "key" => json::write_string(&json::unquote(token)?, &mut out),
                _ => out.push_str(token),
            }
            check_size(out.len())
        },
    )?;
    from_text(c.result, &out, c.context)
}

fn lexemes(c: &Call<'_>, dictionary: Dictionary, token: &str) -> Result<Value> {
    Ok(
        match (
            &*dictionary.lexeme(token, c.context.has_ascii_locale())?,
            dictionary,
        ) {
            (same, Dictionary::Unaccent) if same == token => Value::Null,
            ("", Dictionary::Simple | Dictionary::EnglishStem) => Value::Array([].into()),
            (lexeme, _) => Value::Array([text(lexeme)?].into()),
        },
    )
}

fn check_parser(c: &Call<'_>) -> Result<()> {
    let name = printed(c.types[0], &c.values[0], c.context)?;
    if ["default", "pg_catalog.default", &PARSER.to_string()].contains(&&*name.to_ascii_lowercase())
    {
        return Ok(());
    }
    Err(Error::new(
        code::UNDEFINED_OBJECT,
        format!("text search parser \"{name}\" does not exist"),
    ))
}

/// A row for each token of the last argument.
fn token_rows(c: &Call<'_>, describe: &dyn Fn(Kind, &str) -> Result<Vec<Value>>) -> Result<Rows> {
    let (mut rows, mut bytes) = (Vec::new(), 0);
    tokens::split(
        c.text(c.values.len() - 1)?,
        c.context.has_ascii_locale(),
        &mut |kind, token| {
            let row = describe(kind, token)?;
            bytes += row.iter().map(Value::memory_size).sum::<usize>();
            rows.push(Ok(row));
            check_size(bytes)
        },
    )?;
    Ok(Box::new(rows.into_iter()))
}

fn debug(c: &Call<'_>) -> Result<Rows> {
    let config = configured(c)?.0.config;
    token_rows(c, &|kind, token| {
        let ((_, alias, description), dictionary) =
            (KINDS[kind as usize - 1], config.dictionary(kind));
        let (mut row, oid) = (
            Vec::from([alias, description, token].map(Value::text)),
            dictionary.map(|it| Value::Int(it as i64)),
        );
        row.extend([Value::Array(oid.as_slice().into()), oid.unwrap_or_default()]);
        row.push(dictionary.map_or(Ok(Value::Null), |it| lexemes(c, it, token))?);
        Ok(row)
    })
}
