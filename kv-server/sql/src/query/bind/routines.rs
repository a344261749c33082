//! Calls of the functions and procedures that users have created, and of the built-in ones that are defined in SQL.
//!
//! A stored definition names a user's function `pg_oid."OID".name`. Its other names mean built-in functions, whatever is created later.
//! A call whose arguments have a collation starts with [`COLLATED`] instead. Earlier releases passed no collation, and their indexes rely on that.

use std::sync::Arc;

use flotilla_sql_syntax::ast::{self, Argument, ExprKind};
use flotilla_sql_types::cast::Coercion;
use flotilla_sql_types::composite::record;
use flotilla_sql_types::functions::{self, Volatility};
use flotilla_sql_types::{
    Error, Modifier, NO_MODIFIER, Result, Shape, Type, Value, code, reference,
};

use super::call::{ARGUMENTS_MAX, NOT_PLAIN, check_plain, returns_set, types_of};
use super::collation::is_collatable;
use super::overloads::{Candidate, Elements, keep_best};
use super::query::{check_column_count, computed_column};
use super::{Binder, Collation, OutputColumn, RowType, Scope, Typed, fail, unsupported};
use crate::query::logical::Query;
use crate::query::plan::{Expr, Op, SetCall, SetFunction};
use crate::schema::keys::FIRST_OID;
use crate::schema::routine::{TRIGGER, polymorphism};
use crate::schema::system::defined;
use crate::schema::{BY_OID, FoundRoutine, Privileges};
use crate::txn::RoutineCall;

pub(crate) const COLLATED: &str = "pg_oid_collated";

type Fields = (Shape, Vec<Modifier>);

pub(crate) struct BoundCall {
    pub(crate) call: RoutineCall,
    /// Those of the input parameters.
    pub(crate) arguments: Vec<Expr>,
    /// For each output parameter of a procedure, the statement's parameter that is its whole argument.
    pub(crate) outputs: Vec<Option<usize>>,
    /// That of the result.
    collation: Collation,
}

fn check_names(arguments: &[Argument]) -> Result<()> {
    if arguments.len() > ARGUMENTS_MAX {
        return Err(Error::new(
            code::TOO_MANY_ARGUMENTS,
            format!("cannot pass more than {ARGUMENTS_MAX} arguments to a function"),
        ));
    }
    for (at, argument) in arguments.iter().enumerate() {
        let mut earlier = arguments[..at].iter().filter_map(|it| it.name.as_deref());
        let problem = match argument.name.as_deref() {
            None if earlier.next().is_some() => {
                "positional argument cannot follow named argument".to_owned()
            }
            Some(name) if earlier.any(|it| it == name) => {
                format!("argument name \"{name}\" used more than once")
            }
            _ => continue,
        };
        return fail(code::SYNTAX_ERROR, problem, argument.value.offset);
    }
    Ok(())
}

fn is_stored(call: &ast::Call) -> bool {
    matches!(call.name.database.as_deref(), Some(BY_OID | COLLATED))
}

fn is_built_in(found: &FoundRoutine<'_>) -> bool {
    found.0.oid < FIRST_OID
}

