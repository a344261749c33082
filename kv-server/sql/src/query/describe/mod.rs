//! Definitions as text: the form in which descriptors store expressions and views, and the one that `pg_get_viewdef` and its relatives show.
//!
//! Both are printed from a syntax tree and the binder's [`Notes`] on it. The stored form names objects by their oids, and spells out each
//! literal that depends on the session. So it means the same after any rename, under any search path, and in any time zone.

mod aliases;
mod definitions;
mod expressions;
mod functions;
mod queries;
mod rights;
mod routines;

use std::collections::BTreeSet;

use flotilla_sql_syntax::{ast, quote_identifier};
use flotilla_sql_types::{Error, Result};

use super::bind::{Binder, Notes, Scope};
use crate::schema::keys::FIRST_OID;
use crate::schema::{Catalog, Column, Expression, Table, View};
use crate::txn::Context;
pub(crate) use routines::bind_body;

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Style {
    Stored,
    /// As PostgreSQL prints definitions, with all parentheses.
    Plain,
    /// The same with fewer.
    Pretty,
}

struct Printer<'a> {
    catalog: &'a Catalog,
    types: &'a flotilla_sql_types::Context,
    notes: &'a Notes,
    style: Style,
    /// Whether columns get the names of their relations.
    qualifies: bool,
    /// Whether tables get lists of the names that their columns had.
    pins_names: bool,
    is_of_domain: bool,
    indent: usize,
    /// The objects that types, literals and functions name.
    uses: BTreeSet<u32>,
}

fn names<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    names
        .into_iter()
        .map(quote_identifier)
        .collect::<Vec<_>>()
        .join(", ")
}

impl Printer<'_> {
    /// A line break, and the indentation plus `extra`.
    fn line(&self, extra: usize) -> String {
        format!("\n{}", " ".repeat(self.indent + extra))
    }

    fn list<T>(
        &mut self,
        items: &[T],
        separator: &str,
        print: fn(&mut Self, &T) -> String,
    ) -> String {
        items
            .iter()
            .map(|item| print(self, item))
            .collect::<Vec<_>>()
            .join(separator)
    }
}

impl Binder<'_> {
    fn printer(&self, style: Style, qualifies: bool) -> Result<Printer<'_>> {
        let notes = self
            .notes
            .as_deref()
            .ok_or_else(|| Error::internal("the binder has taken no notes"))?;

        let pins_names = style == Style::Stored || (notes.pins_names && notes.has_renamed_columns);
        Ok(Printer {
            catalog: self.catalog,
            types: self.types,
            notes,
            style,
            qualifies,
            pins_names,
            is_of_domain: false,
            indent: 0,
            uses: notes.composites.clone(),
        })
    }

    /// The stored form of the one expression that this binder has bound.
    pub(crate) fn stored_expression(&self, expr: &ast::Expr) -> Result<Expression> {
        let mut printer = self.printer(Style::Stored, false)?;
        let mut text = printer.top(expr);
        if self.needs_current_rules {
            text = format!("{}({text})", Expression::CURRENT_RULES);
        }
        Expression::parse(
            &text,
            printer
                .uses
                .into_iter()
                .filter(|oid| *oid >= FIRST_OID)
                .collect(),
        )
    }

    /// Like [`Self::stored_expression`], in a descriptor that no member with only the legacy rules reads.
    pub(crate) fn current_expression(
        &self,
        expr: &ast::Expr,
        qualifies: bool,
    ) -> Result<Expression> {
        let mut printer = self.printer(Style::Stored, qualifies)?;
        let text = format!("{}{}", Expression::COMPATIBLE_MARK, printer.top(expr));
        Expression::parse(
            &text,
            printer.uses.split_off(&FIRST_OID).into_iter().collect(),
        )
    }

    /// The stored form of the one query that this binder has bound.
    pub(crate) fn stored_view(&self, query: &ast::Query) -> Result<View> {
        let mut printer = self.printer(Style::Stored, true)?;
        let text = printer.query(query, &[]);
        let uses = printer
            .uses
            .iter()
            .map(|oid| (*oid, 0))
            .chain(printer.notes.uses.iter().copied());
        Ok(View {
            text,
            uses: uses.filter(|used| used.0 >= FIRST_OID).collect(),
            ..View::default()
        })
    }
}

/// A stored expression of a table, for people. `column` is the one whose value it computes.
pub(crate) fn show_expression(
    cx: &Context,
    table: &Table,
    expr: &ast::Expr,
    column: Option<&Column>,
    style: Style,
) -> Result<String> {
    let bind = |is_legacy| {
        let mut binder = Binder::new(cx.catalog(), &cx.types, Vec::new()).with_notes();
        let value = binder.with_rules(is_legacy, |binder| {
            binder.expression(expr, &Scope::table(table, None), "stored expressions")
        });
        value.map(|value| (binder, value))
    };
    let (mut binder, value) = bind(false)
        .or_else(|_| bind(true))
        .map_err(Error::without_position)?;
    match column {
        Some(column) => binder.assign(value, column).map(drop)?,
        None => binder.resolved(value).map(drop)?,
    }
    let mut printer = binder.printer(style, false)?;
    printer.is_of_domain = table.is_type();
    Ok(printer.top(expr))
}

fn show_view(cx: &Context, view: &Table, style: Style) -> Result<String> {
    let (query, mut binder) = (
        view.query()?,
        Binder::new(cx.catalog(), &cx.types, Vec::new()).with_notes(),
    );
    binder
        .view_query(view, &query)
        .map_err(Error::without_position)?;
    let names: Vec<&str> = view.columns.iter().map(|column| &*column.name).collect();
    Ok(binder.printer(style, true)?.query(&query, &names) + ";")
}
