//! The dates and times of JSON paths, which the method `datetime` reads from strings.

use std::cmp::Ordering;

use crate::cast::Cast;
use crate::functions::json::scalar_text;
use crate::functions::scanning::scan_standard;
use crate::{Context, Error, Jsonb, Result, TimeZone, Type, Value, code, compare, from_text};

#[derive(Clone)]
pub(super) struct Moment {
    pub(super) ty: Type,
    value: Value,
    /// The offset with which a `timestamptz` is printed.
    east: i32,
}

/// The templates of ISO 8601 that apply if the path has none.
const TEMPLATES: [&str; 4] = [
    "YYYY-MM-DD",
    "HH24:MI:SS",
    "YYYY-MM-DD HH24:MI:SS",
    "YYYY-MM-DD\"T\"HH24:MI:SS",
];
const SUFFIXES: [&str; 6] = ["", ".US", "TZH:TZM", "TZH", ".USTZH:TZM", ".USTZH"];

impl Moment {
    pub(super) fn parse(text: &str, template: Option<&str>) -> Result<Self> {
        if let Some(template) = template {
            let (ty, value, east) = scan_standard(text, template)?;
            return Ok(Self { ty, value, east });
        }
        for (at, start) in TEMPLATES.iter().enumerate() {
            for suffix in if at == 0 {
                &SUFFIXES[..1]
            } else {
                &SUFFIXES[..]
            } {
                match Self::parse(text, Some(&format!("{start}{suffix}"))) {
                    Err(error) if error.code.starts_with("22") => {}
                    result => return result,
                }
            }
        }
        Err(Error::new(
            "22031",
            format!("datetime format is not recognized: \"{text}\""),
        )
        .hint("Use a datetime template argument to specify the input data format."))
    }

    pub(super) fn to_json(&self, cx: &Context) -> Result<Jsonb> {
        let cx = Context {
            time_zone: TimeZone::fixed(self.east),
            ..cx.clone()
        };
        let mut text = scalar_text(self.ty, &self.value, &cx)?;
        if self.ty == Type::TIMETZ && self.east % 3600 == 0 {
            text += ":00";
        }
        Ok(Jsonb::String(text.into()))
    }

    /// `None` if only one of the two has a date.
    pub(super) fn compare(
        &self,
        other: &Self,
        uses_zone: bool,
        cx: &Context,
    ) -> Result<Option<Ordering>> {
        let Ok(to) = crate::cast::common_type("jsonpath", &[self.ty, other.ty]) else {
            return Ok(None);
        };
        let [a, b] = [self, other].map(
            |Self {
                 ty: from, value, ..
             }| {
                let cast = Cast { from: *from, to };
                if !uses_zone && !cast.is_immutable() {
                    let message = format!(
                        "cannot convert value from {} to {} without time zone usage",
                        from.name(),
                        to.name()
                    );
                    return Err(Error::new(code::FEATURE_NOT_SUPPORTED, message)
                        .hint("Use *_tz() function for time zone support."));
                }
                // A date beyond the range of timestamps is after all of them.
                cast.apply(value.clone(), cx)
                    .or_else(|_| from_text(to, "infinity", cx))
            },
        );
        Ok(Some(compare(to, &a?, &b?)))
    }
}
