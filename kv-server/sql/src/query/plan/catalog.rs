//! A function that reads the catalog, as plans refer to it.

use flotilla_sql_types::{Result, Type, Value};

use crate::txn::Context;

pub(crate) struct CatalogFunction {
    /// Separated by spaces.
    pub(crate) names: &'static str,
    pub(crate) signatures: &'static [&'static [Type]],
    pub(crate) result: Type,
    pub(crate) body: fn(&CatalogCall<'_>) -> Result<Value>,
}

impl PartialEq for CatalogFunction {
    fn eq(&self, other: &Self) -> bool {
        self.names == other.names
    }
}

impl CatalogFunction {
    pub(crate) fn call(&self, values: &[Value], cx: &Context) -> Result<Value> {
        let strict = if self.names == "format_type" {
            &values[..1]
        } else {
            values
        };
        if strict.iter().any(Value::is_null) {
            Ok(Value::Null)
        } else {
            (self.body)(&CatalogCall { values, cx })
        }
    }
}

pub(crate) struct CatalogCall<'a> {
    pub(crate) values: &'a [Value],
    pub(crate) cx: &'a Context,
}
