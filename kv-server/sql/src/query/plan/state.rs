//! Decides whether functions can tell that rows move in batches.
//!
//! PostgreSQL takes each row through a whole statement before the next. Flotilla takes a batch through one *stage* after the other: the steps
//! of a plan, the defaults, the `BEFORE` triggers, `RETURNING`. Within a stage the order of calls is the same. So it only matters if one stage
//! changes a part of the session's state that another stage uses.

use flotilla_sql_types::Value;
use flotilla_sql_types::functions::Volatility;

use super::{Expr, Node, Op, Plan, SetCall, SetFunction, Step, TypeOp};
use crate::schema::{Catalog, Table};
use crate::txn::{SessionFunction, session_forms};

/// Stands for a sequence that is not known in advance.
const ANY: u32 = 0;
/// Stands for the queue of notifications, which grows in the order of calls like a sequence.
const NOTIFICATIONS: u32 = u32::MAX;

/// The accesses of some stages to the state of the session.
#[derive(Default)]
pub(crate) struct StateUse {
    /// The sequences from which they take numbers, and those whose last numbers they read.
    advanced: Vec<u32>,
    read: Vec<u32>,
    /// Whether they may change anything else: settings, advisory locks, tables.
    changes: bool,
    /// Whether that may be more than tables.
    changes_session: bool,
    /// Whether it may be a setting, and whether they call `current_setting`.
    changes_settings: bool,
    names_settings: bool,
    /// The current role counts as a setting too.
    reads_settings: bool,
    reads_tables: bool,
    /// Whether two of the stages depend on each other.
    is_interleaved: bool,
}

fn insert(oids: &mut Vec<u32>, oid: u32) {
    if !oids.contains(&oid) {
        oids.push(oid);
    }
}

impl StateUse {
    /// Whether a statement that writes must finish each row before it computes the next. Any expression may depend on a setting.
    pub(crate) fn needs_row_order(&self) -> bool {
        self.is_interleaved || self.changes
    }

    /// Whether the calls neither have effects nor notice those of others.
    pub(crate) fn can_repeat(&self) -> bool {
        !self.changes && !self.reads_tables && self.advanced.is_empty() && self.read.is_empty()
    }

    fn is_used(&self) -> bool {
        !self.can_repeat() || self.reads_settings
    }

    fn affects(&self, other: &Self) -> bool {
        let is_shared = |ours: &u32| {
            let mut theirs = other.advanced.iter().chain(&other.read);
            theirs.any(|oid| oid == ours || *oid == ANY || *ours == ANY)
        };
        (self.changes && other.is_used()) || self.advanced.iter().any(is_shared)
    }

    /// Whether it reads a setting, or the last number of a sequence, that others change.
    fn observes(&self, others: &Self) -> bool {
        let mut sequences = others.advanced.iter().filter(|oid| **oid != NOTIFICATIONS);
        let is_read = |oid: &u32| {
            self.read
                .iter()
                .any(|it| it == oid || *it == ANY || *oid == ANY)
        };
        (others.changes_settings && self.names_settings) || sequences.any(is_read)
    }

    /// Whether a function has nothing to do with the tables of constraints, so that it cannot tell whether their events have fired.
    pub(crate) fn ignores_constraints(function: u32, catalog: &Catalog) -> bool {
        let (summaries, mut state) = (catalog.summaries(function), Self::default());
        state.add_routine(function, catalog);
        let is_named = |name: &str| {
            summaries
                .iter()
                .any(|it| it.uses_tables && it.names.contains(name))
        };
        let is_plain = |table: &Table| {
            let mut used = table.expressions().flat_map(|it| &it.uses);
            table.view.is_none()
                && table.triggers.is_empty()
                && table.foreign_keys.is_empty()
                && catalog.references(table.oid).next().is_none()
                && !table.indexes.iter().any(|it| it.timing.is_deferrable())
                && !used.any(|oid| catalog.routine(*oid).is_some())
        };
        !state.changes_session
            && !summaries.iter().any(|it| it.is_opaque)
            && (catalog.tables()).all(|table| !is_named(&table.name) || is_plain(table))
    }

    /// Adds further stages.
    pub(crate) fn then(&mut self, next: Self) {
        self.is_interleaved |= next.is_interleaved || self.affects(&next) || next.affects(self);
        (next.advanced.into_iter()).for_each(|oid| insert(&mut self.advanced, oid));
        (next.read.into_iter()).for_each(|oid| insert(&mut self.read, oid));
        self.changes |= next.changes;
        self.changes_session |= next.changes_session;
        self.changes_settings |= next.changes_settings;
        self.names_settings |= next.names_settings;
        self.reads_settings |= next.reads_settings;
        self.reads_tables |= next.reads_tables;
    }

    pub(crate) fn add_stage(&mut self, exprs: &mut dyn Iterator<Item = &Expr>, catalog: &Catalog) {
        let mut stage = Self::default();
        exprs.for_each(|expr| stage.add(expr, catalog));
        self.then(stage);
    }

    /// Adds a stage for each step.
    pub(crate) fn add_plan(&mut self, plan: &Plan, catalog: &Catalog) {
        self.add_node(&plan.root, &mut Vec::new(), catalog);
    }

    /// `seen` has the ids of the `WITH` queries so far.
    fn add_node(&mut self, node: &Node, seen: &mut Vec<usize>, catalog: &Catalog) {
        if let Step::Common(plan) = &node.step
            && !seen.contains(&plan.id)
        {
            seen.push(plan.id);
            self.add_node(&plan.node, seen, catalog);
        }
        self.then(Self::of_step(node, seen, catalog));
        (node.step).visit_inputs(&mut |input| self.add_node(input, seen, catalog));
    }

