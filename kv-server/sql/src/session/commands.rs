//! The statements that change only the session: transaction control, settings, prepared statements, cursors and channels.

use std::sync::Arc;

use flotilla_sql_syntax::ast::{self, Discard, StatementKind};
use flotilla_sql_types::{Error, NO_MODIFIER, Result, Value, code};

use super::block::{expect_block, set_modes};
use super::portal::{Rows, Tag, state};
use super::prepared::{Prepared, has_plan, show_columns};
use super::run::{Outcome, run_plan};
use super::{Session, cursors};
use crate::ddl;
use crate::query::{Binder, Scope};
use crate::txn::{Context, settings};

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
            _ => return setting(&mut self.cx, kind),
        };
        result.map(|()| Some(tag))
    }

    /// Runs one of the other statements of this module; `None` for the rest.
    pub(super) async fn command(
        &mut self,
        prepared: &Arc<Prepared>,
        kind: &StatementKind,
    ) -> Result<Option<Outcome>> {
        use StatementKind as S;
        let tag = match kind {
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

            S::SetSnapshot(name) => {
                expect_block(&mut self.cx, "SET TRANSACTION");
                self.cx.import_snapshot(name).await.map(|()| "SET")?
            }

            S::Discard(what) => {
                if matches!(what, Discard::All | Discard::Temp) && self.cx.has_temporary() {
                    Box::pin(ddl::discard_temporary(&mut self.cx)).await?;
                }
                if matches!(what, Discard::All) {
                    self.cx.set("session_authorization", None, false)?;
                }
                self.discard(*what)
            }

            S::Prepare {
                name,
                types,
                statement,
            } => {
                let catalog = self.cx.catalog_for_parse().await?;
                let types = types
                    .iter()
                    .map(|name| match catalog.named_type(name)? {
                        // A parameter has only a base type, which would skip the domain's constraints and collation.
                        (_, ..NO_MODIFIER) => Err(Error::unsupported(
                            "a parameter whose type is a domain",
                        )
                        .hint("Declare the base type, and cast the parameter to the domain.")),
                        (ty, _) => Ok(Some(ty)),
                    })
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
                self.add_statement(&name.text, Arc::new(prepared), true)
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
            _ => {
                if let S::Fetch { cursor, .. } = kind {
                    self.start_portal(&cursor.text).await?;
                }
                return shared_command(&mut self.cx, prepared, kind).await;
            }
        };
        Ok(Some(Outcome::Done(tag.to_owned())))
    }

    fn deallocate_all(&mut self) {
        self.statements.retain(|name, _| name.is_empty());
        self.cx.statements.clear();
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
                state(&mut self.cx).portals.clear();
                self.deallocate_all();
                self.cx.reset_settings();
                self.cx.unlisten_all();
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
        run_plan(&mut self.cx, &prepared, kind)
            .await
            .map_err(|mut error| {
                // It refers to the text of `PREPARE`.
                error.position = None;
                error
            })
    }
}

async fn set_constraints(
    cx: &mut Context,
    names: &[ast::QualifiedName],
    is_deferred: bool,
) -> Result<()> {
    expect_block(cx, "SET CONSTRAINTS");
    let (catalog, mut oids) = (cx.catalog_for_parse().await?, Vec::new());
    for ast::QualifiedName { schema, name, .. } in names {
        let schemas: Vec<u32> = match schema {
            Some(schema) => vec![catalog.schema(schema)?],
            None => catalog.searched().collect(),
        };
        let within = |schema: u32| {
            catalog
                .tables()
                .filter(|table| table.schema == schema)
                .flat_map(|table| {
                    table.constraints().chain(
                        table
                            .triggers
                            .iter()
                            .filter_map(|it| Some((it.oid, &*it.name, it.constraint?))),
                    )
                })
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
    cx.set_constraints(&oids, is_deferred);
    Ok(())
}

fn show(cx: &Context, name: Option<&str>) -> Result<Outcome> {
    let value = |name| cx.show(name).map(|value| Value::text(&value));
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

/// Runs `SET` or `RESET`, and returns its tag; `None` for other statements.
pub(super) fn setting(cx: &mut Context, kind: &StatementKind) -> Result<Option<&'static str>> {
    use StatementKind as S;
    match kind {
        S::SetTransaction { modes, is_session } => {
            if !is_session {
                expect_block(cx, "SET TRANSACTION");
            }
            set_modes(cx, modes, *is_session)?;
        }
        S::Set {
            name,
            values,
            is_local,
        } => {
            if *is_local {
                expect_block(cx, "SET LOCAL");
            }
            cx.set(name, settings::joined(name, values)?.as_deref(), *is_local)?;
        }
        S::Reset(Some(name)) => cx.set(name, None, false)?,
        S::Reset(None) => cx.reset_settings(),
        _ => return Ok(None),
    }
    Ok(Some(if matches!(kind, S::Reset(_)) {
        "RESET"
    } else {
        "SET"
    }))
}

/// Runs one of the other statements that routines can run too; `None` for the rest.
pub(super) async fn shared_command(
    cx: &mut Context,
    prepared: &Arc<Prepared>,
    kind: &StatementKind,
) -> Result<Option<Outcome>> {
    use StatementKind as S;
    let tag = match kind {
        S::Show(name) => {
            if matches!(name.as_deref(), None | Some("lc_collate" | "lc_ctype")) {
                cx.catalog_for_parse().await?;
            }
            return show(cx, name.as_deref()).map(Some);
        }
        S::Fetch {
            cursor,
            direction,
            is_move,
        } => {
            let fetched = cursors::fetch(cx, &cursor.text, *direction, *is_move).await?;
            return Ok(Some(match is_move {
                true => Outcome::Done(format!("MOVE {}", fetched.count)),
                false => Outcome::Rows(Rows::buffered(
                    fetched.columns,
                    Tag::Counted("FETCH"),
                    fetched.rows,
                )),
            }));
        }
        S::SetConstraints { names, is_deferred } => set_constraints(cx, names, *is_deferred)
            .await
            .map(|()| "SET CONSTRAINTS")?,
        S::Listen(channel) => cx.listen(&channel.text).await.map(|()| "LISTEN")?,
        S::Unlisten(Some(channel)) => cx.unlisten(&channel.text).map(|()| "UNLISTEN")?,
        S::Unlisten(None) => {
            cx.unlisten_all();
            "UNLISTEN"
        }
        S::Notify { channel, payload } => {
            cx.notify(&channel.text, payload).await.map(|()| "NOTIFY")?
        }
        S::Declare(declare) => Box::pin(cursors::declare(cx, prepared, kind, declare))
            .await
            .map(|()| "DECLARE CURSOR")?,
        S::Close(Some(name)) => cursors::close(cx, &name.text).map(|()| "CLOSE CURSOR")?,
        S::Close(None) => {
            state(cx).portals.clear();
            "CLOSE CURSOR ALL"
        }
        _ => return Ok(None),
    };
    Ok(Some(Outcome::Done(tag.to_owned())))
}
