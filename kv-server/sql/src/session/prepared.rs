//! Prepared statements and their plans. A plan is valid for one catalog and one time zone, while its premises hold.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use flotilla_sql_syntax::ast::{self, CommonQuery, StatementKind};
use flotilla_sql_syntax::{parse, token_sizes};
use flotilla_sql_types::{Error, NO_MODIFIER, Result, Type, budget, code};

use super::explain::Explain;
use crate::client::Column;
use crate::ddl::analyze::CHANGED_ROWS_MIN;
use crate::query::{Binder, Plan, Premises};
use crate::schema::Catalog;
use crate::txn::settings::{PlannerSettings, spelling};
use crate::txn::{Access, Charge, Context, PlanCache};
use crate::write::Write;

/// The longest text that a session parses.
pub(crate) const STATEMENT_BYTES_MAX: usize = 32 << 20;

pub(super) const SHOWN_BYTES_MAX: usize = 1023;
/// The syntax tree of a text up to this length is not measured, but assumed to be [`TREE_FACTOR`] times as large.
const SHORT_TEXT_BYTES_MAX: usize = 4 << 10;
const TREE_FACTOR: usize = 32;
/// A text up to this length is always parsed, because `DEALLOCATE`, `CLOSE` and `ROLLBACK` free memory.
const COMMAND_BYTES_MAX: usize = 100;

/// The most plans that a statement keeps for different values of its parameters. It keeps only one that is large.
const PLANS_MAX: usize = 4;
const SMALL_PLAN_BYTES_MAX: usize = 64 << 10;

/// The interface of a prepared statement.
#[derive(Debug, Default)]
pub struct Description {
    /// The types of `$1` and so on.
    pub parameters: Vec<Type>,
    /// The result columns; `None` if the statement returns no rows.
    pub columns: Option<Arc<[Column]>>,
}

impl Description {
    /// The columns outlive the plan that has counted them.
    fn charge(&self, cx: &Context) -> Result<Charge> {
        let columns = self.columns.as_deref().unwrap_or_default();
        let names: usize = columns.iter().map(|column| column.name.len()).sum();
        let lists = 2 * size_of_val(&*self.parameters) + size_of_val(columns);
        cx.cancel.charge(lists + 2 * names)
    }
}

pub(super) struct Prepared {
    /// `None` for an empty text.
    pub(super) statement: Option<ast::Statement>,
    /// The start of its text, for `pg_stat_activity`.
    pub(super) text: Arc<str>,
    pub(super) description: Arc<Description>,
    description_memory: Option<Charge>,
    /// Whether the client may know the description, so that a new plan must match it.
    is_described: bool,
    described_for: Weak<Catalog>,
    plans: Arc<Plans>,
    /// Counts the syntax trees of all statements of its text.
    memory: Arc<Charge>,
}

#[derive(Default)]
struct Plans {
    /// The newest is last. All are for the same catalog and settings.
    all: Mutex<Vec<Arc<Planned>>>,
}

impl Plans {
    fn new(plan: Option<Arc<Planned>>, cx: &Context) -> Arc<Self> {
        let plans = Arc::new(Self {
            all: Mutex::new(Vec::from_iter(plan)),
        });
        cx.note_plan(Arc::<Self>::downgrade(&plans));
        plans
    }
}

