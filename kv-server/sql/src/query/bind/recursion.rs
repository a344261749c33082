//! The references between the queries of a `WITH RECURSIVE`: the order in which to bind them, and where one may refer to itself.

use flotilla_sql_syntax::ast::{
    self, Assignment, CommonQuery, ConflictAction, ExprKind, FromItem, JoinCondition, JoinKind,
    QueryBody, SelectItem, SetOperator, StatementKind,
};
use flotilla_sql_types::{Result, code};

use super::common::misplaced;
use super::{Binder, fail};

/// The construct around a reference that forbids recursion, if there is one.
type Obstacle = Option<&'static str>;

impl Binder<'_> {
    /// The queries of a `WITH`, each after those that it reads.
    pub(crate) fn binding_order<'w>(
        &self,
        with: &'w ast::With,
    ) -> Result<Vec<&'w ast::CommonTable>> {
        let mut pending: Vec<(&ast::CommonTable, References<'_>)> = Vec::new();
        for table in &with.tables {
            let name = &table.name.text;
            if pending.iter().any(|other| other.0.name.text == *name) {
                let message = format!("WITH query name \"{name}\" specified more than once");
                return fail(code::DUPLICATE_ALIAS, message, table.name.offset);
            }
            let mut references = References::default();
            if with.is_recursive && !self.has_legacy_rules {
                references.common(table, None);
                references.check_own(table)?;
            }
            pending.push((table, references));
        }
        let mut order = Vec::new();
        while let Some((first, _)) = pending.first() {
            let is_pending = |name: &str| pending.iter().any(|it| it.0.name.text == name);
            let ready = pending
                .iter()
                .position(|it| !it.1.found.iter().any(|found| is_pending(&found.0.name)));
            let Some(ready) = ready else {
                let message = "mutual recursion between WITH items is not implemented";
                return fail(code::FEATURE_NOT_SUPPORTED, message, first.name.offset);
            };
            order.push(pending.remove(ready).0);
        }
        Ok(order)
    }
}

/// Collects the unqualified names that a statement reads from and does not define itself.
#[derive(Default)]
struct References<'a> {
    defined: Vec<&'a str>,
    found: Vec<(&'a ast::QualifiedName, Obstacle)>,
}

impl<'a> References<'a> {
    /// Validates and removes the references of a query to itself.
    fn check_own(&mut self, table: &ast::CommonTable) -> Result<()> {
        let name = &table.name.text;
        for (own, obstacle) in self.found.extract_if(.., |found| found.0.name == *name) {
            let CommonQuery::Query(query) = &table.query else {
                let message = format!(
                    "recursive query \"{name}\" must not contain data-modifying statements"
                );
                return fail(code::INVALID_RECURSION, message, table.name.offset);
            };
            // The binder refuses a recursive query with `ORDER BY` as a whole.
            if let Some(place) = obstacle.filter(|_| query.order_by.is_empty()) {
                return fail(code::INVALID_RECURSION, misplaced(name, place), own.offset);
            }
        }
        Ok(())
    }

    fn with(&mut self, with: &'a Option<ast::With>, obstacle: Obstacle) {
        let Some(with) = with else { return };
        if with.is_recursive {
            self.defined
                .extend(with.tables.iter().map(|table| &*table.name.text));
        }
        for table in &with.tables {
            self.common(table, obstacle);
            self.defined.push(&table.name.text);
        }
    }

    fn common(&mut self, table: &'a ast::CommonTable, obstacle: Obstacle) {
        match &table.query {
            CommonQuery::Query(query) => self.query(query, obstacle),
            CommonQuery::Write(statement) => {
                let defined = self.defined.len();
                match &**statement {
                    StatementKind::Insert(s) => self.with(&s.with, None),
                    StatementKind::Update(s) => self.with(&s.with, None),
                    StatementKind::Delete(s) => self.with(&s.with, None),
                    _ => {}
                }
                self.write(statement);
                self.defined.truncate(defined);
            }
        }
    }

