//! The functions behind the owners and privileges that the system tables show.

use flotilla_sql_types::{Error, Result, Type, Value, code};

use super::functions::function;
use super::{Style, show_expression};
use crate::query::plan::{CatalogCall as Call, CatalogFunction};
use crate::schema::acl::Class;
use crate::schema::system::Cell;
use crate::schema::{Kind, Privileges};

const OID: Type = Type::OID;

pub(super) static FUNCTIONS: &[CatalogFunction] = &[
    function("flotilla_owner", &[&[OID]], OID, |c| {
        let catalog = c.cx.catalog();
        let oid = catalog.type_descriptor(c.oid()).unwrap_or(c.oid());
        Ok(catalog.shown_owner(oid).cell())
    }),
    function(
        "flotilla_acl",
        &[&[OID], &[OID, Type::INT2]],
        Type::ACLITEM_ARRAY,
        acl,
    ),
    function("flotilla_type_default", &[&[OID]], Type::TEXT, |c| {
        let Some(domain) =
            c.cx.catalog()
                .table_by_oid(c.oid())
                .filter(|it| it.kind == Kind::Domain)
        else {
            return Ok(Value::Null);
        };
        let value = &domain.columns[0];
        value
            .default
            .as_ref()
            .map(|it| show_expression(c.cx, domain, &it.ast, Some(value), Style::Plain))
            .transpose()
            .map(Cell::cell)
    }),
    // Whether `information_schema` lists an object or a column.
    function(
        "flotilla_is_accessible",
        &[&[OID], &[OID, Type::INT2]],
        Type::BOOL,
        |c| {
            let catalog = c.cx.catalog();
            let held = catalog.held_on_column(&catalog.actor, c.oid(), position(c));
            let counted = position(c).map_or(Privileges::ALL, |_| Class::Column.all());
            Ok((held.granted | held.options).has(counted).cell())
        },
    ),
    function(
        "acldefault",
        &[&[Type::CHAR, OID]],
        Type::ACLITEM_ARRAY,
        default_acl,
    ),
    function(
        "shobj_description",
        &[&[OID, Type::NAME]],
        Type::TEXT,
        |c| {
            let role =
                c.cx.catalog()
                    .roles
                    .get(c.oid())
                    .filter(|_| c.text(1) == "pg_authid");
            Ok(role.and_then(|role| role.comment.as_ref()).cell())
        },
    ),
    function("to_regrole", &[&[Type::TEXT]], Type::REGROLE, |c| {
        c.lookup(Type::REGROLE)
    }),
];

fn position(c: &Call<'_>) -> Option<usize> {
    c.int(1).map(|number| (number as usize).wrapping_sub(1))
}

fn acl(c: &Call<'_>) -> Result<Value> {
    let (catalog, relation) = (c.cx.catalog(), Type(c.oid()).relation());
    let oid = relation.unwrap_or(c.oid());
    let (security, is_composite) = (
        catalog.security(oid),
        catalog
            .table_by_oid(oid)
            .is_some_and(|it| it.kind == Kind::Composite),
    );
    let list = match position(c) {
        Some(position) => security
            .columns
            .iter()
            .find(|it| it.0 == position)
            .map(|it| &it.1),
        // A descriptor has one list, which belongs to its type or to its relation.
        None => security
            .acl
            .as_ref()
            .filter(|_| is_composite == relation.is_some()),
    };
    Ok(list.map(|list| c.cx.acl_value(list)).cell())
}

fn default_acl(c: &Call<'_>) -> Result<Value> {
    let (class, kept) = match c.text(0) {
        "r" => (Class::Table, Privileges::ALL),
        "s" => (Class::Sequence, Privileges::ALL),
        "f" => (Class::Routine, Privileges::ALL),
        "T" | "l" => (Class::Type, Privileges::ALL),
        "n" => (Class::Schema, Privileges::ALL),
        "d" => (Class::Database, Privileges::ALL),
        "c" => (Class::Column, Privileges::ALL),
        "t" => (Class::Schema, Privileges::CREATE),
        "F" | "S" => (Class::Schema, Privileges::USAGE),
        "L" => (Class::Table, Privileges::SELECT | Privileges::UPDATE),
        "p" => return Err(Error::unsupported("a privilege on a parameter")),
        other => {
            return Err(Error::new(
                code::INVALID_PARAMETER_VALUE,
                format!("unrecognized objtype abbreviation: {other}"),
            ));
        }
    };
    let mut list = class.default_acl(c.int(1).unwrap_or(0) as u32);
    list.iter_mut()
        .for_each(|item| item.granted = item.granted & kept);
    Ok(c.cx.acl_value(&list))
}