impl PlanCache for Plans {
    fn clear(&self) {
        // The holder of the lock is replacing the plans.
        if let Ok(mut all) = self.all.try_lock() {
            *all = Vec::new();
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) struct Planned {
    catalog: Arc<Catalog>,
    time_zone: String,
    settings: PlannerSettings,
    pub(super) premises: Premises,
    pub(super) columns: Option<Arc<[Column]>>,
    /// The statements in its `WITH` that write, each with the id of its rows.
    pub(super) steps: Vec<(usize, Write)>,
    pub(super) action: Action,
    /// Whether it is a query that can run outside a transaction.
    pub(super) is_lookup: bool,
    /// The first privilege that the role lacks. Such a plan only describes its statement.
    denial: Option<Error>,
    memory: Charge,
}

pub(super) enum Action {
    Query(Plan),
    Write(Box<Write>),
    Explain(Box<Explain>),
}

/// The statements of a text, and the charge for their syntax trees.
pub(super) async fn parse_statements(
    text: &str,
    cx: &Context,
) -> Result<(Vec<ast::Statement>, Arc<Charge>)> {
    if text.len() > STATEMENT_BYTES_MAX {
        let text = format!(
            "a statement can have at most {} MiB",
            STATEMENT_BYTES_MAX >> 20
        );
        return Err(Error::new(code::PROGRAM_LIMIT_EXCEEDED, text));
    }
    let (mut trees, mut tokens) = (text.len() * TREE_FACTOR, 0);
    if text.len() > SHORT_TEXT_BYTES_MAX {
        if trees > 2 * budget::FREE_BYTES {
            cx.cancel.leave_shared_thread().await?;
        }
        trees = 0;
        for (tree, token) in token_sizes(text) {
            budget::spend(token)?;
            (trees, tokens) = (trees + tree, tokens + token);
        }
    }
    let mut memory = cx.cancel.charge(0)?;
    match text.len() {
        ..=COMMAND_BYTES_MAX => memory.force(trees)?,
        _ => memory.resize(trees + tokens)?,
    }
    let parsed = parse(text, || budget::spend(budget::STEP).is_err());
    budget::take_failure()?;
    let statements =
        parsed.map_err(|error| Error::new(error.code, error.message).at(error.offset))?;
    if text.len() > COMMAND_BYTES_MAX {
        // A routine prepares all of them at once.
        trees += statements.len().saturating_sub(1) * 4 * size_of::<Prepared>();
    }
    memory.resize(trees)?;
    Ok((statements, Arc::new(memory)))
}

pub(super) fn text_columns(names: &[&str]) -> Arc<[Column]> {
    let column = |name: &&str| Column {
        name: (*name).to_owned(),
        ty: Type::TEXT,
        modifier: NO_MODIFIER,
        table: 0,
        number: 0,
        collation: None,
    };
    names.iter().map(column).collect()
}

pub(super) fn show_columns(name: Option<&str>) -> Arc<[Column]> {
    match name {
        Some(name) => text_columns(&[spelling(name)]),
        None => text_columns(&["name", "setting", "description"]),
    }
}

pub(super) fn has_plan(statement: &StatementKind) -> bool {
    use StatementKind::{Declare, Delete, Execute, Explain, Insert, Merge, Query, Update};
    match statement {
        Explain { statement, .. } => !matches!(statement.kind, Execute { .. }),
        other => matches!(
            other,
            Query(_) | Insert(_) | Update(_) | Delete(_) | Merge(_) | Declare(_)
        ),
    }
}

fn shortened(text: &str) -> Arc<str> {
    text[..text.floor_char_boundary(SHOWN_BYTES_MAX)].into()
}

impl Prepared {
    /// A statement without parameters, which gets its plan when it runs.
    pub(super) fn unplanned(statement: ast::Statement, text: &str, memory: Arc<Charge>) -> Self {
        Self {
            text: shortened(&text[statement.span.clone()]),
            statement: Some(statement),
            description: Arc::default(),
            description_memory: None,
            is_described: false,
            described_for: Weak::new(),
            plans: Arc::default(),
            memory,
        }
    }

    /// Plans a statement for the current schema, and infers the types that are `None`.
    pub(super) async fn new(
        statement: Option<ast::Statement>,
        text: &str,
        memory: Arc<Charge>,
        types: Vec<Option<Type>>,
        cx: &mut Context,
    ) -> Result<Self> {
        let mut plan = None;
        let (parameters, columns) = match statement.as_ref().map(|statement| &statement.kind) {
            Some(kind) if has_plan(kind) => {
                cx.check_access(Access::Read)?;
                if !types.is_empty() || !super::view::is_constant(kind) {
                    cx.catalog_for_parse().await?;
                }
                let (planned, parameters) = cx
                    .cancel
                    .compute(|| Planned::unchecked(kind, types.clone(), false, cx))
                    .await?;
                let columns = planned
                    .columns
                    .clone()
                    .filter(|_| !matches!(kind, StatementKind::Declare(_)));
                // As in PostgreSQL, a statement needs its privileges only when it runs.
                plan = planned.denial.is_none().then_some(planned);
                (parameters, columns)
            }
            Some(StatementKind::Call(call)) => {
                cx.check_access(Access::Read)?;
                cx.catalog_for_parse().await?;
                let describe = || {
                    let (_frame, mut binder) = (
                        budget::frame(),
                        Binder::new(cx.catalog(), &cx.types, types.clone()),
                    );
                    let bound = binder.procedure_call(call)?;
                    Ok((
                        binder.parameter_types()?,
                        super::call::output_columns(&bound.call),
                    ))
                };
                cx.cancel.compute(describe).await?
            }
            Some(StatementKind::CreateTableAs(create)) => {
                cx.cancel.leave_shared_thread().await?;
                cx.check_access(Access::Read)?;
                cx.catalog_for_parse().await?;
                let mut binder = Binder::new(cx.catalog(), &cx.types, types);
                binder.is_dry_run = true;
                binder.query(&create.query, &[])?;
                (binder.parameter_types()?, None)
            }
            kind => {
                let parameters = Binder::new(cx.catalog(), &cx.types, types).parameter_types()?;
                match kind {
                    Some(StatementKind::Show(name)) => {
                        (parameters, Some(show_columns(name.as_deref())))
                    }
                    Some(StatementKind::Explain { options, .. }) => {
                        (parameters, Some(Explain::columns(options)))
                    }
                    _ => (parameters, None),
                }
            }
        };
        let description = Arc::new(Description {
            parameters,
            columns,
        });
        Ok(Self {
            statement,
            text: shortened(text),
            description_memory: Some(description.charge(cx)?),
            description,
            is_described: true,
            described_for: Arc::downgrade(cx.catalog()),
            plans: Plans::new(plan, cx),
            memory,
        })
    }

    /// A variant of this statement with one parameter, if it can be planned at once.
    pub(super) fn with_parameter(
        &self,
        statement: ast::Statement,
        text: &str,
        ty: Option<Type>,
        cx: &Context,
    ) -> Option<Self> {
        let (plan, parameters) = cx
            .cancel
            .attempt(|| Planned::new(&statement.kind, vec![ty], false, cx).ok())??;
        Some(Self {
            text: shortened(text),
            description: Arc::new(Description {
                parameters,
                columns: None,
            }),
            described_for: Arc::downgrade(cx.catalog()),
            plans: Plans::new(Some(plan), cx),
            ..Self::unplanned(statement, text, self.memory.clone())
        })
    }

    pub(super) fn is_lookup(&self) -> bool {
        self.cached().last().is_some_and(|plan| plan.is_lookup)
    }

    pub(super) fn is_described_for(&self, cx: &Context) -> bool {
        self.described_for.as_ptr() == Arc::as_ptr(cx.catalog())
    }

    /// `EXPLAIN` of this statement, with the same parameters.
    pub(super) async fn explained(
        &self,
        options: &[ast::NamedOption],
        cx: &mut Context,
    ) -> Result<Self> {
        cx.cancel.leave_shared_thread().await?;
        let memory = self.charge_for_copy(cx)?;
        let statement = self.statement.clone().map(|statement| ast::Statement {
            span: statement.span.clone(),
            kind: StatementKind::Explain {
                options: options.to_vec(),
                statement: Box::new(statement),
            },
        });
        let types = self
            .description
            .parameters
            .iter()
            .copied()
            .map(Some)
            .collect();
        Self::new(statement, &self.text, memory, types, cx)
            .await
            .map_err(Error::without_position)
    }

    /// Sets the columns of `EXECUTE` or `FETCH`, which come from another object of the session.
    pub(super) fn describe(&mut self, columns: Option<Arc<[Column]>>, cx: &Context) -> Result<()> {
        let parameters = self.description.parameters.clone();
        self.description = Arc::new(Description {
            parameters,
            columns,
        });
        self.description_memory = Some(self.description.charge(cx)?);
        Ok(())
    }

    pub(super) fn kind(&self) -> Option<&StatementKind> {
        self.statement.as_ref().map(|statement| &statement.kind)
    }

    /// Counts a copy of its syntax tree.
    pub(super) fn charge_for_copy(&self, cx: &Context) -> Result<Arc<Charge>> {
        let bytes = self.memory.bytes().min(2 * TREE_FACTOR * self.text_bytes());
        cx.cancel.charge(bytes).map(Arc::new)
    }

    pub(super) fn text_bytes(&self) -> usize {
        self.statement
            .as_ref()
            .map_or(0, |statement| statement.span.len())
    }

    fn cached(&self) -> MutexGuard<'_, Vec<Arc<Planned>>> {
        lock(&self.plans.all)
    }

    /// Whether preparing its text now would give the same description.
    pub(super) async fn is_current(&self, cx: &mut Context) -> Result<bool> {
        cx.check_access(Access::Read)?;
        if !cx.has_current_schema() && !self.kind().is_some_and(super::view::is_constant) {
            cx.catalog_for_parse().await?;
        }
        Ok(self.is_described_for(cx))
    }

    /// A plan for the session's catalog. If it has premises, only the result of [`Self::plan_for_values`] may run.
    pub(super) fn plan(&self, kind: &StatementKind, cx: &Context) -> Result<Arc<Planned>> {
        let mut cached = self.cached();
        if let Some(plan) = cached.last()
            && plan.settings == cx.settings().planner
            && Arc::ptr_eq(&plan.catalog, cx.catalog())
            && plan.time_zone == cx.types.time_zone.name()
        {
            return Ok(plan.clone());
        }
        let given = &self.description.parameters;
        let (plan, parameters) =
            Planned::new(kind, given.iter().copied().map(Some).collect(), false, cx)?;
        if parameters.len() > given.len() {
            let text = format!("there is no parameter ${}", parameters.len());
            return Err(Error::new(code::UNDEFINED_PARAMETER, text));
        }
        if !matches!(kind, StatementKind::Declare(_)) {
            self.check_columns(plan.columns.as_deref())?;
        }
        cx.note_plan(Arc::<Plans>::downgrade(&self.plans));
        *cached = vec![plan.clone()];
        Ok(plan)
    }

    /// A plan whose premises hold for the session's parameters. [`Self::plan`] comes first.
    pub(super) async fn plan_for_values(
        &self,
        kind: &StatementKind,
        cx: &mut Context,
    ) -> Result<Arc<Planned>> {
        let find = || {
            if let Some(plan) = self.cached().iter().rfind(|plan| plan.premises.hold(cx)) {
                return Ok(plan.clone());
            }
            self.cached().retain(|plan| {
                !plan.premises.is_provisional() && plan.memory.bytes() <= SMALL_PLAN_BYTES_MAX
            });
            let types = self
                .description
                .parameters
                .iter()
                .copied()
                .map(Some)
                .collect();
            let (plan, mut cached) = (Planned::new(kind, types, true, cx)?.0, self.cached());
            if cached.len() == PLANS_MAX {
                cached.remove(0);
            }
            cached.push(plan.clone());
            Ok(plan)
        };
        let mut plan = cx.cancel.compute(find).await?;
        if !plan.premises.unloaded.is_empty() {
            Box::pin(cx.load_samples(&plan.premises.unloaded)).await?;
            drop(plan);
            plan = cx.cancel.compute(find).await?;
        }
        for storage in plan.premises.take_unsampled() {
            cx.written.push((*storage, CHANGED_ROWS_MIN));
        }
        Ok(plan)
    }

    /// Fails if the client expects other columns. Drivers know this error, and prepare the statement again.
    pub(super) fn check_columns(&self, columns: Option<&[Column]>) -> Result<()> {
        let (new, old) = (
            columns.unwrap_or_default(),
            self.description.columns.as_deref().unwrap_or_default(),
        );
        let is_same =
            |(a, b): (&Column, &Column)| (&a.name, a.ty, a.modifier) == (&b.name, b.ty, b.modifier);
        if !self.is_described || (new.len() == old.len() && new.iter().zip(old).all(is_same)) {
            return Ok(());
        }
        let text = "cached plan must not change result type";
        Err(Error::new(code::FEATURE_NOT_SUPPORTED, text).routine("RevalidateCachedQuery"))
    }
}

impl Planned {
    fn new(
        kind: &StatementKind,
        types: Vec<Option<Type>>,
        has_values: bool,
        cx: &Context,
    ) -> Result<(Arc<Self>, Vec<Type>)> {
        let planned = Self::unchecked(kind, types, has_values, cx)?;
        planned.0.denial.clone().map_or(Ok(planned), Err)
    }

