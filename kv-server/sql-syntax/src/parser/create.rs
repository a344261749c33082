//! `CREATE`: tables with their columns and constraints, indexes, sequences and databases.

use super::Parser;
use crate::ast::{
    ColumnDefinition, Constraint, ConstraintKind, CreateIndex, CreateTable, CreateTableAs, Expr,
    ExprKind, ForeignKey, Identity, IndexElement, Like, Name, NamedOption, OnCommit, OptionValue,
    QualifiedName, ReferentialAction, Sequence, SequenceOption, StatementKind,
};
use crate::error::{FEATURE_NOT_SUPPORTED, Result, SYNTAX_ERROR, fail};
use crate::lexer::Kind;

const LIKE_OPTIONS: &str =
    "all comments compression constraints defaults generated identity indexes statistics storage";
const DATABASE_OPTIONS: &str = "allow_connections collation_version connection_limit encoding icu_locale \
    is_template lc_collate lc_ctype locale locale_provider location oid owner strategy tablespace template";

impl Parser<'_> {
    /// Parses the text after `CREATE`.
    pub(super) fn create(&mut self) -> Result<StatementKind> {
        let replaces = self.clause("or", "replace")?;
        let has_scope = self.eat("global") || self.eat("local");
        let is_temporary = self.eat("temp") || self.eat("temporary");
        // An unlogged table may lose its rows in a crash, but need not.
        let has_prefix = is_temporary || (!has_scope && self.eat("unlogged"));
        match self.peek(0) {
            _ if has_scope && !is_temporary => self.unexpected(),
            _ if self.eat("view") => self.create_view(replaces, is_temporary),
            _ if replaces => self.other_object("CREATE"),
            _ if has_prefix && !is_temporary && self.eat("table") => self.unlogged_table(),
            _ if self.eat("table") => self.create_table(is_temporary),
            _ if self.eat("sequence") => {
                let is_conditional = self.if_not_exists()?;
                let (name, options) = (self.new_relation(is_temporary)?, self.sequence_options()?);
                Ok(StatementKind::CreateSequence(Box::new(Sequence {
                    name,
                    is_conditional,
                    options,
                })))
            }
            _ if has_prefix => self.other_object("CREATE"),
            "unique" | "index" => self.create_index(),
            _ if self.eat("database") => self.create_database(),
            _ if self.eat("schema") => self.create_schema(),
            _ if self.eat("type") => self.create_type(),
            _ if self.eat("extension") => self.create_extension(),
            _ if self.eat_all("materialized view") => {
                let (if_not_exists, name) = (self.if_not_exists()?, self.qualified_name()?);
                self.create_table_as(name, if_not_exists, true)
            }
            _ => self.other_object("CREATE"),
        }
    }

    pub(super) fn new_relation(&mut self, is_temporary: bool) -> Result<QualifiedName> {
        let mut name = self.qualified_name()?;
        if is_temporary && name.schema.get_or_insert_with(|| "pg_temp".to_owned()) != "pg_temp" {
            return fail(
                "42P16",
                "cannot create temporary relation in non-temporary schema",
                name.offset,
            );
        }
        Ok(name)
    }

    pub(super) fn if_not_exists(&mut self) -> Result<bool> {
        Ok(self.sees("if not") && self.clause("if", "not exists")?)
    }

    pub(super) fn create_table(&mut self, is_temporary: bool) -> Result<StatementKind> {
        let (if_not_exists, name) = (self.if_not_exists()?, self.new_relation(is_temporary)?);
        self.refuse("of", "CREATE TABLE OF")?;
        self.refuse("partition of", "PARTITION OF")?;
        if self.word != "(" || (self.peek(1) != ")" && matches!(self.peek(2), "," | ")")) {
            return self.create_table_as(name, if_not_exists, false);
        }
        self.advance();
        let (mut columns, mut constraints, mut likes) = (Vec::new(), Vec::new(), Vec::new());
        let mut has_more = self.word != ")";
        while has_more {
            if self.eat("like") {
                likes.push(self.like_table(columns.len())?);
            } else if self.at_table_constraint() {
                constraints.push(self.table_constraint()?);
            } else {
                columns.push(self.column_definition(&name.name, &mut constraints)?);
            }
            has_more = self.eat(",");
        }
        self.expect(")")?;
        self.refuse("inherits", "INHERITS")?;
        self.refuse("partition by", "PARTITION BY")?;
        let (options, on_commit) = self.table_options()?;
        let table = CreateTable {
            name,
            likes,
            on_commit,
            if_not_exists,
            columns,
            constraints,
            options,
        };
        Ok(StatementKind::CreateTable(Box::new(table)))
    }

    fn create_table_as(
        &mut self,
        name: QualifiedName,
        if_not_exists: bool,
        is_view: bool,
    ) -> Result<StatementKind> {
        let (columns, (options, on_commit)) = (self.optional_names()?, self.table_options()?);
        self.expect("as")?;
        self.refuse("execute", "CREATE TABLE AS EXECUTE")?;
        let query = *self.query()?;
        let with_data = self.with_data()?;
        let table = CreateTableAs {
            name,
            if_not_exists,
            columns,
            options,
            query,
            with_data,
            on_commit,
            is_view,
        };
        Ok(StatementKind::CreateTableAs(Box::new(table)))
    }

    pub(super) fn with_data(&mut self) -> Result<bool> {
        if !self.eat("with") {
            return Ok(true);
        }
        let with_data = !self.eat("no");
        self.expect("data").map(|()| with_data)
    }

    fn like_table(&mut self, position: usize) -> Result<Like> {
        let (table, mut options) = (self.qualified_name()?, Vec::new());
        while matches!(self.word, "including" | "excluding") {
            let is_included = self.advance() == "including";
            if !LIKE_OPTIONS.split(' ').any(|known| known == self.word) {
                return self.unexpected();
            }
            options.push((self.advance().to_owned(), is_included));
        }
        Ok(Like {
            table,
            position,
            options,
        })
    }

    fn table_options(&mut self) -> Result<(Vec<NamedOption>, Option<OnCommit>)> {
        self.refuse("using", "a table access method")?;
        let options = if self.clause("without", "oids")? {
            Vec::new()
        } else {
            self.storage_options()?
        };
        let on_commit = match self.clause("on", "commit")? {
            false => None,
            true if self.eat("drop") => Some(OnCommit::Drop),
            true if self.clause("delete", "rows")? => Some(OnCommit::DeleteRows),
            true => self
                .expect_all("preserve rows")
                .map(|()| Some(OnCommit::PreserveRows))?,
        };
        self.refuse("tablespace", "TABLESPACE")?;
        Ok((options, on_commit))
    }

    /// `WITH (name = value, ...)`, or nothing.
    fn storage_options(&mut self) -> Result<Vec<NamedOption>> {
        if self.eat("with") {
            self.list_in_parentheses(Self::storage_option)
        } else {
            Ok(Vec::new())
        }
    }

    pub(super) fn storage_option(&mut self) -> Result<NamedOption> {
        let mut name = self.label()?;
        if let Some(last) = self.after(".", Self::label)? {
            name.text.extend([".", &last.text]);
        }
        let value = match self.eat("=") {
            false => OptionValue::None,
            true if self.word == "operator" && self.peek(1) == "(" => {
                OptionValue::Text(self.operator_name()?)
            }
            true if self.class().is_some()
                && !matches!(self.peek(1), "," | ")")
                && self.kind() == Kind::Word =>
            {
                return self.unsupported("a type as the value of an option");
            }
            true if self.class().is_some() => OptionValue::Text(self.label()?.text),
            true if self.kind() == Kind::Operator && matches!(self.peek(1), "," | ")") => {
                OptionValue::Text(self.operator_name()?)
            }
            true => OptionValue::Text(self.setting_value()?),
        };
        Ok(NamedOption { name, value })
    }

    /// A column of `table`. Its constraints, except `NOT NULL`, are appended to `constraints`.
    pub(super) fn column_definition(
        &mut self,
        table: &str,
        constraints: &mut Vec<Constraint>,
    ) -> Result<ColumnDefinition> {
        let name = self.name()?;
        self.column_after_name(name, table, constraints)
    }

    pub(super) fn column_after_name(
        &mut self,
        name: Name,
        table: &str,
        constraints: &mut Vec<Constraint>,
    ) -> Result<ColumnDefinition> {
        let mut column = ColumnDefinition {
            name,
            ty: self.type_name()?,
            collation: None,
            is_not_null: false,
            default: None,
            identity: None,
            generated: None,
        };
        self.refuse("compression", "COMPRESSION")?;
        self.refuse("options (", "OPTIONS of a column")?;
        let mut is_nullable = false;
        loop {
            let offset = self.offset();
            let name = self.after("constraint", Self::name)?;
            let problem = match self.peek(0) {
                "check" | "unique" | "primary" | "references" => {
                    constraints.push(self.constraint(name, Some(&column.name), offset)?);
                    None
                }
                "not" | "null" => {
                    if self.eat("not") {
                        column.is_not_null = true;
                    } else {
                        is_nullable = true;
                    }
                    self.expect("null")?;
                    None
                }
                "default" | "generated" => self.column_value(&mut column)?,
                _ if name.is_some() => return self.unexpected(),
                "collate" if column.collation.is_none() => {
                    column.collation = self.after("collate", Self::catalog_name)?;
                    None
                }
                _ => return Ok(column),
            };
            let conflicts = is_nullable && (column.is_not_null || column.identity.is_some());
            if let Some(problem) =
                problem.or(conflicts.then_some("conflicting NULL/NOT NULL declarations"))
            {
                let name = &column.name.text;
                let message = format!("{problem} for column \"{name}\" of table \"{table}\"");
                return fail(SYNTAX_ERROR, &message, offset);
            }
        }
    }

    /// A default, identity or generation clause. Returns the problem if the column had one already.
    fn column_value(&mut self, column: &mut ColumnDefinition) -> Result<Option<&'static str>> {
        let repeated = if self.eat("default") {
            let default = self.stored(Self::restricted_expression)?;
            column
                .default
                .replace(default)
                .map(|_| "multiple default values specified")
        } else if self.eat_all("generated always as") && self.word == "(" {
            let generated = self.stored_in_parentheses()?;
            self.expect("stored")?;
            column
                .generated
                .replace(generated)
                .map(|_| "multiple generation clauses specified")
        } else {
            let is_always = !self.clause("generated", "by default as")?;
            let identity = self.identity(is_always)?;
            column
                .identity
                .replace(identity)
                .map(|_| "multiple identity specifications")
        };
        Ok(repeated.or(
            match (&column.default, &column.identity, &column.generated) {
                (Some(_), Some(_), _) => Some("both default and identity specified"),
                (Some(_), _, Some(_)) => Some("both default and generation expression specified"),
                (_, Some(_), Some(_)) => Some("both identity and generation expression specified"),
                _ => None,
            },
        ))
    }

    /// `IDENTITY` and its options.
    pub(super) fn identity(&mut self, is_always: bool) -> Result<Identity> {
        self.expect("identity")?;
        let mut options = Vec::new();
        if self.eat("(") {
            options.push(self.sequence_option()?);
            options.append(&mut self.sequence_options()?);
            self.expect(")")?;
        }
        Ok(Identity { is_always, options })
    }

    pub(super) fn at_table_constraint(&self) -> bool {
        matches!(
            self.word,
            "constraint" | "check" | "unique" | "primary" | "foreign"
        ) || (self.word == "exclude" && matches!(self.peek(1), "(" | "using"))
    }

    pub(super) fn table_constraint(&mut self) -> Result<Constraint> {
        let offset = self.offset();
        let name = self.after("constraint", Self::name)?;
        self.refuse("exclude", "an exclusion constraint")?;
        self.constraint(name, None, offset)
    }

    /// A constraint of `column`, or of the table.
    fn constraint(
        &mut self,
        name: Option<Name>,
        column: Option<&Name>,
        offset: usize,
    ) -> Result<Constraint> {
        let kind = if self.eat("check") {
            ConstraintKind::Check(self.stored_in_parentheses()?)
        } else if column.is_none() && self.eat_all("unique using index") {
            ConstraintKind::OfIndex(self.name()?, false)
        } else if column.is_none() && self.eat_all("primary key using index") {
            ConstraintKind::OfIndex(self.name()?, true)
        } else if self.eat("unique") {
            let nulls_not_distinct = self.nulls_not_distinct()?;
            let (columns, options) = self.key(column)?;
            ConstraintKind::Unique {
                columns,
                nulls_not_distinct,
                options,
            }
        } else if self.clause("primary", "key")? {
            let (columns, options) = self.key(column)?;
            ConstraintKind::PrimaryKey { columns, options }
        } else {
            ConstraintKind::ForeignKey(self.foreign_key(column)?)
        };
        let (is_deferrable, is_initially_deferred, is_not_valid) =
            self.constraint_attributes(column.is_none(), offset)?;
        let problem = match kind {
            ConstraintKind::Check(_) if is_deferrable => {
                "CHECK constraints cannot be marked DEFERRABLE"
            }
            ConstraintKind::Unique { .. } if is_not_valid => {
                "UNIQUE constraints cannot be marked NOT VALID"
            }
            ConstraintKind::PrimaryKey { .. } if is_not_valid => {
                "PRIMARY KEY constraints cannot be marked NOT VALID"
            }
            _ => {
                return Ok(Constraint {
                    name,
                    kind,
                    is_deferrable,
                    is_initially_deferred,
                    is_not_valid,
                    offset,
                });
            }
        };
        fail(FEATURE_NOT_SUPPORTED, problem, offset)
    }

    /// Whether a constraint is deferrable, initially deferred, and `NOT VALID`.
    pub(super) fn constraint_attributes(
        &mut self,
        may_be_invalid: bool,
        offset: usize,
    ) -> Result<(bool, bool, bool)> {
        let (mut deferrable, mut deferred, mut is_not_valid) = (None, None, false);
        loop {
            self.refuse("no inherit", "NO INHERIT")?;
            let (slot, value) = if self.eat("deferrable") {
                (&mut deferrable, true)
            } else if self.eat_all("not deferrable") {
                (&mut deferrable, false)
            } else if self.eat("initially") {
                (&mut deferred, self.either("deferred", "immediate")?)
            } else if may_be_invalid && self.eat_all("not valid") {
                is_not_valid = true;
                continue;
            } else {
                break;
            };
            if slot.replace(value) == Some(!value) {
                return fail(SYNTAX_ERROR, "conflicting constraint properties", offset);
            }
        }
        let is_initially_deferred = deferred == Some(true);
        if is_initially_deferred && deferrable == Some(false) {
            let message = "constraint declared INITIALLY DEFERRED must be DEFERRABLE";
            return fail(SYNTAX_ERROR, message, offset);
        }
        let is_deferrable = deferrable.unwrap_or(is_initially_deferred);
        Ok((is_deferrable, is_initially_deferred, is_not_valid))
    }

    fn nulls_not_distinct(&mut self) -> Result<bool> {
        if !self.eat("nulls") {
            return Ok(false);
        }
        let is_negated = self.eat("not");
        self.expect("distinct")?;
        Ok(is_negated)
    }

    /// The columns and options of a primary key or a unique constraint.
    fn key(&mut self, column: Option<&Name>) -> Result<(Vec<Name>, Vec<NamedOption>)> {
        let columns = match column {
            Some(column) => vec![column.clone()],
            None => self.list_in_parentheses(Self::name)?,
        };
        self.refuse("include (", "a constraint with INCLUDE")?;
        let options = self.storage_options()?;
        self.refuse("using index tablespace", "TABLESPACE")?;
        Ok((columns, options))
    }

    fn foreign_key(&mut self, column: Option<&Name>) -> Result<ForeignKey> {
        let columns = match column {
            Some(column) => vec![column.clone()],
            None => {
                self.expect_all("foreign key")?;
                self.list_in_parentheses(Self::name)?
            }
        };
        self.expect("references")?;
        let (table, referenced) = (self.qualified_name()?, self.optional_names()?);
        self.refuse("match partial", "MATCH PARTIAL")?;
        let is_match_full = self.eat("match") && self.either("full", "simple")?;
        let (mut on_delete, mut on_update) = (None, None);
        while (on_delete.is_none() || on_update.is_none()) && self.eat("on") {
            if on_delete.is_none() && self.eat("delete") {
                on_delete = Some(self.referential_action()?);
            } else if on_update.is_none() && self.eat("update") {
                on_update = Some(self.referential_action()?);
            } else {
                return self.unexpected();
            }
        }
        let [on_delete, on_update] =
            [on_delete, on_update].map(|action| action.unwrap_or(ReferentialAction::NoAction));
        Ok(ForeignKey {
            columns,
            table,
            referenced,
            is_match_full,
            on_delete,
            on_update,
        })
    }

    fn referential_action(&mut self) -> Result<ReferentialAction> {
        Ok(if self.clause("no", "action")? {
            ReferentialAction::NoAction
        } else if self.eat("restrict") {
            ReferentialAction::Restrict
        } else if self.either("cascade", "set")? {
            ReferentialAction::Cascade
        } else {
            let is_null = self.either("null", "default")?;
            self.refuse("(", "a column list in a referential action")?;
            if is_null {
                ReferentialAction::SetNull
            } else {
                ReferentialAction::SetDefault
            }
        })
    }

    fn create_index(&mut self) -> Result<StatementKind> {
        let is_unique = self.eat("unique");
        self.expect("index")?;
        let (is_concurrent, if_not_exists) = (self.eat("concurrently"), self.if_not_exists()?);
        let name = if if_not_exists || self.word != "on" {
            Some(self.name()?)
        } else {
            None
        };
        self.expect("on")?;
        let (table, method) = (self.relation()?, self.after("using", Self::name)?);
        let elements = self.list_in_parentheses(Self::index_element)?;
        let include = self.after("include", |parser| parser.list_in_parentheses(Self::name))?;
        let (nulls_not_distinct, options) = (self.nulls_not_distinct()?, self.storage_options()?);
        self.refuse("tablespace", "TABLESPACE")?;
        Ok(StatementKind::CreateIndex(Box::new(CreateIndex {
            name,
            table,
            is_unique,
            is_concurrent,
            if_not_exists,
            method,
            elements,
            include: include.unwrap_or_default(),
            nulls_not_distinct,
            options,
            predicate: self.after("where", |parser| parser.stored(Self::expression))?,
        })))
    }

    pub(super) fn index_element(&mut self) -> Result<IndexElement> {
        let key = if self.word == "(" {
            self.stored_in_parentheses()?
        } else if self.at_call() {
            self.stored(Self::plain_call)?
        } else {
            self.stored(|parser| {
                let Name { text, offset } = parser.name()?;
                Ok(Expr {
                    kind: ExprKind::Column(vec![text]),
                    offset,
                })
            })?
        };
        let collation = self.after("collate", Self::catalog_name)?;
        let mut operator_class = None;
        if self.at_name() {
            operator_class = Some(self.catalog_name()?);
            self.refuse("(", "an operator class with parameters")?;
        }
        let is_descending = self.is_descending();
        let nulls_first = self.nulls_first(is_descending);
        Ok(IndexElement {
            key,
            collation,
            operator_class,
            is_descending,
            nulls_first,
        })
    }

    pub(super) fn sequence_options(&mut self) -> Result<Vec<SequenceOption>> {
        let mut options = Vec::new();
        while self.kind() == Kind::Word {
            options.push(self.sequence_option()?);
        }
        Ok(options)
    }

    pub(super) fn sequence_option(&mut self) -> Result<SequenceOption> {
        Ok(match self.peek(0) {
            "logged" | "unlogged" => return self.unsupported("LOGGED or UNLOGGED for a sequence"),
            _ if self.eat("as") => SequenceOption::As(self.simple_type()?),
            _ if self.eat("cache") => SequenceOption::Cache(self.big_integer()?),
            _ if self.eat("cycle") => SequenceOption::Cycle(true),
            _ if self.eat("minvalue") => SequenceOption::MinValue(Some(self.big_integer()?)),
            _ if self.eat("maxvalue") => SequenceOption::MaxValue(Some(self.big_integer()?)),
            _ if self.eat_all("increment by") || self.eat("increment") => {
                SequenceOption::Increment(self.big_integer()?)
            }
            _ if self.eat_all("start with") || self.eat("start") => {
                SequenceOption::Start(self.big_integer()?)
            }
            _ if self.eat("restart") => {
                let has_value = self.eat("with") || self.at_number();
                SequenceOption::Restart(if has_value {
                    Some(self.big_integer()?)
                } else {
                    None
                })
            }
            _ if self.clause("owned", "by")? => SequenceOption::OwnedBy(self.owner()?),
            _ if self.clause("sequence", "name")? => SequenceOption::Name(self.qualified_name()?),
            _ => {
                self.expect("no")?;
                if self.eat("cycle") {
                    SequenceOption::Cycle(false)
                } else if self.either("minvalue", "maxvalue")? {
                    SequenceOption::MinValue(None)
                } else {
                    SequenceOption::MaxValue(None)
                }
            }
        })
    }

    pub(super) fn owner(&mut self) -> Result<Option<(QualifiedName, Name)>> {
        let (mut outermost, start) = (None, self.offset());
        // Four names and their dots.
        if self.name_length() == 7 {
            outermost = Some(self.name()?.text);
            self.advance();
        }
        let QualifiedName {
            database,
            schema,
            name,
            offset,
        } = self.qualified_name()?;
        match schema {
            Some(table) => {
                let table = QualifiedName {
                    database: outermost,
                    schema: database,
                    name: table,
                    offset: start,
                };
                Ok(Some((table, Name { text: name, offset })))
            }
            None if name == "none" => Ok(None),
            None => fail(SYNTAX_ERROR, "invalid OWNED BY option", offset),
        }
    }

    fn big_integer(&mut self) -> Result<i64> {
        let (offset, text) = (self.offset(), self.signed_number()?);
        text.parse().or_else(|_| {
            if text.contains(['.', 'e']) {
                fail(
                    "22P02",
                    &format!("invalid input syntax for type bigint: \"{text}\""),
                    offset,
                )
            } else {
                fail(
                    "22003",
                    &format!("value \"{text}\" is out of range for type bigint"),
                    offset,
                )
            }
        })
    }

    fn create_database(&mut self) -> Result<StatementKind> {
        let name = self.name()?;
        self.eat("with");
        let mut options = Vec::new();
        while !self.at_statement_end() {
            let mut name = self.name()?;
            if name.text == "connection" {
                self.expect("limit")?;
                name.text.push_str("_limit");
            }
            if !DATABASE_OPTIONS.split(' ').any(|known| known == name.text) {
                return fail(
                    SYNTAX_ERROR,
                    &format!("option \"{}\" not recognized", name.text),
                    name.offset,
                );
            }
            self.eat("=");
            let value = if self.eat("default") {
                OptionValue::None
            } else {
                OptionValue::Text(self.setting_value()?)
            };
            options.push(NamedOption { name, value });
        }
        Ok(StatementKind::CreateDatabase { name, options })
    }
}
