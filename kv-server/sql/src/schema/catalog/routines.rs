//! Finds and names the functions and procedures that users have created.

use std::collections::BTreeSet;
use std::sync::Arc;

use flotilla_sql_syntax::ast::QualifiedName;
use flotilla_sql_syntax::ast::routine::{RoutineName, TypeReference};
use flotilla_sql_syntax::plpgsql::{Summary, summarize};
use flotilla_sql_syntax::quote_identifier;
use flotilla_sql_types::functions::Volatility;
use flotilla_sql_types::{Error, NO_MODIFIER, Result, code, reference};

use super::{Catalog, Relation, dotted, wrong_kind};
use crate::schema::keys::TEMPORARY;
use crate::schema::routine::{Declared, Routine, TRIGGER, polymorphism};
use crate::schema::{Column, Named, Table};

pub(crate) type FoundRoutine<'a> = (&'a Arc<Named>, &'a Arc<Routine>);

impl Catalog {
    pub(crate) fn routine(&self, oid: u32) -> Option<FoundRoutine<'_>> {
        self.named_by_oid(oid)
            .and_then(|named| Some((named, named.routine()?)))
    }

    /// The routines with a name, in the order of the search path. As in PostgreSQL, a temporary one needs its schema.
    pub(crate) fn routines(&self, schema: Option<&str>, name: &str) -> Vec<FoundRoutine<'_>> {
        let mut all: Vec<_> = self
            .routines_named(name)
            .filter_map(|oid| self.routine(oid))
            .collect();
        if all.is_empty() {
            return all;
        }
        let schemas = match schema {
            Some(schema) => Vec::from_iter(self.schema(schema)),
            None => self.searched().filter(|it| *it != TEMPORARY).collect(),
        };
        let mut found = Vec::new();
        for schema in schemas {
            found.extend(all.extract_if(.., |it| it.0.schema == schema));
        }
        found
    }

    /// A table, a view or a composite type, as `%TYPE` and `%ROWTYPE` name it.
    pub(crate) fn row_source(&self, schema: Option<&str>, name: &str) -> Result<&Arc<Table>> {
        if let Some(table) = self
            .find_type(schema, name)
            .and_then(|it| self.table_by_oid(it.oid()))
        {
            return Ok(table);
        }
        match self.relation(schema, name)? {
            Relation::Table(table) => Ok(table),
            _ => Err(wrong_kind(name, "a table")),
        }
    }

    pub(crate) fn referenced_type(&self, reference: &TypeReference) -> Result<Declared> {
        match reference {
            TypeReference::Named(name) => {
                self.named_type(name)
                    .or_else(|error| match self.parameter_type(name) {
                        Ok(ty) if ty == TRIGGER || polymorphism(ty).is_some() => {
                            Ok((ty, NO_MODIFIER))
                        }
                        _ => Err(error),
                    })
            }
            TypeReference::Column(name) => {
                (self.referenced_column(name)).map(|column| (column.ty, column.modifier))
            }
        }
    }

    /// The column before `%TYPE`.
    pub(crate) fn referenced_column(&self, name: &QualifiedName) -> Result<&Column> {
        let improper = || {
            Error::new(
                code::SYNTAX_ERROR,
                format!("improper %TYPE reference: {}", name.name),
            )
        };
        let table = self.row_source(
            name.database.as_deref(),
            name.schema.as_ref().ok_or_else(improper)?,
        )?;
        Ok(&table.columns[table.find_column(&name.name)?])
    }

    /// The type of a parameter or a result, which keeps a domain but no length.
    pub(crate) fn signature_type(&self, reference: &TypeReference) -> Result<Declared> {
        let (ty, modifier) = self
            .referenced_type(reference)
            .map_err(Error::without_position)?;
        Ok((ty, modifier.min(NO_MODIFIER)))
    }

    pub(crate) fn type_list(&self, types: &[Declared], separator: &str) -> String {
        types
            .iter()
            .map(|ty| self.format_type(ty.0, ty.1))
            .collect::<Vec<_>>()
            .join(separator)
    }

    /// The routines with a name, without those that one with the same parameters hides.
    pub(super) fn visible_routines(
        &self,
        schema: Option<&str>,
        name: &str,
    ) -> Vec<FoundRoutine<'_>> {
        let (mut all, mut seen) = (self.routines(schema, name), BTreeSet::new());
        all.retain(|it| seen.insert(it.1.input_types()));
        all
    }

    /// The routine that a statement names.
    pub(crate) fn find_routine(&self, wanted: &RoutineName) -> Result<&Arc<Named>> {
        let (kind, schema, name) = (
            wanted.kind,
            wanted.name.schema.as_deref(),
            &*wanted.name.name,
        );
        self.check_database(&wanted.name)?;
        self.check_qualifier(schema)?;
        schema.map(|schema| self.schema(schema)).transpose()?;
        let inputs = wanted
            .parameters
            .iter()
            .flatten()
            .filter(|it| it.mode.is_input());
        let types = inputs
            .map(|it| self.signature_type(&it.ty))
            .collect::<Result<Vec<_>>>()?;
        let has_kind = |routine: &Routine| kind == "routine" || kind == routine.noun();
        let mut found = self.visible_routines(schema, name);
        found.retain(|(_, it)| match wanted.parameters {
            Some(_) => {
                it.input_types() == types
                    || (it.is_procedure && it.parameters.iter().map(|it| &it.ty).eq(&types))
            }
            None => has_kind(it),
        });
        let is_built_in = || {
            let fits = |known: &&reference::Function| {
                wanted.parameters.is_none()
                    || known.parameters.iter().eq(types.iter().map(|ty| &ty.0))
            };
            matches!(schema, None | Some("pg_catalog"))
                && reference::functions_named(name).iter().any(fits)
        };
        let shown = dotted(schema, name);
        let call = format!("{shown}({})", self.type_list(&types, ", "));
        Err(match found[..] {
            [(named, routine)] if has_kind(routine) => return Ok(named),
            [_] => Error::new(code::WRONG_OBJECT_TYPE, format!("{call} is not a {kind}")),
            [] if is_built_in() || self.extension_of(name).flatten().is_some() => {
                Error::unsupported(format_args!("changing the built-in function {call}"))
            }
            [] if wanted.parameters.is_none() => Error::new(
                code::UNDEFINED_FUNCTION,
                format!("could not find a {kind} named \"{shown}\""),
            ),
            [] => Error::new(
                code::UNDEFINED_FUNCTION,
                format!("{kind} {call} does not exist"),
            ),
            _ => Error::new(
                code::AMBIGUOUS_FUNCTION,
                format!("{kind} name \"{shown}\" is not unique"),
            )
            .hint(format!(
                "Specify the argument list to select the {kind} unambiguously."
            )),
        })
    }

    pub(crate) fn is_routine_visible(&self, named: &Named) -> bool {
        self.visible_routines(None, &named.name)
            .iter()
            .any(|it| it.0.oid == named.oid)
    }

    /// Its name, with its schema if the search path does not find it.
    pub(crate) fn routine_name(&self, named: &Named) -> String {
        match self.is_routine_visible(named) {
            true => quote_identifier(&named.name).into_owned(),
            false => self.qualified(named.schema, &named.name),
        }
    }

    /// Its text as a `regprocedure`.
    pub(crate) fn routine_signature(&self, (named, routine): FoundRoutine<'_>) -> String {
        format!(
            "{}({})",
            self.routine_name(named),
            self.type_list(&routine.input_types(), ",")
        )
    }

    /// The summaries of a routine and of all that it may call.
    pub(crate) fn summaries(&self, oid: u32) -> Vec<&Summary> {
        let (mut open, mut seen, mut all) = (vec![oid], BTreeSet::from([oid]), Vec::new());
        while let Some((_, routine)) = open.pop().and_then(|oid| self.routine(oid)) {
            let summary = routine.calls.get_or_init(|| summarize(&routine.body));
            let called = summary
                .calls
                .iter()
                .flat_map(|name| self.routines_named(name));
            open.extend(called.filter(|oid| seen.insert(*oid)));
            all.push(summary);
        }
        all
    }

    /// Whether a function may notice the rows that its caller's statement has written so far. Then they cannot be written in batches.
    pub(crate) fn sees_writes(&self, oid: u32) -> bool {
        (self.routine(oid)).is_some_and(|it| it.1.volatility == Volatility::Volatile)
            && self.summaries(oid).iter().any(|it| it.uses_tables)
    }
}
