//! Schemas, enums and extensions, and what all kinds of objects have: a name, a schema and a comment.

use std::sync::Arc;

use flotilla_sql_store::{Mode, Wait};
use flotilla_sql_syntax::ast::roles::RoleName;
use flotilla_sql_syntax::ast::{
    AlterObject, Commented, EnumChange, Name, ObjectChange, ObjectKind, QualifiedName,
};
use flotilla_sql_types::{Error, Result, Type, code};

use super::names::{self, Found};
use super::{composites, indexes, owners, rename, storages};
use crate::schema::acl::Class;
use crate::schema::extensions::CITEXT;
use crate::schema::system::{EXTENSIONS, PG_CATALOG};
use crate::schema::{
    CONSTRAINT, Definition, Named, Object, Relation, Space, extensions, is_temporary, wrong_kind,
};
use crate::txn::{Context, LockName};

/// The distance between the ranks of new labels. Each label that is put between two others halves it there.
const RANK_STEP: i64 = 1 << 32;
const LABEL_BYTES_MAX: usize = 63;

fn check_schema_name(name: &str) -> Result<()> {
    if name.starts_with("pg_") {
        let text = format!("unacceptable schema name \"{name}\"");
        return Err(Error::new(code::RESERVED_NAME, text)
            .detail("The prefix \"pg_\" is reserved for system schemas."));
    }
    Ok(())
}

async fn create(cx: &mut Context, mut named: Named, if_not_exists: bool) -> Result<()> {
    if is_temporary(named.schema) {
        return Err(Error::unsupported("a temporary object that is no relation"));
    }
    let space = Object::Named(Arc::new(named.clone())).space();
    let schema = if space == Space::Types {
        named.schema
    } else {
        0
    };
    if !names::reserve(cx, (space, schema), None, &named.name, if_not_exists).await? {
        return Ok(());
    }
    let id = storages::new_id(cx, 0).await?;
    named.oid = if space == Space::Types {
        Type::enumeration(id).0
    } else if space == Space::Extensions {
        extensions::fixed_oid(&named.name).unwrap_or(id)
    } else {
        id
    };
    storages::write(cx, Object::Named(Arc::new(named))).await
}

pub(super) async fn create_schema(
    cx: &mut Context,
    name: &str,
    if_not_exists: bool,
    owner: &RoleName,
) -> Result<()> {
    check_schema_name(name)?;
    let (owner, is_new) = (
        owners::new_owner(cx, owner, false).await?,
        cx.catalog().schema(name).is_err(),
    );
    create(
        cx,
        Named::new(0, 0, name, Definition::Schema),
        if_not_exists,
    )
    .await?;
    let (catalog, oid) = (cx.catalog().clone(), cx.catalog().schema(name)?);
    // Another transaction may have created it meanwhile.
    if is_new && owner != catalog.actor.stored_oid() && catalog.check_owner(oid).is_ok() {
        cx.write_security(oid, &catalog.new_security(owner, Class::Schema, 0))
            .await?;
    }
    Ok(())
}

pub(super) async fn create_extension(
    cx: &mut Context,
    name: &str,
    if_not_exists: bool,
    schema: Option<&Name>,
) -> Result<()> {
    let Some((.., comment)) = EXTENSIONS.iter().find(|known| known.0 == name) else {
        return Err(Error::unsupported(format_args!("extension \"{name}\"")));
    };
    if name == "citext" && cx.catalog().has_ascii_locale && cx.catalog().object(CITEXT).is_none() {
        return Err(Error::unsupported("citext in a database with the locale C")
            .detail("It would ignore the case of letters outside of ASCII too.")
            .hint("Create the database with the default locale."));
    }
    let schema = match name {
        "plpgsql" => PG_CATALOG,
        _ => cx
            .catalog()
            .creation_schema(schema.map(|schema| &*schema.text))?,
    };
    create(
        cx,
        Named {
            comment: Some((*comment).to_owned()),
            ..Named::new(0, schema, name, Definition::Extension)
        },
        if_not_exists,
    )
    .await
}

fn check_label(labels: &[(i64, String)], label: &str) -> Result<()> {
    if label.len() > LABEL_BYTES_MAX {
        return Err(Error::new(
            code::INVALID_NAME,
            format!("invalid enum label \"{label}\""),
        )
        .detail("Labels must be 63 bytes or less."));
    }
    match labels.iter().any(|known| known.1 == label) {
        true => Err(Error::new(
            code::DUPLICATE_OBJECT,
            format!("enum label \"{label}\" already exists"),
        )),
        false => Ok(()),
    }
}

