//! Options of statements, storage parameters and collations.

use flotilla_sql_syntax::ast::{Name, NamedOption, OptionValue, UNLOGGED};
use flotilla_sql_types::{Category, Error, Result, Type, code};

/// Storage parameters that only tune PostgreSQL's heap and B-trees. They have no effect.
const TUNING: &[&str] = &[
    "autovacuum_",
    "deduplicate_items",
    "log_autovacuum_",
    "parallel_workers",
    "toast",
    "vacuum_",
];

/// A scan reads a page from each bucket.
const BUCKETS_MAX: u8 = 64;

/// The error for an option that is given twice.
pub(crate) fn redundant() -> Error {
    Error::new(code::SYNTAX_ERROR, "conflicting or redundant options")
}

/// The value of an option that needs one.
pub(crate) fn text(option: &NamedOption) -> Result<&str> {
    match &option.value {
        OptionValue::Text(text) => Ok(text),
        _ => {
            let text = format!("{} requires a parameter", option.name.text);
            Err(Error::new(code::SYNTAX_ERROR, text))
        }
    }
}

/// The value of a Boolean option.
pub(crate) fn flag(option: &NamedOption) -> Result<bool> {
    let value = match &option.value {
        OptionValue::None => return Ok(true),
        OptionValue::Text(text) => text.to_ascii_lowercase(),
        OptionValue::Star | OptionValue::List(_) => String::new(),
    };
    match &*value {
        "true" | "on" | "1" => Ok(true),
        "false" | "off" | "0" => Ok(false),
        _ => {
            let text = format!("{} requires a Boolean value", option.name.text);
            Err(Error::new(code::SYNTAX_ERROR, text))
        }
    }
}

/// The name of an encoding or a locale in lower case, without punctuation.
pub(crate) fn simplified(name: &str) -> String {
    let letters = name.chars().filter(char::is_ascii_alphanumeric);
    letters.map(|letter| letter.to_ascii_lowercase()).collect()
}

/// Whether a collation or a locale orders strings by their bytes.
pub(super) fn orders_by_bytes(name: &str) -> bool {
    matches!(
        &*simplified(name),
        "c" | "posix" | "cutf8" | "default" | "ucsbasic"
    )
}

/// Validates a `COLLATE` clause for a type. Returns the name, unless it is the default.
pub(crate) fn collation(collation: Option<&Name>, ty: Type) -> Result<Option<String>> {
    let Some(Name { text, offset }) = collation else {
        return Ok(None);
    };
    if !orders_by_bytes(text) {
        return Err(Error::unsupported(format_args!("collation \"{text}\"")).at(*offset));
    }
    if ty.element().unwrap_or(ty).category() != Category::String {
        let text = format!("collations are not supported by type {}", ty.format(-1));
        return Err(Error::new(code::DATATYPE_MISMATCH, text).at(*offset));
    }
    Ok((text != "default").then(|| text.clone()))
}

/// Like [`parameters`], for a BRIN index. Both only tune PostgreSQL's summaries of pages.
pub(super) fn brin_parameters(options: &[NamedOption]) -> Result<Vec<String>> {
    let entry = |option: &NamedOption| {
        let (name, value) = (&*option.name.text, text(option).unwrap_or("true"));
        let message = match name {
            "autosummarize" if flag(option).is_err() => {
                format!("invalid value for boolean option \"{name}\": {value}")
            }
            "pages_per_range" if !matches!(value.parse::<i32>(), Ok(1..=131_072)) => {
                format!("value {value} out of bounds for option \"{name}\"")
            }
            "autosummarize" | "pages_per_range" => return Ok(format!("{name}={value}")),
            _ => format!("unrecognized parameter \"{name}\""),
        };
        Err(Error::new(code::INVALID_PARAMETER_VALUE, message))
    };
    options.iter().map(entry).collect()
}

/// Validates the `WITH` clause of a table or an index. Returns it as the catalog shows it.
pub(super) fn parameters(options: &[NamedOption]) -> Result<Vec<String>> {
    let invalid = |text: String| Error::new(code::INVALID_PARAMETER_VALUE, text);
    for option in options {
        match &*option.name.text {
            "fillfactor" => {
                let value = text(option).unwrap_or("true");
                let Ok(percent) = value.parse::<f64>() else {
                    let text = format!("invalid value for integer option \"fillfactor\": {value}");
                    return Err(invalid(text));
                };
                if !(10.0..=100.0).contains(&percent.round()) {
                    let text = format!("value {value} out of bounds for option \"fillfactor\"");
                    let detail = "Valid values are between \"10\" and \"100\".";
                    return Err(invalid(text).detail(detail));
                }
            }
            "oids" if !flag(option)? => {}
            UNLOGGED => {}
            "buckets" => {
                let value = text(option)?;
                if !value
                    .parse()
                    .is_ok_and(|count| (2..=BUCKETS_MAX).contains(&count))
                {
                    let error = invalid(format!(
                        "value {value} out of bounds for option \"buckets\""
                    ));
                    return Err(error.detail(format!(
                        "Valid values are between \"2\" and \"{BUCKETS_MAX}\"."
                    )));
                }
                if options
                    .iter()
                    .filter(|other| other.name.text == "buckets")
                    .count()
                    > 1
                {
                    return Err(invalid(
                        "parameter \"buckets\" specified more than once".to_owned(),
                    ));
                }
            }
            name @ ("oids" | "user_catalog_table") => {
                return Err(Error::unsupported(format_args!("parameter \"{name}\"")));
            }
            name if TUNING.iter().any(|prefix| name.starts_with(prefix)) => {}
            name => return Err(invalid(format!("unrecognized parameter \"{name}\""))),
        }
    }
    let kept = options.iter().filter(|option| {
        option.name.text != "oids"
            && (option.name.text == UNLOGGED || !option.name.text.contains('.'))
    });
    Ok(kept
        .map(|option| format!("{}={}", option.name.text, text(option).unwrap_or("true")))
        .collect())
}
