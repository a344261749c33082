//! `LIKE` in `CREATE TABLE`.

use flotilla_sql_store::Mode;
use flotilla_sql_syntax::ast::{Like, ObjectKind, SequenceOption};
use flotilla_sql_types::{Error, Result, code};

use super::{columns, names, sequences, storages};
use crate::schema::{
    CONSTRAINT, Check, Column, Index, Object, Privileges, Source, Space, Table, wrong_kind,
};
use crate::txn::Context;

/// Appends the columns of another table, with what the options include.
pub(super) async fn copy(cx: &mut Context, table: &mut Table, like: &Like) -> Result<()> {
    let includes = |word: &str| {
        like.options
            .iter()
            .rfind(|option| option.0 == word || option.0 == "all")
            .is_some_and(|option| option.1)
    };
    let need = names::Need::Privilege(Privileges::SELECT | Privileges::USAGE);
    let found = match names::lock_for(cx, need, Space::Relations, &like.table, Mode::AccessShare)
        .await
    {
        Ok(None) => {
            names::lock_existing(cx, ObjectKind::Table, &like.table, Mode::AccessShare, false).await
        }
        found => found,
    };
    let Some(Object::Table(source)) = found
        .map_err(|error| error.at(like.table.offset))?
        .map(|found| found.object)
    else {
        return Err(wrong_kind(&like.table.name, "a table"));
    };
    // `USAGE` on a table stands for its row type, which is public.
    if !source.is_type() {
        cx.catalog().require(source.oid, Privileges::SELECT)?;
    }
    let copy_comment = |table: &mut Table, from, to| {
        let comment = source.comments.get(&from).filter(|_| includes("comments"));
        table
            .comments
            .extend(comment.map(|text| (to, text.clone())));
    };
    let mut positions = vec![0; source.columns.len()];
    for (position, old) in source.live_columns() {
        let mut column = Column::new(&old.name, old.ty, old.modifier);
        (column.is_not_null, column.collation) = (old.is_not_null, old.collation.clone());
        column.default = old
            .default
            .clone()
            .filter(|_| includes("defaults") && old.identity.is_none());
        column.generated = old.generated.clone().filter(|_| includes("generated"));
        column.identity = old.identity.filter(|_| includes("identity"));
        let at = columns::push(table, column)?;
        positions[position] = at;
        if table.columns[at].identity.is_some() {
            let old = cx.sequence(sequences::of_identity(old)?.into())?;
            let options = [
                SequenceOption::Start(old.start),
                SequenceOption::Increment(old.step),
                SequenceOption::MinValue(Some(old.min)),
                SequenceOption::MaxValue(Some(old.max)),
                SequenceOption::Cycle(old.cycles),
            ];
            sequences::create_for_column(cx, table, at, &options).await?;
        }
        let to = (table.oid, at as u32 + 1);
        copy_comment(table, (source.oid, position as u32 + 1), to);
    }
    for check in source.checks.iter().filter(|_| includes("constraints")) {
        let oid = storages::new_id(cx, table.schema).await?;
        copy_comment(table, (check.oid, CONSTRAINT), (oid, CONSTRAINT));
        table.checks.push(Check {
            oid,
            ..check.clone()
        });
    }
    table.checks.sort_by(|a, b| a.name.cmp(&b.name));
    for old in source.all_indexes().filter(|_| includes("indexes")) {
        let mut index = Index {
            oid: storages::new_id(cx, table.schema).await?,
            is_filling: false,
            ..old.clone()
        };
        copy_comment(table, (old.oid, 0), (index.oid, 0));
        let mut labels = Vec::new();
        for part in &mut index.parts {
            labels.push(match &mut part.source {
                Source::Column(position) => {
                    &source.columns[std::mem::replace(position, positions[*position])].name
                }
                Source::Expression(expression) => expression.ast.label().unwrap_or("expr"),
            });
        }
        let labels = labels.join("_");
        index
            .included
            .iter_mut()
            .for_each(|position| *position = positions[*position]);
        if old.storage != source.storage {
            index.name = names::generate(
                cx,
                table,
                &labels,
                if index.is_constraint { "key" } else { "idx" },
            )
            .await?;
            index.storage = storages::allocate(cx, table.schema).await?;
            table.indexes.push(index);
            continue;
        }
        (index.name, index.storage) =
            (names::generate(cx, table, "", "pkey").await?, table.storage);
        if table.primary_key.replace(index).is_some() {
            return Err(Error::new(
                code::INVALID_TABLE_DEFINITION,
                format!(
                    "multiple primary keys for table \"{}\" are not allowed",
                    table.name
                ),
            ));
        }
    }
    Ok(())
}
