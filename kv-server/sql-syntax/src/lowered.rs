//! `MERGE` and grouping sets, expressed by the nodes of [`crate::ast`], whose variants are fixed. Code that only walks or copies a tree
//! needs no case for them. Only [`crate::parse_until`] produces these forms.
//!
//! This module is internal: any release may change it.

use crate::ast::{Assignment, Call, Expr, ExprKind, Name, Overriding, Update};

/// The schema of the calls that stand for syntax. Users cannot create it.
pub(crate) const SCHEMA: &str = "pg_oid";

/// The keywords for which a call stands: `grouping`, or in `GROUP BY` one of `rollup`, `cube`, `grouping sets` and `distinct`.
///
/// The arguments of `distinct` are the items of the whole clause. The empty grouping set is a row without fields.
pub fn grouping_keyword(call: &Call) -> Option<&str> {
    let name = &*call.name.name;
    (call.name.schema.as_deref() == Some(SCHEMA)
        && matches!(
            name,
            "grouping" | "rollup" | "cube" | "grouping sets" | "distinct"
        ))
    .then_some(name)
}

/// The keywords and the items of a construct in `GROUP BY`.
pub fn grouping_construct(item: &Expr) -> Option<(&str, &[Expr])> {
    let ExprKind::Call(call) = &item.kind else {
        return None;
    };
    Some((
        grouping_keyword(call).filter(|word| *word != "grouping")?,
        &call.arguments,
    ))
}

/// A `WHEN` clause of `MERGE`.
#[derive(Debug)]
pub struct MergeClause<'a> {
    pub is_matched: bool,
    pub condition: Option<&'a Expr>,
    pub action: MergeAction<'a>,
}

#[derive(Debug)]
pub enum MergeAction<'a> {
    Nothing,
    Delete,
    Update(&'a [Assignment]),
    /// Without values it is `DEFAULT VALUES`.
    Insert {
        columns: Vec<Name>,
        overriding: Option<Overriding>,
        values: &'a [Expr],
    },
}

/// Whether an update stands for `MERGE`. Its `from` is then the source, and its `filter` the condition of the join.
pub fn is_merge(update: &Update) -> bool {
    update
        .assignments
        .first()
        .is_some_and(|first| first.column.text.is_empty())
}

/// Each clause starts with an assignment to the empty name, which no text can have. Its value is a call with the name of the action, the
/// values to insert, and the condition as its filter. The clause's own assignments or columns follow.
pub fn merge_clauses(update: &Update) -> impl Iterator<Item = MergeClause<'_>> {
    let clauses = update
        .assignments
        .chunk_by(|_, next| !next.column.text.is_empty());
    clauses.filter_map(|clause| {
        let (ExprKind::Call(call), rest) = (&clause[0].value.kind, &clause[1..]) else {
            return None;
        };
        let insert = |overriding| MergeAction::Insert {
            columns: rest.iter().map(|it| it.column.clone()).collect(),
            overriding,
            values: &call.arguments,
        };
        let (is_matched, action) = match &*call.name.name {
            "update" => (true, MergeAction::Update(rest)),
            "delete" => (true, MergeAction::Delete),
            "keep" => (true, MergeAction::Nothing),
            "skip" => (false, MergeAction::Nothing),
            "insert" => (false, insert(None)),
            "overriding system" => (false, insert(Some(Overriding::System))),
            "overriding user" => (false, insert(Some(Overriding::User))),
            _ => return None,
        };
        Some(MergeClause {
            is_matched,
            condition: call.filter.as_ref(),
            action,
        })
    })
}