    fn unchecked(
        kind: &StatementKind,
        types: Vec<Option<Type>>,
        has_values: bool,
        cx: &Context,
    ) -> Result<(Arc<Self>, Vec<Type>)> {
        let frame = budget::frame();
        let mut binder = Binder::for_session(cx, types, has_values);
        binder.defer_denial();
        let (mut steps, rest) = bind_steps(kind, &mut binder, cx)?;
        let (action, mut columns) = bind(rest.as_ref().unwrap_or(kind), &mut binder, cx)?;
        match &action {
            Action::Query(plan) => Write::find_observed(&mut steps, None, Some(plan), cx.catalog()),
            Action::Write(main) => Write::find_observed(&mut steps, Some(main), None, cx.catalog()),
            Action::Explain(_) => {}
        }
        // A client sees the base type of a domain.
        for column in columns.iter_mut().flat_map(Arc::make_mut) {
            column.modifier = cx.catalog().without_domain(column.ty, column.modifier);
        }
        let (catalog, time_zone) = (cx.catalog().clone(), cx.types.time_zone.name().to_owned());
        // An interruption may have left the plan incomplete.
        budget::take_failure()?;
        cx.types.host.check_cancel()?;
        let bytes = frame.bytes();
        drop(frame);
        budget::release();
        let premises = binder.take_premises();
        let is_lookup = premises.is_empty()
            && steps.is_empty()
            && matches!(&action, Action::Query(plan) if plan.is_lookup());
        Ok((
            Arc::new(Self {
                is_lookup,
                premises,
                denial: binder.take_denial(),
                settings: cx.settings().planner.clone(),
                memory: cx.cancel.charge(bytes)?,
                catalog,
                time_zone,
                columns,
                action,
                steps,
            }),
            binder.parameter_types()?,
        ))
    }
}

type Steps = Vec<(usize, Write)>;

/// Binds a `WITH` that writes, and returns the statement without it.
fn bind_steps(
    kind: &StatementKind,
    binder: &mut Binder<'_>,
    cx: &Context,
) -> Result<(Steps, Option<StatementKind>)> {
    let with = match kind {
        StatementKind::Query(s) => &s.with,
        StatementKind::Insert(s) => &s.with,
        StatementKind::Update(s) => &s.with,
        StatementKind::Delete(s) => &s.with,
        StatementKind::Merge(s) => &s.with,
        _ => &None,
    };
    let Some(with) = with.as_ref().filter(|with| {
        with.tables
            .iter()
            .any(|table| matches!(table.query, CommonQuery::Write(_)))
    }) else {
        return Ok((Vec::new(), None));
    };
    let mut steps = Vec::new();
    for table in binder.binding_order(with)? {
        match &table.query {
            CommonQuery::Query(_) => drop(binder.define_query(table, with.is_recursive)?),
            CommonQuery::Write(statement) => {
                if let Some(write) = binder
                    .enclosed(|binder| Write::plan(statement, binder, cx.catalog(), &cx.types))?
                {
                    steps.push((binder.define_write(table, &write.columns)?, write));
                }
            }
        }
    }
    let mut rest = kind.clone();
    match &mut rest {
        StatementKind::Query(s) => s.with = None,
        StatementKind::Insert(s) => s.with = None,
        StatementKind::Update(s) => s.with = None,
        StatementKind::Delete(s) => s.with = None,
        StatementKind::Merge(s) => s.with = None,
        _ => {}
    }
    Ok((steps, Some(rest)))
}

fn bind(
    kind: &StatementKind,
    binder: &mut Binder<'_>,
    cx: &Context,
) -> Result<(Action, Option<Arc<[Column]>>)> {
    let query = match kind {
        StatementKind::Query(query) => query,
        StatementKind::Declare(declare) => &declare.query,
        StatementKind::Explain { options, statement } => {
            let start_us = cx.store().clock_us();
            *binder.rewrites() = Explain::lists_rewrites(options).then(Vec::new);
            let action = bind(&statement.kind, binder, cx)?.0;
            let explain = Explain::new(
                options,
                action,
                binder.rewrites().take(),
                cx.store().clock_us() - start_us,
            )?;
            let columns = Explain::columns(options);
            return Ok((Action::Explain(Box::new(explain)), Some(columns)));
        }
        _ => {
            let write = Write::plan(kind, binder, cx.catalog(), &cx.types)?;
            let write = write.ok_or_else(|| Error::unsupported("EXPLAIN of this statement"))?;
            let columns = (!write.columns.is_empty()).then(|| write.columns.as_slice().into());
            return Ok((Action::Write(Box::new(write)), columns));
        }
    };
    let query = binder.query(query, &[])?;
    Ok((Action::Query(query.plan), Some(query.columns.into())))
}
