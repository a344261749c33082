//! Queries: `WITH`, `SELECT`, `VALUES`, set operations, and the clauses that order, limit and lock.

use super::Parser;
use super::expression::negate;
use crate::ast::{
    CommonQuery, CommonTable, Expr, ExprKind, FromItem, GroupItem, LockStrength, LockWait, Locking,
    Name, OrderItem, Query, QueryBody, Select, SelectItem, SetOperator, StatementKind, Window,
    With,
};
use crate::error::{Result, SYNTAX_ERROR, fail};
use crate::keyword::needs_as;
use crate::lexer::Kind;

impl Parser<'_> {
    pub(super) fn query(&mut self) -> Result<Box<Query>> {
        let outer = self.enter(2)?;
        let with = self.after("with", Self::with)?;
        if with.is_some() {
            self.refuse_write("after a nested WITH")?;
        }
        let query = self.query_after(with)?;
        self.leave(outer);
        Ok(query)
    }

    pub(super) fn subquery(&mut self) -> Result<Box<Query>> {
        self.expect("(")?;
        let query = self.query()?;
        self.expect(")")?;
        Ok(query)
    }

    /// The rest of a query. Clauses around parentheses join those inside, as in PostgreSQL.
    pub(super) fn query_after(&mut self, with: Option<With>) -> Result<Box<Query>> {
        let offset = self.offset();
        let mut query = self.set_operations(false)?;
        if with.is_some() {
            if query.with.is_some() {
                return repeated("WITH", offset);
            }
            query.with = with;
        }
        if self.word == "order" {
            if !query.order_by.is_empty() {
                return repeated("ORDER BY", self.token(2).start);
            }
            query.order_by = self.order_by()?;
        }
        let locks_first = self.locking(&mut query.locking)?;
        self.limits(&mut query)?;
        if !locks_first {
            self.locking(&mut query.locking)?;
        }
        Ok(query)
    }

    /// Parses the text after `WITH`.
    pub(super) fn with(&mut self) -> Result<With> {
        let is_recursive = !matches!(self.peek(1), "as" | "(") && self.eat("recursive");
        Ok(With {
            is_recursive,
            tables: self.list(Self::common_table)?,
        })
    }

    fn common_table(&mut self) -> Result<CommonTable> {
        // Each may read the one before it, so a plan can be as deep as the list is long.
        self.wrap()?;
        let (name, columns) = (self.name()?, self.optional_names()?);
        self.expect("as")?;
        let is_materialized = if self.clause("not", "materialized")? {
            Some(false)
        } else {
            self.eat("materialized").then_some(true)
        };
        self.expect("(")?;
        let query = match self.word {
            "insert" | "update" | "delete" | "merge" => {
                CommonQuery::Write(Box::new(self.plannable()?))
            }
            "with" => {
                let outer = self.enter(2)?;
                let statement = self.plannable()?;
                self.leave(outer);
                match statement {
                    StatementKind::Query(query) => CommonQuery::Query(query),
                    write => CommonQuery::Write(Box::new(write)),
                }
            }
            _ => CommonQuery::Query(self.query()?),
        };
        if let CommonQuery::Write(write) = &query
            && matches!(&**write, StatementKind::Merge(_))
        {
            return self.unsupported("MERGE in a WITH query");
        }
        self.expect(")")?;
        self.refuse("search", "SEARCH in WITH")?;
        self.refuse("cycle", "CYCLE in WITH")?;
        Ok(CommonTable {
            name,
            columns,
            is_materialized,
            query,
        })
    }

    pub(super) fn refuse_write(&self, place: &str) -> Result<()> {
        if matches!(self.word, "insert" | "update" | "delete" | "merge") {
            return self.unsupported(&format!("{} {place}", self.word.to_ascii_uppercase()));
        }
        Ok(())
    }

    /// A chain of `UNION` and `EXCEPT`, or one of `INTERSECT`, which binds tighter.
    fn set_operations(&mut self, only_intersect: bool) -> Result<Box<Query>> {
        let outer = self.enter(0)?;
        let (mut left, mut unions) = (self.simple_query()?, 0);
        loop {
            let operator = match self.word {
                "intersect" => SetOperator::Intersect,
                "union" if !only_intersect => SetOperator::Union,
                "except" if !only_intersect => SetOperator::Except,
                _ => break,
            };
            self.advance();
            let is_all = !self.eat("distinct") && self.eat("all");
            let right = match operator {
                SetOperator::Intersect => self.simple_query(),
                _ => self.set_operations(true),
            }?;
            if operator != SetOperator::Union {
                unions = 0;
            }
            if operator == SetOperator::Union && self.is_listed(&mut unions)? {
                left = self.list_last_union(*left)?;
            } else {
                self.wrap()?;
            }
            left = new_query(QueryBody::SetOperation {
                operator,
                is_all,
                left,
                right,
            });
        }
        self.leave(outer);
        Ok(left)
    }

    /// Moves the right side of a union into the list on its left side.
    fn list_last_union(&mut self, union: Query) -> Result<Box<Query>> {
        let QueryBody::SetOperation {
            is_all,
            mut left,
            right,
            ..
        } = union.body
        else {
            unreachable!("a chain is listed only after several unions");
        };
        if let QueryBody::Unions { rest, .. } = &mut left.body {
            rest.push((is_all, *right));
            return Ok(left);
        }
        self.wrap()?;
        Ok(new_query(QueryBody::Unions {
            first: left,
            rest: vec![(is_all, *right)],
        }))
    }

    fn simple_query(&mut self) -> Result<Box<Query>> {
        match self.word {
            "(" => return self.subquery(),
            "select" => self.select().map(QueryBody::Select),
            "values" => self.values().map(QueryBody::Values),
            _ => self.table().map(QueryBody::Select),
        }
        .map(new_query)
    }

    pub(super) fn values(&mut self) -> Result<Vec<Vec<Expr>>> {
        self.expect("values")?;
        self.list(|parser| parser.list_in_parentheses(Self::expression))
    }

    fn table(&mut self) -> Result<Box<Select>> {
        let items = vec![SelectItem::Star {
            qualifier: Vec::new(),
            offset: self.offset(),
        }];
        self.expect("table")?;
        let from = vec![FromItem::Table {
            name: self.relation()?,
            alias: None,
        }];
        Ok(Box::new(Select {
            items,
            from,
            ..Select::default()
        }))
    }

    fn select(&mut self) -> Result<Box<Select>> {
        let allows_into = self.into_at == Some(self.at);
        self.advance();
        let mut select = Box::<Select>::default();
        if !self.eat("all") && self.eat("distinct") {
            let on = self.after("on", |parser| parser.list_in_parentheses(Self::expression))?;
            select.distinct = Some(on.unwrap_or_default());
        }
        if select.distinct.is_some() || !self.ends_items(0) {
            select.items = self.list(Self::select_item)?;
        }
        if allows_into && self.eat("into") {
            self.select_target()?;
        } else {
            self.refuse("into", "SELECT INTO in this place")?;
        }
        select.from = self.sources("from")?;
        select.filter = self.after("where", Self::expression)?;
        if self.clause("group", "by")? {
            select.has_distinct_sets = !self.eat("all") && self.eat("distinct");
            select.group_by = self.list(Self::group_item)?;
        }
        select.having = self.after("having", Self::expression)?;
        if self.eat("window") {
            select.windows = self.list(Self::named_window)?;
        }
        Ok(select)
    }

    fn group_item(&mut self) -> Result<GroupItem> {
        let offset = self.offset();
        Ok(match (self.word, self.peek(1)) {
            ("(", ")") => {
                self.expect_all("( )")?;
                let kind = ExprKind::Row(Vec::new());
                GroupItem::Key(Expr { kind, offset })
            }
            ("rollup", "(") => GroupItem::Rollup {
                keys: self.grouping_list("rollup", Self::expression)?,
                offset,
            },
            ("cube", "(") => GroupItem::Cube {
                keys: self.grouping_list("cube", Self::expression)?,
                offset,
            },
            ("grouping", "sets") => GroupItem::Sets {
                items: self.grouping_list("grouping sets", Self::group_item)?,
                offset,
            },
            _ => GroupItem::Key(self.expression()?),
        })
    }

    /// Takes keywords, and the list in parentheses after them.
    pub(super) fn grouping_list<T>(
        &mut self,
        words: &str,
        item: fn(&mut Self) -> Result<T>,
    ) -> Result<Vec<T>> {
        let outer = self.enter(1)?;
        self.expect_all(words)?;
        let items = self.list_in_parentheses(item)?;
        self.leave(outer);
        Ok(items)
    }

    /// Parses the text after `INTO`. Its keywords can also be the table's name.
    fn select_target(&mut self) -> Result<()> {
        let has_scope = matches!(
            (self.word, self.peek(1)),
            ("global" | "local", "temp" | "temporary")
        );
        if has_scope {
            self.advance();
        }
        let has_prefix = matches!(self.word, "temp" | "temporary" | "unlogged")
            && (has_scope || !(self.ends_items(1) || self.peek(1) == "."));
        let options =
            Vec::from_iter((has_prefix && self.word == "unlogged").then(|| self.unlogged_option()));
        let is_temporary = has_prefix && self.advance() != "unlogged";
        self.eat("table");
        self.into = Some(Box::new((self.new_relation(is_temporary)?, options)));
        Ok(())
    }

    /// Whether the token `ahead` of here can follow a select list.
    pub(super) fn ends_items(&self, ahead: usize) -> bool {
        let word = self.peek(ahead);
        matches!(
            word,
            "" | ";" | ")" | "from" | "into" | "where" | "group" | "having" | "window"
        ) || matches!(
            word,
            "union" | "intersect" | "except" | "order" | "limit" | "offset"
        ) || matches!(word, "fetch" | "for" | "on" | "returning" | "with")
    }

    pub(super) fn select_item(&mut self) -> Result<SelectItem> {
        let offset = self.offset();
        if self.eat("*") {
            return Ok(SelectItem::Star {
                qualifier: Vec::new(),
                offset,
            });
        }
        let expr = self.item_expression()?;
        let has_alias = self.eat("as") || (self.class().is_some() && !needs_as(self.word));
        let alias = if has_alias { Some(self.label()?) } else { None };
        Ok(match expr.kind {
            ExprKind::Star(qualifier) => SelectItem::Star { qualifier, offset },
            _ => SelectItem::Expr { expr, alias },
        })
    }

    fn named_window(&mut self) -> Result<(Name, Window)> {
        let name = self.name()?;
        self.expect("as")?;
        Ok((name, self.window()?))
    }

    pub(super) fn order_by(&mut self) -> Result<Vec<OrderItem>> {
        if self.clause("order", "by")? {
            self.list(Self::order_item)
        } else {
            Ok(Vec::new())
        }
    }

    fn order_item(&mut self) -> Result<OrderItem> {
        let expr = self.expression()?;
        let is_descending = match self.after("using", Self::operator_name)?.as_deref() {
            None => self.is_descending(),
            Some("<") => false,
            Some(">") => true,
            Some(_) => return self.unsupported("ORDER BY USING with this operator"),
        };
        Ok(OrderItem {
            expr,
            is_descending,
            nulls_first: self.nulls_first(is_descending),
        })
    }

    pub(super) fn is_descending(&mut self) -> bool {
        !self.eat("asc") && self.eat("desc")
    }

    pub(super) fn nulls_first(&mut self, is_descending: bool) -> bool {
        !self.eat_all("nulls last") && (self.eat_all("nulls first") || is_descending)
    }

    /// `LIMIT` or `FETCH`, and `OFFSET`, in either order.
    fn limits(&mut self, query: &mut Query) -> Result<()> {
        let (mut has_limit, mut has_offset) = (false, false);
        loop {
            let (clause, slot, value) = match self.word {
                "limit" | "fetch" if !has_limit => {
                    has_limit = true;
                    let (is_fetch, count) = (self.word == "fetch", self.limit()?);
                    query.has_ties = is_fetch && self.clause("with", "ties")?;
                    if query.has_ties && query.order_by.is_empty() {
                        return fail(
                            SYNTAX_ERROR,
                            "WITH TIES cannot be specified without ORDER BY clause",
                            count.offset,
                        );
                    }
                    if is_fetch && !query.has_ties {
                        self.expect("only")?;
                    }
                    ("LIMIT", &mut query.limit, count)
                }
                "offset" if !has_offset => {
                    has_offset = true;
                    ("OFFSET", &mut query.offset, self.offset_count()?)
                }
                _ => return Ok(()),
            };
            if slot.is_some() {
                return repeated(clause, value.offset);
            }
            *slot = Some(Box::new(value));
        }
    }

    fn offset_count(&mut self) -> Result<Expr> {
        self.advance();
        let is_plain = self.word == "("
            || matches!(self.peek(2), "row" | "rows") && self.token(1).kind != Kind::Word;
        let count = self.expression()?;
        // Before `ROWS`, an operation needs parentheses.
        if is_plain
            || !matches!(
                count.kind,
                ExprKind::Operator { .. }
                    | ExprKind::Is { .. }
                    | ExprKind::And(_)
                    | ExprKind::Or(_)
                    | ExprKind::Not(_)
            )
        {
            let _ = self.eat("row") || self.eat("rows");
        }
        Ok(count)
    }

    fn limit(&mut self) -> Result<Expr> {
        let offset = self.offset();
        if self.advance() == "limit" {
            let count = if self.eat("all") {
                Expr {
                    kind: ExprKind::Null,
                    offset,
                }
            } else {
                self.expression()?
            };
            if self.word == "," {
                return fail(SYNTAX_ERROR, "LIMIT #,# syntax is not supported", offset);
            }
            return Ok(count);
        }
        self.either("first", "next")?;
        let outer = self.enter(1)?;
        let is_number = matches!(self.token(1).kind, Kind::Integer | Kind::Decimal);
        let count = match (self.word, self.peek(1)) {
            ("row" | "rows", "only" | "with") => Expr {
                kind: ExprKind::Integer(1),
                offset,
            },
            ("+" | "-", _) if is_number => match self.advance() {
                "-" => negate(self.primary()?, offset),
                _ => self.primary()?,
            },
            _ => self.primary()?,
        };
        self.leave(outer);
        self.either("row", "rows")?;

        Ok(count)
    }

    fn locked_table(&mut self) -> Result<Name> {
        let name = self.name()?;
        if self.word == "." {
            return fail(
                SYNTAX_ERROR,
                "FOR UPDATE must specify unqualified relation names",
                name.offset,
            );
        }
        Ok(name)
    }

    /// Appends the clauses like `FOR UPDATE`, and says whether there were any.
    fn locking(&mut self, clauses: &mut Vec<Locking>) -> Result<bool> {
        if self.word != "for" || self.eat_all("for read only") {
            return Ok(false);
        }
        while self.eat("for") {
            let strength = if self.eat("update") {
                LockStrength::Update
            } else if self.clause("no", "key update")? {
                LockStrength::NoKeyUpdate
            } else if self.clause("key", "share")? {
                LockStrength::KeyShare
            } else {
                self.expect("share")?;
                LockStrength::Share
            };
            let tables = self
                .after("of", |parser| parser.list(Self::locked_table))?
                .unwrap_or_default();
            let wait = if self.eat("nowait") {
                LockWait::NoWait
            } else if self.clause("skip", "locked")? {
                LockWait::SkipLocked
            } else {
                LockWait::Wait
            };
            clauses.push(Locking {
                strength,
                tables,
                wait,
            });
        }
        Ok(true)
    }
}

pub(super) fn new_query(body: QueryBody) -> Box<Query> {
    let (order_by, locking) = (Vec::new(), Vec::new());
    Box::new(Query {
        with: None,
        body,
        order_by,
        limit: None,
        has_ties: false,
        offset: None,
        locking,
    })
}

fn repeated<T>(clause: &str, offset: usize) -> Result<T> {
    fail(
        SYNTAX_ERROR,
        &format!("multiple {clause} clauses not allowed"),
        offset,
    )
}