    fn write(&mut self, statement: &'a StatementKind) {
        let (items, from, filter, assignments): (_, &[_], _, &[_]) = match statement {
            StatementKind::Update(s) => (&s.returning, &s.from, &s.filter, &s.assignments),
            StatementKind::Delete(s) => (&s.returning, &s.using, &s.filter, &[]),
            StatementKind::Insert(s) => {
                self.subscripts(&s.columns);
                s.source.iter().for_each(|query| self.query(query, None));
                match s.on_conflict.as_ref().map(|clause| &clause.action) {
                    Some(ConflictAction::Update {
                        assignments,
                        filter,
                    }) => (&s.returning, &[], filter, assignments),
                    _ => (&s.returning, &[], &None, &[]),
                }
            }
            _ => return,
        };
        self.lists(items, from, None);
        for assignment in assignments {
            self.subscripts(assignment.targets());
            match assignment {
                Assignment::Value { value, .. } => self.expr(value),
                Assignment::Subquery { query, .. } => self.subquery(query),
            }
        }
        filter.iter().for_each(|expr| self.expr(expr));
    }

    fn subscripts(&mut self, targets: &'a [ast::Target]) {
        let selectors = targets.iter().flat_map(|target| &target.path);
        for subscript in selectors.filter_map(ast::Selector::subscript) {
            self.expr(subscript);
        }
    }

    fn query(&mut self, query: &'a ast::Query, obstacle: Obstacle) {
        let defined = self.defined.len();
        self.with(&query.with, obstacle);
        let mut exprs: Vec<_> = query.order_by.iter().map(|item| &item.expr).collect();
        exprs.extend(query.limit.as_deref());
        exprs.extend(query.offset.as_deref());
        match &query.body {
            QueryBody::Select(select) => {
                self.lists(&select.items, &select.from, obstacle);
                exprs.extend(select.distinct.iter().flatten());
                for item in &select.group_by {
                    item.for_each_key(&mut |key| exprs.push(key));
                }
                exprs.extend(select.filter.iter().chain(&select.having));
                for (_, window) in &select.windows {
                    exprs.extend(&window.partition_by);
                    exprs.extend(window.order_by.iter().map(|item| &item.expr));
                }
            }
            QueryBody::Values(rows) => exprs.extend(rows.iter().flatten()),
            QueryBody::SetOperation {
                operator,
                is_all,
                left,
                right,
            } => {
                let own = match operator {
                    SetOperator::Intersect if *is_all => Some("within INTERSECT"),
                    SetOperator::Except => Some("within EXCEPT"),
                    _ => None,
                };
                self.query(left, obstacle.or(own.filter(|_| *is_all)));
                self.query(right, obstacle.or(own));
            }
            QueryBody::Unions { first, rest } => {
                self.query(first, obstacle);
                rest.iter().for_each(|part| self.query(&part.1, obstacle));
            }
        }
        exprs.into_iter().for_each(|expr| self.expr(expr));
        self.defined.truncate(defined);
    }

    fn lists(&mut self, items: &'a [SelectItem], from: &'a [FromItem], obstacle: Obstacle) {
        from.iter().for_each(|item| self.source(item, obstacle));
        for item in items {
            if let SelectItem::Expr { expr, .. } = item {
                self.expr(expr);
            }
        }
    }

    fn source(&mut self, item: &'a FromItem, obstacle: Obstacle) {
        match item {
            FromItem::Table { name, .. }
                if name.schema.is_none() && !self.defined.contains(&&*name.name) =>
            {
                self.found.push((name, obstacle))
            }
            FromItem::Table { .. } => {}
            FromItem::Subquery { query, .. } => self.query(query, obstacle),
            FromItem::Function { call, .. } => self.expr(call),
            FromItem::Join(join) => {
                for (side, other) in [(&join.left, JoinKind::Right), (&join.right, JoinKind::Left)]
                {
                    let is_nullable = [other, JoinKind::Full].contains(&join.kind);
                    self.source(
                        side,
                        obstacle.or(is_nullable.then_some("within an outer join")),
                    );
                }
                if let JoinCondition::On(condition) = &join.condition {
                    self.expr(condition);
                }
            }
        }
    }

    fn expr(&mut self, expr: &'a ast::Expr) {
        if let ExprKind::Exists(query)
        | ExprKind::Subquery(query)
        | ExprKind::ArrayQuery(query)
        | ExprKind::AnyQuery { query, .. } = &expr.kind
        {
            self.subquery(query);
        }
        expr.for_each_child(&mut |child| self.expr(child));
    }

    fn subquery(&mut self, query: &'a ast::Query) {
        self.query(query, Some("within a subquery"));
    }
}
