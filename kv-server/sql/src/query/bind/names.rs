//! The names that PostgreSQL gives to result columns without an alias.

use flotilla_sql_syntax::ast::{Expr, ExprKind, Query, QueryBody, SelectItem};

const UNNAMED: &str = "?column?";

pub(crate) fn column_name(expr: &Expr) -> &str {
    name(expr).map_or(UNNAMED, |found| found.0)
}

/// A name, and whether it prevails over that of a cast or a `CASE` around it.
fn name(expr: &Expr) -> Option<(&str, bool)> {
    use ExprKind as K;
    let strong = match &expr.kind {
        K::Column(names) | K::Star(names) => names.last()?.as_str(),
        K::Field { name, .. } => super::field_name(name).1,
        K::Call(call) => &call.name.name,
        K::Subscript { value, .. } | K::Slice { value, .. } | K::Collate { value, .. } => {
            return name(value);
        }
        // The parser gives the constant `B'1'` as a cast.
        K::Cast { value, to } if to.name == "bit" && to.offset == value.offset => return None,
        K::Cast { value, to } => {
            return name(value)
                .filter(|found| found.1)
                .or(Some((&to.name, false)));
        }
        K::Case { otherwise, .. } => {
            let found = otherwise.as_deref().and_then(name);
            return found.filter(|found| found.1).or(Some(("case", false)));
        }
        K::Subquery(query) => first_name(query),
        K::Exists(_) => "exists",
        K::Grouping(_) => "grouping",
        K::Row(_) => "row",
        K::Array(_) | K::ArrayQuery(_) => "array",
        K::Coalesce(_) => "coalesce",
        K::Greatest(_) => "greatest",
        K::Least(_) => "least",
        K::NullIf(..) => "nullif",
        _ => return None,
    };
    Some((strong, true))
}

fn first_name(query: &Query) -> &str {
    match &query.body {
        QueryBody::Values(_) => "column1",
        QueryBody::SetOperation { left, .. } | QueryBody::Unions { first: left, .. } => {
            first_name(left)
        }
        QueryBody::Select(select) => match select.items.first() {
            Some(SelectItem::Expr {
                alias: Some(alias), ..
            }) => &alias.text,
            Some(SelectItem::Expr { expr, .. }) => column_name(expr),
            _ => UNNAMED,
        },
    }
}
