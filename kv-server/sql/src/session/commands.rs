//! The statements that change only the session: transaction control, settings, prepared statements, cursors and channels.

use std::sync::Arc;

use flotilla_sql_syntax::ast::{self, Discard, FetchDirection, StatementKind};
use flotilla_sql_syntax::{declares_no_scroll, quote_identifier};
use flotilla_sql_types::{Error, Result, Value, code};

use super::Session;
use super::portal::{Portal, PortalState, Rows, Tag, missing};
use super::prepared::{Prepared, has_plan, show_columns};
use super::run::Outcome;
use crate::ddl;
use crate::query::{Binder, Scope};
use crate::txn::RowQueue;
use crate::txn::settings;

impl Session {
    /// Runs a statement that needs no permission, and returns its tag; `None` for other statements.
    pub(super) async fn control(&mut self, kind: &StatementKind) -> Result<Option<&'static str>> {
        use StatementKind as S;
        let (result, tag) = match kind {
            S::Begin { modes, is_start } => (
                self.begin_block(modes),
                if *is_start {
                    "START TRANSACTION"
                } else {
                    "BEGIN"
                },
            ),
            S::Commit { is_chained } | S::Rollback { is_chained } => {
                return self
                    .finish_block(matches!(kind, S::Commit { .. }), *is_chained)
                    .await
                    .map(Some);
            }
            S::Savepoint(name) => (self.add_savepoint(&name.text), "SAVEPOINT"),
            S::Release(name) => (self.release_savepoint(&name.text), "RELEASE"),
            S::RollbackTo(name) => (self.roll_back_to(&name.text), "ROLLBACK"),
            S::SetTransaction { modes, is_session } => {
                if !is_session {
                    self.expect_block("SET TRANSACTION");
                }
                (self.set_modes(modes, *is_session), "SET")
            }
            S::Set {
                name,
                values,
                is_local,
            } => (self.set(name, values, *is_local), "SET"),
            S::Reset(Some(name)) => (self.cx.set(name, None, false), "RESET"),
            S::Reset(None) => {
                self.cx.reset_settings();
                (Ok(()), "RESET")
            }
            _ => return Ok(None),
        };
        result.map(|()| Some(tag))
    }

    fn set(&mut self, name: &str, values: &[String], is_local: bool) -> Result<()> {
        if is_local {
            self.expect_block("SET LOCAL");
        }
        let value = match (name, values) {
            (_, []) => None,
            ("search_path", _) => Some(
                values
                    .iter()
                    .map(|v| quote_identifier(v))
                    .collect::<Vec<_>>()
                    .join(", "),
            ),
            ("datestyle", _) | (_, [_]) => Some(values.join(", ")),
            _ => {
                let text = format!("SET {name} takes only one argument");
                return Err(Error::new(code::INVALID_PARAMETER_VALUE, text));
            }
        };
        self.cx.set(name, value.as_deref(), is_local)
    }

    /// Runs one of the other statements of this module; `None` for the rest.
    pub(super) async fn command(
        &mut self,
        prepared: &Arc<Prepared>,
        kind: &StatementKind,
    ) -> Result<Option<Outcome>> {
        use StatementKind as S;
        let tag = match kind {
            S::Show(name) => {
                if matches!(name.as_deref(), None | Some("lc_collate" | "lc_ctype")) {
                    self.cx.catalog_for_parse().await?;
                }
                return self.show(name.as_deref()).map(Some);
            }
            S::Execute { name, arguments } => {
                return self
                    .execute_prepared(&name.text, arguments, None)
                    .await
                    .map(Some);
            }
            S::Explain { options, statement } => {
                let S::Execute { name, arguments } = &statement.kind else {
                    return Ok(None);
                };
                return self
                    .execute_prepared(&name.text, arguments, Some(options))
                    .await
                    .map(Some);
            }
            S::Fetch {
                cursor,
                direction,
                is_move,
            } => {
                return self
                    .fetch(&cursor.text, *direction, *is_move)
                    .await
                    .map(Some);
            }
            S::SetSnapshot(name) => {
                self.expect_block("SET TRANSACTION");
                self.cx.import_snapshot(name).await.map(|()| "SET")?
            }
            S::SetConstraints { names, is_deferred } => self
                .set_constraints(names, *is_deferred)
                .await
                .map(|()| "SET CONSTRAINTS")?,
            S::Discard(what) => {
                if matches!(what, Discard::All | Discard::Temp) && self.cx.has_temporary() {
                    Box::pin(ddl::discard_temporary(&mut self.cx)).await?;
                }
                self.discard(*what)
            }
            S::Listen(channel) => self.cx.listen(&channel.text).await.map(|()| "LISTEN")?,
            S::Unlisten(channel) => {
                self.cx
                    .unlisten(channel.as_ref().map(|name| name.text.as_str()));
                "UNLISTEN"
            }
            S::Notify { channel, payload } => self
                .cx
                .notify(&channel.text, payload)
                .await
                .map(|()| "NOTIFY")?,
            S::Prepare {
                name,
                types,
                statement,
            } => {
                let catalog = self.cx.catalog_for_parse().await?;
                let types = types
                    .iter()
                    .map(|name| Ok(Some(catalog.named_type(name)?.0)))
                    .collect::<Result<_>>()?;
                let memory = prepared.charge_for_copy(&self.cx)?;
                let prepared = Prepared::new(
                    Some((**statement).clone()),
                    &prepared.text,
                    memory,
                    types,
                    &mut self.cx,
                )
                .await?;
                self.add_statement(&name.text, Arc::new(prepared))
                    .map(|()| "PREPARE")?
            }
            S::Deallocate(Some(name)) => {
                self.prepared(&name.text)?;
                self.close_statement(&name.text);
                "DEALLOCATE"
            }
            S::Deallocate(None) => {
                self.deallocate_all();
                "DEALLOCATE ALL"
            }
            S::Declare(declare) => self
                .declare(prepared, kind, declare)
                .await
                .map(|()| "DECLARE CURSOR")?,
            S::Close(Some(name)) => {
                self.portals
                    .remove(&name.text)
                    .ok_or_else(|| missing("cursor", &name.text))?;
                "CLOSE CURSOR"
            }
            S::Close(None) => {
                self.portals.clear();
                "CLOSE CURSOR ALL"
            }
            _ => return Ok(None),
        };
        Ok(Some(Outcome::Done(tag.to_owned())))
    }

    async fn set_constraints(
        &mut self,
        names: &[ast::QualifiedName],
        is_deferred: bool,
    ) -> Result<()> {
        self.expect_block("SET CONSTRAINTS");
        let (catalog, mut oids) = (self.cx.catalog_for_parse().await?, Vec::new());
        for ast::QualifiedName { schema, name, .. } in names {
            let schemas: Vec<u32> = match schema {
                Some(schema) => vec![catalog.schema(schema)?],
                None => catalog.searched().collect(),
            };
            let within = |schema: u32| {
                catalog
                    .tables()
                    .filter(|table| table.schema == schema)
                    .flat_map(|table| table.constraints())
                    .filter(|found| found.1 == name)
                    .collect::<Vec<_>>()
            };
            let Some(found) = schemas
                .into_iter()
                .map(within)
                .find(|found| !found.is_empty())
            else {
                return Err(Error::new(
                    code::UNDEFINED_OBJECT,
                    format!("constraint \"{name}\" does not exist"),
                ));
            };
            if is_deferred && found.iter().any(|found| !found.2.is_deferrable()) {
                return Err(Error::new(
                    code::WRONG_OBJECT_TYPE,
                    format!("constraint \"{name}\" is not deferrable"),
                ));
            }
            oids.extend(found.iter().map(|found| found.0));
        }
        self.cx.set_constraints(&oids, is_deferred);
        Ok(())
    }

    fn show(&self, name: Option<&str>) -> Result<Outcome> {
        let value = |name| self.cx.show(name).map(|value| Value::text(&value));
        let rows = match name {
            Some(name) => vec![vec![value(name)?]],
            None => settings::names()
                .map(|name| Ok(vec![Value::text(name), value(name)?, Value::Null]))
                .collect::<Result<_>>()?,
        };
        Ok(Outcome::Rows(Rows::buffered(
            show_columns(name),
            Tag::Plain("SHOW"),
            rows.into(),
        )))
    }

    fn deallocate_all(&mut self) {
        self.statements.retain(|name, _| name.is_empty());
        self.statement_bytes = self
            .statements
            .values()
            .map(|prepared| prepared.text_bytes())
            .sum();
    }

    fn discard(&mut self, what: Discard) -> &'static str {
        if matches!(what, Discard::All | Discard::Sequences) {
            self.cx.forget_sequences();
        }
        match what {
            Discard::All => {
                self.portals.clear();
                self.deallocate_all();
                self.cx.reset_settings();
                self.cx.unlisten(None);
                self.cx.unlock_all_advisory();
                "DISCARD ALL"
            }
            Discard::Sequences => "DISCARD SEQUENCES",
            // Plans depend on nothing but the schema.
            Discard::Plans => "DISCARD PLANS",
            Discard::Temp => "DISCARD TEMP",
        }
    }

    async fn execute_prepared(
        &mut self,
        name: &str,
        arguments: &[ast::Expr],
        explain: Option<&[ast::NamedOption]>,
    ) -> Result<Outcome> {
        let mut prepared = self.prepared(name)?.clone();
        if let Some(options) = explain {
            prepared = Arc::new(Box::pin(prepared.explained(options, &mut self.cx)).await?);
        }
        let Some(kind) = prepared
            .kind()
            .filter(|kind| has_plan(kind) && !matches!(kind, StatementKind::Declare(_)))
        else {
            return Err(Error::unsupported(
                "EXECUTE of a statement other than a query or a write",
            ));
        };
        let types = &prepared.description.parameters;
        if !types.is_empty() && types.len() != arguments.len() {
            let text = format!("wrong number of parameters for prepared statement \"{name}\"");
            let detail = format!(
                "Expected {} parameters but got {}.",
                types.len(),
                arguments.len()
            );
            return Err(Error::new(code::SYNTAX_ERROR, text).detail(detail));
        }
        let catalog = self.cx.catalog_for_parse().await?;
        let mut values = Vec::with_capacity(types.len());
        for (argument, ty) in arguments.iter().zip(types) {
            let bind = || {
                let mut binder = Binder::new(&catalog, &self.cx.types, Vec::new());
                let typed = binder.expression(argument, &Scope::empty(), "EXECUTE parameters")?;
                if binder.has_subqueries() || binder.has_parameters() {
                    let error =
                        Error::unsupported("a subquery or a parameter in an argument of EXECUTE");
                    return Err(error.at(argument.offset));
                }
                binder.coerce(typed, *ty, "EXECUTE")
            };
            let expr = self.cx.cancel.compute(bind).await?;
            values.push(expr.eval(&[], &mut self.cx).await?);
        }
        self.cx.parameters = values;
        self.run_plan(&prepared, kind).await.map_err(|mut error| {
            // It refers to the text of `PREPARE`.
            error.position = None;
            error
        })
    }

    async fn declare(
        &mut self,
        prepared: &Arc<Prepared>,
        kind: &StatementKind,
        declare: &ast::Declare,
    ) -> Result<()> {
        if declare.is_binary || declare.is_scroll {
            let word = if declare.is_binary {
                "BINARY"
            } else {
                "SCROLL"
            };
            return Err(Error::unsupported(format_args!("DECLARE {word} CURSOR")));
        }
        if !declare.with_hold {
            self.require_block("DECLARE CURSOR")?;
        }
        self.check_portal_name(&declare.name.text)?;
        let Outcome::Rows(mut rows) = self.run_plan(prepared, kind).await? else {
            return Err(Error::internal("a cursor's query has no rows"));
        };
        if declare.with_hold && rows.is_lazy() {
            rows.materialize(&mut self.cx).await?;
        }
        let mut portal = Portal::new(prepared.clone(), Vec::new());
        (portal.state, portal.is_held) = (PortalState::Rows(rows), declare.with_hold);
        self.add_portal(&declare.name.text, portal)
    }

    async fn fetch(
        &mut self,
        name: &str,
        direction: FetchDirection,
        is_move: bool,
    ) -> Result<Outcome> {
        self.start_portal(name).await?;
        let portal = self
            .portals
            .get_mut(name)
            .ok_or_else(|| missing("cursor", name))?;
        let mut rows = match std::mem::replace(&mut portal.state, PortalState::Failed) {
            PortalState::Rows(rows) => rows,
            state => {
                portal.state = state;
                let text = format!("portal \"{name}\" cannot be run");
                return Err(Error::new(code::OBJECT_NOT_IN_PREREQUISITE_STATE, text));
            }
        };
        let (skipped, wanted) = match direction {
            FetchDirection::Forward(count @ 1..) => (0, count.unsigned_abs()),
            FetchDirection::Relative(count @ 1..) => (count.unsigned_abs() - 1, 1),
            FetchDirection::Absolute(to @ 1..) if to.unsigned_abs() > rows.position => {
                (to.unsigned_abs() - rows.position - 1, 1)
            }
            // Drivers send this to learn the columns.
            FetchDirection::Forward(0)
            | FetchDirection::Absolute(0)
            | FetchDirection::Relative(0)
                if rows.position == 0 =>
            {
                (0, 0)
            }
            _ => {
                portal.state = PortalState::Rows(rows);
                // PostgreSQL lets most cursors scroll even without `SCROLL`.
                if matches!(portal.prepared.kind(), Some(StatementKind::Declare(_)))
                    && !declares_no_scroll(&portal.prepared.text)
                {
                    return Err(Error::unsupported("moving a cursor backward"));
                }
                return Err(Error::new(
                    code::OBJECT_NOT_IN_PREREQUISITE_STATE,
                    "cursor can only scan forward",
                ));
            }
        };
        let (mut fetched, mut count) = (RowQueue::default(), 0);
        for left in (1..=skipped + wanted).rev() {
            let Some(row) = rows
                .next(usize::try_from(left).unwrap_or(usize::MAX), &mut self.cx)
                .await?
            else {
                break;
            };
            count += u64::from(left <= wanted);
            if left <= wanted && !is_move {
                fetched.push(row, &self.cx.spill)?;
            }
        }
        let columns = rows.columns.clone();
        portal.state = PortalState::Rows(rows);
        Ok(match is_move {
            true => Outcome::Done(format!("MOVE {count}")),
            false => Outcome::Rows(Rows::buffered(columns, Tag::Counted("FETCH"), fetched)),
        })
    }
}
