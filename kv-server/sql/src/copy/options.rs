//! The options of `COPY`, and the combinations that PostgreSQL refuses.

use flotilla_sql_syntax::ast::{Copy, NamedOption, OptionValue};
use flotilla_sql_types::{Error, Result, code};

use super::encoding::Encoding;
use crate::ddl::options::{flag, redundant, text};

const NAMES: &str = "delimiter encoding escape force_not_null force_null force_quote format freeze header null quote";

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Format {
    Text,
    Csv,
    Binary,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Header {
    Absent,
    Present,
    /// It must have the names of the columns.
    Matching,
}

pub(super) struct Options<'a> {
    pub(super) format: Format,
    pub(super) header: Header,
    pub(super) encoding: Encoding,
    /// These three are ASCII.
    pub(super) delimiter: u8,
    pub(super) quote: u8,
    pub(super) escape: u8,
    pub(super) null: &'a str,
    pub(super) freezes: bool,
    given: &'a [NamedOption],
}

fn refused(text: impl Into<String>) -> Error {
    Error::new(code::FEATURE_NOT_SUPPORTED, text)
}

fn invalid(text: impl Into<String>) -> Error {
    Error::new(code::INVALID_PARAMETER_VALUE, text)
}

fn format(option: &NamedOption) -> Result<Format> {
    match text(option)? {
        "text" => Ok(Format::Text),
        "csv" => Ok(Format::Csv),
        "binary" => Ok(Format::Binary),
        name => {
            let error = invalid(format!("COPY format \"{name}\" not recognized"));
            Err(error.at(option.name.offset))
        }
    }
}

fn header(option: &NamedOption, is_from: bool) -> Result<Header> {
    match flag(option) {
        Ok(true) => Ok(Header::Present),
        Ok(false) => Ok(Header::Absent),
        Err(_) if !text(option).is_ok_and(|text| text.eq_ignore_ascii_case("match")) => {
            let text = "header requires a Boolean value or \"match\"";
            Err(Error::new(code::SYNTAX_ERROR, text))
        }
        Err(_) if is_from => Ok(Header::Matching),
        Err(_) => Err(refused("cannot use \"match\" with HEADER in COPY TO")),
    }
}

impl<'a> Options<'a> {
    pub(super) fn new(copy: &'a Copy) -> Result<Self> {
        let given = &copy.options[..];
        for (position, NamedOption { name, .. }) in given.iter().enumerate() {
            if !NAMES.split(' ').any(|known| known == name.text) {
                let text = format!("option \"{}\" not recognized", name.text);
                return Err(Error::new(code::SYNTAX_ERROR, text).at(name.offset));
            }
            if given[..position].iter().any(|o| o.name.text == name.text) {
                return Err(redundant().at(name.offset));
            }
        }
        let find = |name: &str| given.iter().find(|option| option.name.text == name);
        let format = find("format").map_or(Ok(Format::Text), format)?;
        let header = find("header").map_or(Ok(Header::Absent), |o| header(o, copy.is_from))?;
        let is_csv = format == Format::Csv;
        if format == Format::Binary {
            if let Some(option) = find("delimiter").or(find("null")) {
                let name = option.name.text.to_uppercase();
                let text = format!("cannot specify {name} in BINARY mode");
                return Err(Error::new(code::SYNTAX_ERROR, text));
            }
            if header != Header::Absent {
                return Err(refused("cannot specify HEADER in BINARY mode"));
            }
        }
        for name in [
            "quote",
            "escape",
            "force_quote",
            "force_not_null",
            "force_null",
        ] {
            let (is_given, shown) = (find(name).is_some(), name.replace('_', " "));
            if is_given && !is_csv {
                return Err(refused(format!("COPY {shown} available only in CSV mode")));
            }
            if is_given && name.starts_with("force") && copy.is_from == (name == "force_quote") {
                let other = if copy.is_from { "TO" } else { "FROM" };
                let text = format!("COPY {shown} only available using COPY {other}");
                return Err(refused(text));
            }
        }
        let byte = |name: &str, default: u8| match find(name).map(text).transpose()? {
            None => Ok(default),
            Some(text) if text.len() == 1 => Ok(text.as_bytes()[0]),
            Some(_) => Err(refused(format!(
                "COPY {name} must be a single one-byte character"
            ))),
        };
        let quote = byte("quote", b'"')?;
        let options = Self {
            format,
            header,
            encoding: Encoding::by_name(find("encoding").map_or(Ok("UTF8"), text)?)?,
            delimiter: byte("delimiter", if is_csv { b',' } else { b'\t' })?,
            quote,
            escape: byte("escape", quote)?,
            null: find("null").map_or(Ok(if is_csv { "" } else { "\\N" }), text)?,
            freezes: find("freeze").map_or(Ok(false), flag)?,
            given,
        };
        options.check_characters().map(|()| options)
    }

    fn check_characters(&self) -> Result<()> {
        let (delimiter, is_csv) = (char::from(self.delimiter), self.format == Format::Csv);
        Err(if matches!(delimiter, '\r' | '\n') {
            invalid("COPY delimiter cannot be newline or carriage return")
        } else if self.null.contains(['\r', '\n']) {
            invalid("COPY null representation cannot use newline or carriage return")
        } else if !is_csv && matches!(delimiter, '\\' | '.' | 'a'..='z' | '0'..='9') {
            invalid(format!("COPY delimiter cannot be \"{delimiter}\""))
        } else if is_csv && self.delimiter == self.quote {
            invalid("COPY delimiter and quote must be different")
        } else if self.null.contains(delimiter) {
            refused("COPY delimiter must not appear in the NULL specification")
        } else if is_csv && self.null.contains(char::from(self.quote)) {
            refused("CSV quote character must not appear in the NULL specification")
        } else {
            return Ok(());
        })
    }

    /// For each copied column, whether an option such as `force_null` lists it.
    pub(super) fn forced(&self, name: &str, columns: &[&str]) -> Result<Vec<bool>> {
        let Some(option) = self.given.iter().find(|option| option.name.text == name) else {
            return Ok(vec![false; columns.len()]);
        };
        let listed = match &option.value {
            OptionValue::Star if name == "force_quote" => return Ok(vec![true; columns.len()]),
            OptionValue::List(listed) => listed,
            _ => {
                let text = format!("argument to option \"{name}\" must be a list of column names");
                return Err(invalid(text).at(option.name.offset));
            }
        };
        if let Some(other) = listed.iter().find(|name| !columns.contains(&name.as_str())) {
            let name = name.to_uppercase();
            let text = format!("{name} column \"{other}\" not referenced by COPY");
            return Err(Error::new(code::INVALID_COLUMN_REFERENCE, text));
        }
        let is_listed = |column: &&str| listed.iter().any(|name| name == column);
        Ok(columns.iter().map(is_listed).collect())
    }
}
