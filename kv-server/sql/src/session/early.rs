//! The work that PostgreSQL does before Execute: Bind takes the snapshot of a query, and Describe validates a plan.
//!
//! A client can observe it only if it pauses between these messages. So the protocol's front end skips it otherwise.

use flotilla_sql_store::Pending;
use flotilla_sql_syntax::ast::StatementKind;
use flotilla_sql_types::{Error, Result};

use super::Session;
use super::block::Block;
use super::portal::{PortalState, find_portal, state};
use super::prepared::{Action, has_plan};
use super::run::{Outcome, run_plan};
use crate::txn::Access;

impl Session {
    /// Fails if a change of schema has made the result columns of a prepared statement invalid.
    #[inline(never)]
    pub fn revalidate<'a>(&'a mut self, statement: &'a str) -> Pending<'a, Result<()>> {
        self.cx.start_call().run_boxed(Box::pin(async move {
            let prepared = self.prepared(statement)?.clone();
            let has_rows = prepared.description.columns.is_some();
            if let Some(kind) = prepared.kind().filter(|kind| has_rows && has_plan(kind)) {
                self.check_block(Some(kind))?;
                self.cx.start_statement();
                if !prepared.is_current(&mut self.cx).await? {
                    self.cx
                        .cancel
                        .compute(|| prepared.plan(kind, &self.cx))
                        .await
                        .map_err(|error| self.with_names(error).without_position())?;
                }
            }
            Ok(())
        }))
    }

    /// Takes the snapshot of a new portal, if it is a query without locks or side effects.
    #[inline(never)]
    pub fn take_snapshot<'a>(&'a mut self, portal: &'a str) -> Pending<'a, Result<()>> {
        self.cx.start_call().run_boxed(Box::pin(async move {
            let Some(prepared) = find_portal(&self.cx, portal).map(|it| it.prepared.clone()) else {
                return Ok(());
            };
            let Some(kind @ StatementKind::Query(_)) = prepared.kind() else {
                return Ok(());
            };
            self.cx.check_access(Access::Read)?;
            self.cx.start_statement();
            self.cx.catalog_for_parse().await?;
            let planned = self
                .cx
                .cancel
                .compute(|| prepared.plan(kind, &self.cx))
                .await
                .map_err(|error| self.with_names(error).without_position())?;
            if let Action::Query(plan) = &planned.action
                && !plan.locks_rows()
                && !plan.has_side_effects()
                && planned.steps.is_empty()
            {
                if self.block == Block::None {
                    self.begin_implicit();
                }
                self.start_portal(portal).await?;
            }
            Ok(())
        }))
    }

    /// Runs a new portal that returns rows up to its first row.
    pub(super) async fn start_portal(&mut self, name: &str) -> Result<()> {
        let Some(portal) =
            find_portal(&self.cx, name).filter(|it| matches!(it.state, PortalState::New))
        else {
            return Ok(());
        };
        let prepared = portal.prepared.clone();
        let has_rows = prepared.description.columns.is_some();
        let Some(kind) = prepared.kind().filter(|kind| has_rows && has_plan(kind)) else {
            return Err(Error::unsupported("FETCH from a portal of this statement"));
        };
        self.cx.parameters = portal.parameters.clone();
        let outcome = Box::pin(run_plan(&mut self.cx, &prepared, kind)).await;
        let outcome = outcome.map_err(Error::without_position)?;
        // A restart must happen now, while the portal is still new.
        Box::pin(crate::write::enforce(&mut self.cx)).await?;
        if let (Outcome::Rows(rows), Some(portal)) =
            (outcome, state(&mut self.cx).portals.get_mut(name))
        {
            portal.state = PortalState::Rows(rows);
        }
        Ok(())
    }
}