pub(super) async fn create_enum(
    cx: &mut Context,
    name: &QualifiedName,
    texts: &[String],
) -> Result<()> {
    let mut labels = Vec::new();
    for (text, number) in texts.iter().zip(0..) {
        cx.cancel.check()?;
        check_label(&labels, text)?;
        labels.push((number * RANK_STEP, text.clone()));
    }
    create(
        cx,
        Named::new(
            0,
            names::creation_schema(cx, name)?,
            &name.name,
            Definition::Enum(labels),
        ),
        false,
    )
    .await
}

fn alter_enum(
    cx: &mut Context,
    labels: &mut Vec<(i64, String)>,
    change: &EnumChange,
) -> Result<()> {
    let find = |label: &str| {
        let missing = || {
            Error::new(
                code::INVALID_PARAMETER_VALUE,
                format!("\"{label}\" is not an existing enum label"),
            )
        };
        labels
            .iter()
            .position(|known| known.1 == label)
            .ok_or_else(missing)
    };
    match change {
        EnumChange::Rename { label, to } => {
            let at = find(label)?;
            check_label(labels, to)?;
            labels[at].1.clone_from(to);
        }
        EnumChange::Add {
            label,
            if_not_exists,
            neighbor,
        } => {
            if let Err(error) = check_label(labels, label) {
                return names::skip_existing(
                    cx,
                    *if_not_exists && error.code == code::DUPLICATE_OBJECT,
                    error,
                );
            }
            let at = neighbor
                .as_ref()
                .map_or(Ok(labels.len()), |(label, is_before)| {
                    find(label).map(|at| at + usize::from(!is_before))
                })?;
            let rank = match (
                labels[..at].last().map(|label| label.0),
                labels.get(at).map(|label| label.0),
            ) {
                (Some(low), Some(high)) if high - low < 2 => {
                    let hint =
                        "Add the label at another place, or convert the columns to a new type.";
                    return Err(Error::new(
                        code::PROGRAM_LIMIT_EXCEEDED,
                        "too many labels were added between these two",
                    )
                    .hint(hint));
                }
                (Some(low), Some(high)) => low.midpoint(high),
                (Some(low), None) => low + RANK_STEP,
                (None, high) => high.map_or(0, |high| high - RANK_STEP),
            };
            labels.insert(at, (rank, label.clone()));
        }
    }
    Ok(())
}

fn relocate(object: &mut Object, schema: u32, name: &str) {
    let place = match object {
        Object::Table(it) => {
            let it = Arc::make_mut(it);
            (&mut it.schema, &mut it.name)
        }
        Object::Sequence(it) => {
            let it = Arc::make_mut(it);
            (&mut it.schema, &mut it.name)
        }
        Object::Named(it) => {
            let it = Arc::make_mut(it);
            (&mut it.schema, &mut it.name)
        }
    };
    (*place.0, *place.1) = (schema, name.to_owned());
}

/// Moves an object with its indexes, and a table also with its sequences.
async fn set_schema(cx: &mut Context, object: &Object, schema: u32) -> Result<()> {
    if is_temporary(schema) || is_temporary(object.oid()) {
        return Err(Error::new(
            code::FEATURE_NOT_SUPPORTED,
            "cannot move objects into or out of temporary schemas",
        ));
    } else if matches!(object, Object::Sequence(sequence) if sequence.owner.is_some()) {
        return Err(Error::new(
            code::FEATURE_NOT_SUPPORTED,
            "cannot move an owned sequence into another schema",
        ));
    }
    let sequences = cx
        .catalog()
        .owned_sequences(object.oid())
        .map(|sequence| sequence.oid);
    for oid in sequences.chain([object.oid()]).collect::<Vec<_>>() {
        names::lock_oid(cx, oid, Mode::AccessExclusive).await?;
        let Some(old) = cx
            .catalog()
            .object(oid)
            .filter(|old| old.schema() != schema)
            .cloned()
        else {
            continue;
        };
        for name in old.names() {
            let place = format!(" in schema \"{}\"", cx.catalog().schema_name(schema));
            names::reserve(cx, (old.space(), schema), None, name, false)
                .await
                .map_err(|mut error| {
                    if error.code.starts_with("42") && error.code != code::INSUFFICIENT_PRIVILEGE {
                        error.message += &place;
                    }
                    error
                })?;
        }
        let mut moved = old.clone();
        relocate(&mut moved, schema, old.name());
        storages::write(cx, moved).await?;
    }
    Ok(())
}

