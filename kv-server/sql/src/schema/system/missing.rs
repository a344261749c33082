//! `pg_attribute.attmissingval`: the value that a column has in the rows that were stored before it was added.

use std::sync::Arc;

use flotilla_sql_types::{Context, Host, Result, Type, Value, to_text};

use crate::schema::Column;

/// All sessions share the rows of system tables, so their text follows no session's settings.
struct NoSession;

impl Host for NoSession {
    fn now_us(&self) -> i64 {
        0
    }

    fn random(&self) -> u64 {
        0
    }

    fn check_cancel(&self) -> Result<()> {
        Ok(())
    }
}

/// An array of that one value. `None` if its text depends on other objects, which can change while the row is cached.
pub(super) fn text(column: &Column) -> Option<String> {
    let is_shown = !column.missing.is_null() && !column.is_dropped && !column.ty.needs_catalog();
    is_shown.then(|| {
        let cx = Context::new(Arc::new(NoSession));
        let element = Value::text(&to_text(column.ty, &column.missing, &cx));
        to_text(Type::TEXT_ARRAY, &Value::Array([element].into()), &cx)
    })
}
