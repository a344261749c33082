//! Reads the rows that GIN indexes find, in the order of their keys.

use std::sync::Arc;

use flotilla_sql_types::inverted::Search;
use flotilla_sql_types::{Result, budget};

use super::columns::{BATCH_ROWS, Batch, Strings};
use super::input::{Next, Operator, Setup};
use super::project::{Item, project};
use super::scan::Scan;
use super::storage::{Intervals, Matcher};
use crate::query::plan::{self, Inverted, Lookup};
use crate::schema::Table;
use crate::txn::Context;

pub(super) struct InvertedScan {
    plan: Arc<plan::Scan>,
    setup: Setup,
    /// Fetches and filters the rows. Without a matcher it reads the whole table.
    rows: Option<Box<Scan>>,
    matcher: Option<Matcher>,
    /// The keys that the matcher returned last, and how many of them are used.
    found: (Strings, usize),
    only_counts: bool,
}

/// `values` has the operands of each leaf.
fn search(
    lookup: &Lookup,
    table: &Table,
    values: &mut std::slice::Iter<'_, Batch>,
    cx: &Context,
) -> Result<Search> {
    let mut each = |parts: &[Lookup]| {
        parts
            .iter()
            .map(|part| search(part, table, values, cx))
            .collect::<Result<_>>()
    };
    match lookup {
        Lookup::All(parts) => each(parts).map(Search::all),
        Lookup::Any(parts) => each(parts).map(Search::any),
        Lookup::Unknown => Ok(Search::everything()),
        Lookup::Terms(test) => {
            let mut search = test.search(
                table,
                &values.next().expect("a leaf has values").value(0, 0),
                &cx.types,
            )?;
            search.qualify(&table.indexes[test.index].term_prefix(test.part));
            Ok(search)
        }
        Lookup::Intervals(access) => {
            let all =
                Intervals::new(table, access, values.next().expect("a leaf has values"), cx)?.0;
            budget::allocate(2 * (all.starts.size() + all.len() * size_of::<Search>()))?;
            let range = |at| {
                Search::range([
                    (all.starts.get(at).into(), false),
                    (all.end(at).into(), all.are_keys()),
                ])
            };
            Ok(Search::any((0..all.len()).map(range).collect()).lossy())
        }
    }
}

impl InvertedScan {
    pub(super) fn new(plan: &Arc<plan::Scan>, setup: Setup) -> Box<Self> {
        Box::new(Self {
            plan: plan.clone(),
            setup,
            rows: None,
            matcher: None,
            found: Default::default(),
            only_counts: false,
        })
    }

    async fn open(&mut self, cx: &mut Context) -> Result<()> {
        let Inverted {
            lookup,
            exact,
            is_recheck_cheap,
            ..
        } = self.plan.inverted.as_deref().expect("it has a lookup");
        let mut values = Vec::new();
        for leaf in lookup.leaves() {
            let items: Vec<Item<'_>> = match leaf {
                Lookup::Terms(test) => vec![(&test.operand).into()],
                Lookup::Intervals(access) => access.probed().map(Item::from).collect(),
                _ => Vec::new(),
            };
            values.push(project(&items, &Batch::new(1), &self.setup.seed, cx).await?);
        }
        let (table, cx) = (&self.plan.table, &*cx);
        let build = || {
            let _frame = budget::frame();
            let search = search(lookup, table, &mut values.iter(), cx)?;
            search
                .is_bounded()
                .then(|| Matcher::new(table, &search, *is_recheck_cheap, cx))
                .transpose()
        };
        self.matcher = cx.cancel.compute(build).await?;
        let plan = if self.matcher.as_ref().is_some_and(|it| it.is_exact) {
            exact
        } else {
            &self.plan
        };
        self.only_counts = plan.columns.is_empty() && plan.filter.is_none() && !plan.needs_key;
        let rows = self.rows.insert(Scan::new(plan, self.setup.clone()));
        if self.matcher.is_some() {
            rows.fetch(Intervals::default());
        }
        Ok(())
    }
}

impl Operator for InvertedScan {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Next<'a> {
        Box::pin(async move {
            if self.rows.is_none() {
                Box::pin(self.open(cx)).await?;
            }
            let (rows, (found, used)) = (self.rows.as_mut().expect("it is open"), &mut self.found);
            if let Some(matcher) = self.matcher.as_mut().filter(|_| rows.position() > 0) {
                while *used == found.len() {
                    let Some(next) = matcher.next(cx).await? else {
                        return Ok(None);
                    };
                    (*found, *used) = (next, 0);
                }
                // Under a limit, it fetches more each time that the rows so far were not enough.
                let taken = *used
                    ..found
                        .len()
                        .min(*used + want.max(*used).clamp(1, BATCH_ROWS));
                *used = taken.end;
                if self.only_counts {
                    return Ok(Some(Batch::new(taken.len())));
                }
                let mut keys = Intervals::default();
                keys.owners = vec![0; taken.len()];
                for at in taken {
                    keys.starts
                        .buffer
                        .extend(self.plan.table.storage.to_be_bytes());
                    keys.starts.push(found.get(at));
                }
                rows.fetch(keys);
            }
            rows.next(cx, want).await
        })
    }
}
