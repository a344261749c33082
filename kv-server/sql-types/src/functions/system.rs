//! The system information functions that need no session.

use super::call::{Body, Builtin, append, scalar, text};
use crate::reference::EXTENSIONS;
use crate::{Type, Value, budget};

pub(super) static BUILTINS: &[Builtin] = &[
    scalar("oidvectortypes(oidvector) text", |c| {
        let mut out = String::new();
        for oid in c.array(0)?.iter().filter_map(Value::as_int) {
            budget::spend(16 * budget::STEP)?;
            let name = c.context.name(Type::REGTYPE, oid);
            out += if out.is_empty() { "" } else { ", " };
            append(
                &mut out,
                if name == oid.to_string() {
                    "???"
                } else {
                    &name
                },
            )?;
        }
        text(&out)
    })
    .stable(),
    Builtin::new(
        "pg_available_extensions() name:name, default_version:text, comment:text",
        Body::Table(|_| {
            let rows = EXTENSIONS.map(|(name, version, _, comment)| {
                Ok([name, version, comment].map(Value::text).into())
            });
            Ok(Box::new(rows.into_iter()))
        }),
    )
    .stable(),
];