impl<'a> Binder<'a> {
    fn routines_for(&self, name: &ast::QualifiedName) -> Vec<FoundRoutine<'a>> {
        match (name.database.as_deref(), name.schema.as_deref()) {
            (Some(BY_OID | COLLATED), Some(oid)) => {
                Vec::from_iter(oid.parse().ok().and_then(|oid| self.catalog.routine(oid)))
            }
            (_, schema) => {
                let is_system = matches!(schema, None | Some("pg_catalog" | "information_schema"));
                let mut all = Vec::from_iter(defined(&name.name).filter(|_| is_system));
                if !self.is_in_definition {
                    all.extend(self.catalog.routines(schema, &name.name));
                }
                all
            }
        }
    }

    pub(crate) fn may_return_set(&self, call: &ast::Call) -> bool {
        returns_set(call)
            || self
                .routines_for(&call.name)
                .iter()
                .any(|it| it.1.returns_set)
    }

    /// `None` leaves the call to the built-in functions.
    fn routine_call(
        &mut self,
        call: &ast::Call,
        is_procedure: bool,
    ) -> Result<Option<Box<BoundCall>>> {
        let mut found = self.routines_for(&call.name);
        let arguments = &call.arguments;
        // Otherwise each call of another form would bind its arguments twice.
        found.retain(|it| !is_built_in(it) || Candidate::of(*it, arguments).is_some());
        let has_names = arguments.iter().any(|it| it.name.is_some());
        if found.is_empty() && !is_procedure && !has_names {
            return Ok(None);
        }
        check_names(arguments)?;
        let mut values = Vec::with_capacity(arguments.len());
        for argument in arguments {
            values.push(self.bind(&argument.value)?);
        }
        values.iter_mut().for_each(|value| self.refresh(value));
        let candidates = found
            .into_iter()
            .filter_map(|it| Candidate::of(it, arguments))
            .collect();
        let chosen = self
            .choose_routine(call, candidates, &values, is_procedure)
            .map_err(|error| error.at(call.name.offset))?;
        chosen.map_or(Ok(None), |chosen| self.pass_arguments(call, chosen, values))
    }

    fn choose_routine(
        &self,
        call: &ast::Call,
        mut all: Vec<Candidate<'a>>,
        values: &[Typed],
        is_procedure: bool,
    ) -> Result<Option<Candidate<'a>>> {
        let (name, schema, has_marks) = (
            &*call.name.name,
            call.name.schema.as_deref(),
            !call.arguments.iter().all(Argument::is_plain),
        );
        if !is_stored(call) {
            self.catalog.check_database(&call.name)?;
            schema
                .map(|schema| self.catalog.schema(schema))
                .transpose()?;
        }
        if Self::is_native(name, &types_of(values)) {
            all.retain(|it| !it.found.as_ref().is_some_and(is_built_in));
        }
        if schema.is_none_or(|it| it == "pg_catalog") && !has_marks {
            let defined = Vec::from_iter(all.iter().filter_map(|it| Some(it.found?.0.oid)));
            all.extend(Candidate::built_in(name, values.len(), &defined));
        }
        keep_best(self.catalog, &mut all, values)?;
        let noun = if is_procedure {
            "procedure "
        } else {
            "function "
        };
        let (code, noun, problem) = match &all[..] {
            [only] if only.found.is_some_and(|it| it.1.is_procedure) == is_procedure => {
                return Ok(all.pop());
            }
            [_] if is_procedure => (code::WRONG_OBJECT_TYPE, "", "is not a procedure"),
            [_] => (code::WRONG_OBJECT_TYPE, "", "is a procedure"),
            _ if !has_marks && !is_procedure && all.iter().all(|it| it.found.is_none()) => {
                return Ok(None);
            }
            [] if has_marks && !reference::functions_named(name).is_empty() => {
                return Err(Error::unsupported(NOT_PLAIN));
            }
            [] => (code::UNDEFINED_FUNCTION, noun, "does not exist"),
            _ => (code::AMBIGUOUS_FUNCTION, noun, "is not unique"),
        };
        let shown = |(argument, value): (&Argument, &Typed)| match &argument.name {
            Some(name) => format!("{name} => {}", value.ty),
            None => value.ty.to_string(),
        };
        let list: Vec<_> = call.arguments.iter().zip(values).map(shown).collect();
        let qualifier = schema
            .map(|schema| format!("{schema}."))
            .unwrap_or_default();
        Err(Error::new(
            code,
            format!("{noun}{qualifier}{name}({}) {problem}", list.join(", ")),
        ))
    }

    /// Adds the defaults, converts the values, and puts them in the order of the parameters.
    fn pass_arguments(
        &mut self,
        call: &ast::Call,
        mut chosen: Candidate<'a>,
        mut values: Vec<Typed>,
    ) -> Result<Option<Box<BoundCall>>> {
        let (Some((named, routine)), offset) = (chosen.found, call.name.offset) else {
            return Ok(None);
        };
        if !self.is_in_definition && named.oid >= FIRST_OID {
            self.catalog.require(named.schema, Privileges::USAGE)?;
        }
        check_plain(call, offset)?;
        if call.over.is_some() || call.is_within_group {
            return fail(
                code::WRONG_OBJECT_TYPE,
                format!(
                    "{} is not a window function nor an aggregate function",
                    named.name
                ),
                offset,
            );
        } else if routine.result.0 == TRIGGER {
            return Err(Error::new(
                code::FEATURE_NOT_SUPPORTED,
                "trigger functions can only be called as triggers",
            ));
        }
        for (value, ty) in values.iter_mut().zip(&chosen.types) {
            self.collate_as(value, *ty);
        }
        let has_collation = (values.iter().zip(&chosen.types))
            .any(|(value, ty)| is_collatable(polymorphism(ty.0).map_or(ty.0, |_| value.ty)));
        let mut collation = match call.name.database.as_deref() {
            Some(BY_OID) => Collation::DEFAULT,
            _ => self.common_collation(&values)?,
        };
        for (position, parameter) in routine.parameters.iter().enumerate() {
            if let Some(default) = parameter
                .default
                .as_ref()
                .filter(|_| !chosen.positions.contains(&position))
            {
                let mut value = self.domain_expression(default, &Scope::empty())?;
                if polymorphism(parameter.ty.0).is_none() {
                    value = Typed::new(
                        self.coerce(value, parameter.ty.0, "DEFAULT")?,
                        parameter.ty.0,
                        offset,
                    );
                }
                values.push(Typed { offset, ..value });
                chosen.positions.push(position);
                chosen.types.push(parameter.ty);
            }
        }
        let mismatch = || {
            Error::new(
                code::DATATYPE_MISMATCH,
                "arguments declared polymorphic are not all alike",
            )
        };
        let elements = Elements::deduce(&chosen.types, &values).ok_or_else(mismatch)?;
        let (mut operands, mut sources) = (
            vec![Vec::new(); routine.parameters.len()],
            vec![None; routine.parameters.len()],
        );
        for ((value, position), ty) in values.into_iter().zip(chosen.positions).zip(chosen.types) {
            if let Expr::Parameter(number) = value.expr {
                sources[position] = Some(number);
            }
            operands[position].push(
                self.convert_and_fit(value, elements.resolve(ty)?, Coercion::Assignment)?
                    .ok_or_else(mismatch)?,
            );
        }
        let mut arguments = Vec::new();
        for (given, parameter) in operands
            .into_iter()
            .zip(&routine.parameters)
            .filter(|it| it.1.mode.is_input())
        {
            match chosen.collects && parameter.repeated().is_some() {
                true => arguments.push(self.apply(Op::Array, given)),
                false => arguments.extend(given),
            }
        }
        if routine.volatility == Volatility::Volatile {
            (self.volatile_calls, self.has_side_effects) = (self.volatile_calls + 1, true);
            self.sees_writes |= self.catalog.sees_writes(named.oid);
        }
        if let Some(notes) = self.notes.as_mut().filter(|_| named.oid >= FIRST_OID) {
            notes.routines.insert(offset, named.clone());
            notes
                .collated
                .extend((collation != Collation::DEFAULT).then_some(offset));
            if chosen.collects {
                notes.variadic.insert(offset, arguments.len() - 1);
            }
        }
        let outputs = routine.outputs().map(|it| sources[it.0]).collect();
        let mut call = RoutineCall::new((named, routine), &|ty| elements.resolve(ty))?;
        call.collation = collation
            .name()
            .filter(|_| self.may_depend_on_collation(routine));
        call.has_collation = has_collation;
        if !has_collation {
            collation = self.type_collation(call.result.1);
        }
        Ok(Some(Box::new(BoundCall {
            call,
            collation,
            arguments,
            outputs,
        })))
    }

    fn with_fields(&mut self, (shape, modifiers): &Fields, offset: usize) -> Typed {
        let fields = (shape.iter().zip(modifiers))
            .map(|(field, modifier)| (field.0.clone(), *modifier, self.type_collation(*modifier)))
            .collect();
        self.shaped(
            Expr::Held,
            RowType {
                shape: shape.clone(),
                fields,
            },
            offset,
        )
    }

    /// The result of a call, without its expression.
    fn result_of(&mut self, call: &RoutineCall, offset: usize) -> Typed {
        match &call.fields {
            Some(fields) => self.with_fields(fields, offset),
            None => Typed {
                modifier: call.result.1,
                ..Typed::new(Expr::Held, call.result.0, offset)
            },
        }
    }

    fn variadic_built_in(&mut self, call: &ast::Call, offset: usize) -> Result<Option<Typed>> {
        if call.arguments.iter().all(Argument::is_plain) {
            return Ok(None);
        }
        let (name, mut values) = (&*call.name.name, Vec::new());
        for argument in &call.arguments {
            values.push(self.bind(&argument.value)?);
        }
        if reference::functions_named(name).is_empty()
            || !matches!(call.name.schema.as_deref(), None | Some("pg_catalog"))
            || call.over.is_some()
        {
            self.choose_routine(call, Vec::new(), &values, false)
                .map_err(|error| error.at(offset))?;
        }
        check_plain(call, offset)?;
        let function =
            functions::variadic(name, &types_of(&values)).map_err(|error| error.at(offset))?;
        self.call_function(function, values, offset).map(Some)
    }

    /// Binds `t.name` as `name(t)`, if a user's function of that name takes the row.
    pub(super) fn computed_field(
        &mut self,
        qualifier: &[String],
        name: &str,
        offset: usize,
    ) -> Result<Option<Typed>> {
        let name = ast::QualifiedName {
            database: None,
            schema: None,
            name: name.to_owned(),
            offset,
        };
        if qualifier.is_empty() || self.routines_for(&name).iter().all(is_built_in) {
            return Ok(None);
        }
        let arguments = vec![Argument::plain(ast::Expr {
            kind: ExprKind::Star(qualifier.to_vec()),
            offset,
        })];
        let call = ast::Call {
            name,
            arguments,
            is_star: false,
            is_within_group: false,
            is_distinct: false,
            order_by: Vec::new(),
            filter: None,
            over: None,
        };
        match self.user_call(&call, offset) {
            Err(error) if error.code == code::UNDEFINED_FUNCTION => Ok(None),
            Ok(Some(_)) if self.notes.is_some() => unsupported(
                "calling a function with the syntax of a column in a definition",
                offset,
            ),
            result => result,
        }
    }

    /// Binds a call in an expression, unless it is a plain call of a built-in function.
    pub(super) fn user_call(&mut self, call: &ast::Call, offset: usize) -> Result<Option<Typed>> {
        let Some(bound) = self.routine_call(call, false)? else {
            return self.variadic_built_in(call, offset);
        };
        let (result, call) = (self.result_of(&bound.call, offset), Arc::new(bound.call));
        let expr = match call.routine.returns_set {
            true => self.add_set(
                SetCall {
                    function: SetFunction::Routine(call),
                    arguments: bound.arguments,
                    shape: None,
                },
                offset,
            )?,
            false => Expr::Apply(Op::Routine(call), bound.arguments),
        };
        Ok(Some(Typed { expr, ..result }.collated(bound.collation)))
    }

    /// Binds the statement `CALL`.
    pub(crate) fn procedure_call(&mut self, call: &ast::Call) -> Result<Box<BoundCall>> {
        self.enter(Scope::empty(), "CALL arguments");
        let bound = self
            .routine_call(call, true)?
            .ok_or_else(|| Error::internal("CALL has found a built-in function"))?;
        self.leave();
        if self.has_subqueries {
            return Err(Error::new(
                code::FEATURE_NOT_SUPPORTED,
                "cannot use subquery in CALL argument",
            ));
        }
        Ok(bound)
    }

    fn defined_fields(&self, names: &[ast::Name], types: &[ast::TypeName]) -> Result<Fields> {
        check_column_count(names.len())?;
        let (mut shape, mut modifiers) = (Vec::<(String, Type)>::new(), Vec::new());
        for (name, ty) in names.iter().zip(types) {
            if shape.iter().any(|it| it.0 == name.text) {
                return Err(Error::new(
                    code::DUPLICATE_COLUMN,
                    format!("column name \"{}\" specified more than once", name.text),
                ));
            }
            let (ty, modifier) = self.catalog.named_type(ty)?;
            if ty == Type::UNKNOWN {
                return Err(Error::new(
                    code::INVALID_TABLE_DEFINITION,
                    format!("column \"{}\" has pseudo-type unknown", name.text),
                ));
            }
            shape.push((name.text.clone(), ty));
            modifiers.push(modifier);
        }
        Ok((shape.into(), modifiers))
    }

    /// Binds a call in `FROM` if it means a user's function, or has a column definition list. Its one column can be a record.
    pub(super) fn routine_rows(
        &mut self,
        expr: &ast::Expr,
        name: &str,
        columns: &[ast::Name],
        column_types: &[ast::TypeName],
    ) -> Result<Option<(Query, OutputColumn)>> {
        let defined = match column_types {
            [] => None,
            _ => Some(self.defined_fields(columns, column_types)?),
        };
        let ExprKind::Call(call) = &expr.kind else {
            return defined.map_or(Ok(None), |_| {
                unsupported("a column definition list for this expression", expr.offset)
            });
        };
        self.enter(Scope::empty(), "functions in FROM");
        let rows = match (self.routine_call(call, false)?, defined) {
            (None, None) => None,
            (None, Some(fields)) => {
                let modifier = self.with_fields(&fields, expr.offset).modifier;
                Some((
                    self.json_rows(call, &fields)?,
                    computed_column(name, Type::RECORD, modifier),
                ))
            }
            (Some(mut bound), defined) => {
                let is_open = bound.call.result.0 == Type::RECORD && bound.call.fields.is_none();
                if is_open != defined.is_some() {
                    let rule = if is_open { "required" } else { "only allowed" };
                    return fail(
                        code::SYNTAX_ERROR,
                        format!(
                            "a column definition list is {rule} for functions returning \"record\""
                        ),
                        expr.offset,
                    );
                }
                bound.call.fields = defined.or(bound.call.fields.take());
                let result = self.result_of(&bound.call, expr.offset);
                let own = bound
                    .call
                    .routine
                    .outputs()
                    .map(|it| &*it.1.name)
                    .find(|name| !name.is_empty());
                let mut column = computed_column(own.unwrap_or(name), result.ty, result.modifier);
                column.collation = result.collated(bound.collation).collation;
                let call = SetCall {
                    function: SetFunction::Routine(Arc::new(bound.call)),
                    arguments: bound.arguments,
                    shape: None,
                };
                Some((Query::Function(Box::new(call)), column))
            }
        };
        self.leave();
        Ok(rows)
    }

    /// The aliases of the columns of a function in `FROM`. A stored list for a composite type goes by position, like that of a table.
    pub(super) fn result_names(
        &mut self,
        expr: &ast::Expr,
        columns: &[OutputColumn],
        given: &[ast::Name],
    ) -> Vec<ast::Name> {
        let (ExprKind::Call(call), [result, rest @ ..]) = (&expr.kind, columns) else {
            return given.to_vec();
        };
        let (table, mut names) = (self.catalog.composite(result.ty), given.to_vec());
        if let Some(table) = table.filter(|_| is_stored(call)) {
            let (stored, ordinality) = given.split_at(given.len().saturating_sub(rest.len()));
            let added = |mut text: String| {
                while given.iter().any(|it| it.text == text) {
                    text += "_1";
                }
                ast::Name {
                    text,
                    offset: expr.offset,
                }
            };
            let live = table.live_columns().map(|(at, it)| {
                stored
                    .get(at)
                    .cloned()
                    .unwrap_or_else(|| added(it.name.clone()))
            });
            names = live.chain(ordinality.iter().cloned()).collect();
        }
        let row = self.row_type(result.ty, result.modifier);
        if let Some(notes) = self
            .notes
            .as_mut()
            .filter(|it| it.routines.contains_key(&call.name.offset))
        {
            let mut all: Vec<_> = match (table, row) {
                (Some(table), _) => table
                    .columns
                    .iter()
                    .map(|it| (!it.is_dropped).then(|| it.name.clone()))
                    .collect(),
                (None, Some(row)) => row.fields.iter().map(|it| Some(it.0.clone())).collect(),
                (None, None) => vec![Some(result.name.clone())],
            };
            all.extend(rest.iter().map(|it| Some(it.name.clone())));
            for (own, alias) in all.iter_mut().flatten().zip(&names) {
                own.clone_from(&alias.text);
            }
            notes.results.insert(expr.offset, all);
        }
        names
    }

    /// `json_to_record` and its relatives, which populate a record of nulls.
    fn json_rows(&mut self, call: &ast::Call, (shape, _): &Fields) -> Result<Query> {
        let (name, offset) = (&*call.name.name, call.name.offset);
        let mut values = self.arguments(call, offset)?;
        let Some((kind @ ("json" | "jsonb"), form @ ("record" | "recordset"))) =
            name.split_once("_to_").filter(|_| values.len() == 1)
        else {
            functions::choose(name, &[], &types_of(&values)).map_err(|error| error.at(offset))?;
            return unsupported("a column definition list for this function", offset);
        };
        let nulls = record(shape.clone(), vec![Value::Null; shape.len()]);
        values.insert(
            0,
            Typed {
                modifier: NO_MODIFIER,
                ..Typed::new(Expr::Constant(nulls), Type::RECORD, offset)
            },
        );
        let name = format!("{kind}_populate_{form}");
        if form == "record" {
            return Ok(Query::Values(
                [vec![self.scalar(&name, values, offset)?.expr]].into(),
            ));
        }
        let function = functions::table_function(&name, &types_of(&values))?;
        let arguments = self.implicit_all(values, &function.arguments)?;
        Ok(Query::Function(Box::new(SetCall {
            function: SetFunction::Builtin(function),
            arguments,
            shape: None,
        })))
    }
}