pub(super) async fn alter(cx: &mut Context, alter: &AlterObject) -> Result<()> {
    let relation = cx
        .catalog()
        .relation(alter.name.schema.as_deref(), &alter.name.name);
    let is_index =
        Space::of(alter.kind) == Space::Relations && matches!(relation, Ok(Relation::Index(_)));
    let mode = match alter.change {
        ObjectChange::Enum(_) => Mode::ShareRowExclusive,
        _ if is_index => Mode::ShareUpdateExclusive,
        _ => Mode::AccessExclusive,
    };
    let Some(found) =
        names::lock_existing(cx, alter.kind, &alter.name, mode, alter.if_exists).await?
    else {
        return Ok(());
    };
    if mode == Mode::ShareUpdateExclusive && found.index.is_none() {
        return Err(cx.restart());
    }
    // As in PostgreSQL, these two forms take any relation.
    if !matches!(alter.kind, ObjectKind::Table | ObjectKind::Index) {
        found.expect(alter.kind, &alter.name.name)?;
    }
    let Found { mut object, index } = found;
    let (space, schema) = (object.space(), object.schema());
    match (&alter.change, &mut object, index) {
        // An index always belongs to the owner of its table.
        (ObjectChange::SetOwner(owner), _, Some(_)) => {
            return owners::new_owner(cx, owner, false).await.map(drop);
        }
        (ObjectChange::SetOwner(owner), object, None) => {
            return Box::pin(owners::set(cx, object, owner)).await;
        }
        (ObjectChange::SetSchema(name), object, None) => {
            let schema = cx.catalog().creation_schema(Some(&name.text))?;
            return set_schema(cx, object, schema).await;
        }
        (ObjectChange::Rename(new), Object::Table(table), Some(index)) => {
            if alter.kind != ObjectKind::Index {
                // Nothing here needs this lock, but `pg_locks` shows it in PostgreSQL.
                cx.lock(
                    &[(LockName::Relation(index), Mode::AccessExclusive)],
                    Wait::Queue,
                )
                .await?;
                cx.unlock(&[(LockName::Relation(index), mode)]);
            }
            names::reserve(cx, (space, schema), None, &new.text, false).await?;
            if table.constraint(&alter.name.name).is_some() {
                indexes::check_constraint_name(table, &new.text)?;
            }
            rename::index(Arc::make_mut(table), index, &new.text);
        }
        (ObjectChange::Rename(new), object, _) => {
            if space == Space::Schemas {
                check_schema_name(&new.text)?;
            }
            names::reserve(cx, (space, schema), None, &new.text, false).await?;
            relocate(object, schema, &new.text);
        }
        (ObjectChange::Enum(_), Object::Table(_), _) => {
            return Err(wrong_kind(&alter.name.name, "an enum"));
        }
        (ObjectChange::Enum(change), Object::Named(named), _) => {
            let mut labels = named.labels().to_vec();
            alter_enum(cx, &mut labels, change)?;
            Arc::make_mut(named).definition = Definition::Enum(labels);
        }
        _ => return Err(wrong_kind(&alter.name.name, "a table")),
    }
    let oid = object.oid();
    storages::write(cx, object).await?;
    match alter.change {
        // An earlier release has stored composite literals as text.
        ObjectChange::Enum(EnumChange::Rename { .. }) => composites::check_users(cx, oid, "labels"),
        _ => Ok(()),
    }
}

pub(super) async fn comment(cx: &mut Context, on: &Commented, text: Option<String>) -> Result<()> {
    comment_within(cx, ObjectKind::Table, on, text).await
}

/// `whole` is the kind of object to which a column or a constraint belongs.
pub(super) async fn comment_within(
    cx: &mut Context,
    whole: ObjectKind,
    on: &Commented,
    text: Option<String>,
) -> Result<()> {
    let (kind, name) = match on {
        Commented::Object(kind, name) => (*kind, name),
        Commented::Column(table, _) | Commented::Constraint(table, _) => (whole, table),
    };
    let found = match on {
        Commented::Constraint(..) => names::lock_whole(cx, kind, name).await?,
        _ => names::lock_existing(cx, kind, name, Mode::ShareUpdateExclusive, false).await?,
    };
    let Some(mut found) = found else {
        return Ok(());
    };
    if let Commented::Object(..) = on {
        found.expect(kind, &name.name)?;
    }
    match (&mut found.object, on) {
        (Object::Table(table), _) => {
            let key = match on {
                Commented::Object(..) => (found.index.unwrap_or(table.oid), 0),
                Commented::Column(_, column) => {
                    (table.oid, table.find_column(&column.text)? as u32 + 1)
                }
                Commented::Constraint(_, name) => {
                    (rename::find_constraint(table, &name.text)?, CONSTRAINT)
                }
            };
            let comments = &mut Arc::make_mut(table).comments;
            comments.remove(&key);
            comments.extend(text.map(|text| (key, text)));
        }
        (Object::Sequence(sequence), Commented::Object(..)) => {
            Arc::make_mut(sequence).comment = text
        }
        (Object::Named(named), _) => Arc::make_mut(named).comment = text,
        _ => return Err(wrong_kind(&name.name, "a table")),
    }
    storages::write(cx, found.object).await
}