    /// Adds the steps that get the rows of a `WITH` query as they arrive, and returns whether the node passes them on likewise.
    fn add_readers(
        &mut self,
        node: &Node,
        id: usize,
        seen: &mut Vec<(usize, bool)>,
        catalog: &Catalog,
    ) -> bool {
        let mut is_reader = match &node.step {
            Step::WorkTable(own) => **own == id,
            Step::Common(plan) if plan.id == id => true,
            Step::Common(plan) => match seen.iter().find(|it| it.0 == plan.id) {
                Some(known) => known.1,
                None => {
                    let is_reader = self.add_readers(&plan.node, id, seen, catalog);
                    seen.push((plan.id, is_reader));
                    is_reader
                }
            },
            _ => false,
        };
        (node.step)
            .visit_inputs(&mut |input| is_reader |= self.add_readers(input, id, seen, catalog));
        if is_reader {
            self.then(Self::of_step(node, &mut Vec::new(), catalog));
        }
        is_reader && !matches!(node.step, Step::Sort(_) | Step::Aggregate(_))
    }

    /// Whether a plan, or the stages after it, observe these stages of a `WITH` query between two of its rows.
    pub(crate) fn is_observed(
        &self,
        id: usize,
        plan: &Plan,
        rest: &Self,
        catalog: &Catalog,
    ) -> bool {
        let mut readers = Self::default();
        let reaches_rest = readers.add_readers(&plan.root, id, &mut Vec::new(), catalog);
        readers.observes(self) || (reaches_rest && rest.observes(self))
    }

    fn of_step(node: &Node, seen: &mut Vec<usize>, catalog: &Catalog) -> Self {
        let mut stage = Self::default();
        let mut add_call = |call: &SetCall| match &call.function {
            SetFunction::Routine(call) => stage.add_routine(call.named.oid, catalog),
            SetFunction::Sequence => insert(&mut stage.read, ANY),
            _ => {}
        };
        match &node.step {
            Step::Function(call) => add_call(call),
            Step::ProjectSet(plan) => plan.1.iter().for_each(|set| add_call(&set.1)),
            _ => {}
        }
        // A lock only repeats the conditions of other steps.
        if !matches!(node.step, Step::Lock(_)) {
            (node.step).visit_exprs(&mut |expr| stage.add_within(expr, seen, catalog));
        }
        stage
    }

    /// Adds an expression to a single stage.
    pub(crate) fn add(&mut self, expr: &Expr, catalog: &Catalog) {
        self.add_within(expr, &mut Vec::new(), catalog);
    }

    fn add_within(&mut self, expr: &Expr, seen: &mut Vec<usize>, catalog: &Catalog) {
        expr.any(&mut |part| {
            match part {
                Expr::Apply(Op::Session(function, _), operands) => {
                    let sequence = match operands.first() {
                        Some(Expr::Constant(Value::Int(oid))) => *oid as u32,
                        _ => ANY,
                    };
                    self.add_call(*function, sequence);
                }
                Expr::Apply(Op::Routine(call), _) => self.add_routine(call.named.oid, catalog),
                Expr::Apply(Op::Subquery(query), _) => self.add_node(&query.node, seen, catalog),
                Expr::Apply(Op::UserType(op), _) => {
                    if let TypeOp::Check(check) | TypeOp::CheckElements(check) = &**op {
                        self.add_within(check, seen, catalog);
                    }
                }
                _ => {}
            }
            false
        });
    }

    fn add_call(&mut self, function: SessionFunction, sequence: u32) {
        use SessionFunction as F;
        self.changes_settings |= matches!(function, F::SetConfig);
        self.names_settings |= matches!(function, F::CurrentSetting);
        match function {
            F::NextValue => insert(&mut self.advanced, sequence),
            F::Notify => insert(&mut self.advanced, NOTIFICATIONS),
            F::CurrentValue | F::LastValue => insert(&mut self.read, sequence),
            // It would see the numbers that were taken in advance for a batch, even within a stage.
            F::SequenceValue => self.is_interleaved = true,
            F::SetValue
            | F::SetConfig
            | F::SetSimilarityLimit
            | F::Lock(..)
            | F::Unlock(_)
            | F::UnlockAll => (self.changes, self.changes_session) = (true, true),
            F::CurrentSetting | F::User | F::SessionUser | F::Privilege(_) => {
                self.reads_settings = true;
            }
            _ => {}
        }
    }

    /// Adds a user's function to a single stage.
    pub(crate) fn add_routine(&mut self, oid: u32, catalog: &Catalog) {
        let is_volatile =
            (catalog.routine(oid)).is_some_and(|it| it.1.volatility == Volatility::Volatile);
        for summary in catalog.summaries(oid) {
            self.changes |= is_volatile && (summary.uses_tables || summary.changes_session);
            self.changes_session |= summary.changes_session;
            self.changes_settings |= summary.changes_session;
            self.reads_tables |= summary.uses_tables;
            for (function, ..) in summary.calls.iter().filter_map(|name| session_forms(name)) {
                self.add_call(function, ANY);
            }
        }
    }
}

impl Plan {
    /// Makes it pass on one row at a time if its steps depend on each other.
    pub(crate) fn order_steps(&mut self, catalog: &Catalog) {
        let mut state = StateUse::default();
        state.add_plan(self, catalog);
        self.is_row_by_row = state.is_interleaved;
    }

    /// The same if it uses any state, which its reader may change between two rows.
    pub(crate) fn keep_row_order(&mut self, catalog: &Catalog) {
        let mut state = StateUse::default();
        state.add_plan(self, catalog);
        self.is_row_by_row = state.is_used() || state.is_interleaved;
    }
}
