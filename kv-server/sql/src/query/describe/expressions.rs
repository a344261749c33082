//! Prints expressions.

use flotilla_sql_syntax::ast::{self, Expr, ExprKind, FrameBound, IsTest};
use flotilla_sql_syntax::quote_identifier;
use flotilla_sql_types::{Category, Modifier, NO_MODIFIER, Type, Value, from_text, shape, to_text};

use super::{Printer, Style};
use crate::query::bind::{ColumnNote, FIELD_MARK, field_name, labels_of, node_id};
use crate::query::{Binder, Scope};
use crate::schema::{BY_OID, Space, extensions, type_object};

/// The functions that are keywords without parentheses.
const KEYWORDS: &str = "current_catalog current_date current_role current_time current_timestamp current_user localtime localtimestamp session_user user";

/// The parent of an expression. It determines the parentheses in the pretty style.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Place {
    Alone,
    Or,
    And,
    Not,
    /// An operand of `+` or `-`, on the left and on the right; then the same for `*`, `/` and `%`.
    Sum,
    SumRight,
    Product,
    ProductRight,
    Other,
}

pub(super) fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

fn not(is_negated: bool) -> &'static str {
    if is_negated { "NOT " } else { "" }
}

fn quantifier(is_all: bool) -> &'static str {
    if is_all { "ALL" } else { "ANY" }
}

impl Printer<'_> {
    /// An expression without the implicit cast of its result.
    pub(super) fn top(&mut self, expr: &Expr) -> String {
        self.bare(expr, Place::Alone)
    }

    /// A reference to a whole row, in a list that would expand a plain star.
    pub(super) fn whole_row(&mut self, expr: &Expr) -> Option<String> {
        let ty = self.type_of(expr);
        let is_whole = ty.is_composite()
            && !self.notes.columns.contains_key(&expr.offset)
            && !self.notes.variables.contains_key(&expr.offset);
        match &expr.kind {
            ExprKind::Column(names) if is_whole && self.style != Style::Stored => Some(format!(
                "{}.*::{}",
                quote_identifier(names.last()?),
                self.type_name(ty, NO_MODIFIER)
            )),
            _ => None,
        }
    }

    pub(super) fn argument(&mut self, expr: &Expr) -> String {
        self.operand(expr, Place::Alone)
    }

    fn arguments(&mut self, exprs: &[Expr]) -> String {
        self.list(exprs, ", ", Self::argument)
    }

    fn operand(&mut self, expr: &Expr, place: Place) -> String {
        match self.notes.casts.get(&node_id(expr)) {
            // A composite value needs no cast to `record`, and would lose its type by one.
            Some(ty) if ty.element().unwrap_or(*ty) == Type::RECORD => self.bare(expr, place),
            Some(ty) if self.style != Style::Stored && self.type_of(expr) != Type::UNKNOWN => {
                self.converted(expr, *ty, NO_MODIFIER)
            }
            None if self.style != Style::Stored
                && self.notes.domains.contains(&node_id(expr))
                && !matches!(place, Place::Alone) =>
            {
                self.converted(expr, self.type_of(expr), NO_MODIFIER)
            }
            _ => self.bare(expr, place),
        }
    }

    fn type_of(&self, expr: &Expr) -> Type {
        self.notes
            .types
            .get(&node_id(expr))
            .copied()
            .unwrap_or(Type::UNKNOWN)
    }

    /// The type of an expression after its implicit cast.
    fn target_of(&self, expr: &Expr) -> Type {
        self.notes
            .casts
            .get(&node_id(expr))
            .copied()
            .unwrap_or(self.type_of(expr))
    }

    pub(super) fn type_name(&mut self, ty: Type, modifier: Modifier) -> String {
        let (element, brackets) = ty
            .element()
            .filter(|_| !ty.is_vector() && self.catalog.domain(ty, modifier).is_none())
            .map_or((ty, ""), |element| (element, "[]"));
        let object = type_object(ty, modifier);
        self.uses.extend(object.or(extensions::of_type(ty)));
        if let (Some(oid), Style::Stored) = (object, self.style) {
            return format!("{BY_OID}.\"{oid}\"{brackets}");
        }
        match element {
            Type::CITEXT if self.style == Style::Stored => format!("{BY_OID}.citext{brackets}"),
            // `character` alone has the length 1.
            Type::BPCHAR if modifier == NO_MODIFIER => format!("bpchar{brackets}"),
            Type::BIT if modifier == NO_MODIFIER => format!("\"bit\"{brackets}"),
            _ => self.catalog.format_type(ty, modifier),
        }
    }

    fn converted(&mut self, expr: &Expr, ty: Type, modifier: Modifier) -> String {
        let (value, ty) = (self.bare(expr, Place::Other), self.type_name(ty, modifier));
        match self.style {
            Style::Pretty if !matches!(expr.kind, ExprKind::Cast { .. }) => {
                format!("{value}::{ty}")
            }
            _ => format!("({value})::{ty}"),
        }
    }

    fn constant(&mut self, ty: Type, value: &Value) -> String {
        // The stored forms of such elements have no dimensions.
        let is_indirect = self.style == Style::Stored
            && ty
                .element()
                .is_some_and(|it| it.needs_catalog() || it.is_composite());
        let has_bounds = shape::lower_bounds(value).iter().any(|it| *it != 1);
        if let Some(rows) = shape::rows(value).filter(|_| is_indirect && !has_bounds) {
            let rows: Vec<_> = rows.iter().map(|row| self.constant(ty, row)).collect();
            return format!("ARRAY[{}]", rows.join(", "));
        }
        let (text, name) = (
            to_text(ty, value, self.types),
            self.type_name(ty, NO_MODIFIER),
        );
        match (value, self.style) {
            (Value::Null, _) => format!("NULL::{name}"),
            (_, Style::Stored) if ty.element().is_some_and(Type::is_oid_alias) => {
                let oids = value.as_array().unwrap_or_default().iter();
                let objects = oids.filter_map(|oid| self.catalog.object(oid.as_int()? as u32));
                self.uses.extend(objects.map(|object| object.oid()));
                let numbers = to_text(Type::INT8.array().unwrap_or(ty), value, self.types);
                format!("'{numbers}'::{name}")
            }
            _ if has_bounds => format!("{}::{name}", quoted(&text)),
            (_, Style::Stored) if ty.element().unwrap_or(ty).is_enum() => {
                let ranks = value
                    .as_array()
                    .unwrap_or(std::slice::from_ref(value))
                    .iter();
                let ranks: Vec<_> = ranks
                    .map(|rank| {
                        rank.as_int()
                            .map_or("NULL".to_owned(), |rank| rank.to_string())
                    })
                    .collect();
                format!("{BY_OID}.\"{}\"({})", ty.0, ranks.join(", "))
            }
            (_, Style::Stored) if self.is_unstable_composite(ty) => {
                // The objects that the fields' types name are dependencies of the composite type.
                let known = self.uses.clone();
                let text = self.constructor(ty, value);
                let is_type = |oid: u32| {
                    self.catalog
                        .object(oid)
                        .is_some_and(|it| it.space() == Space::Types)
                };
                self.uses
                    .retain(|oid| known.contains(oid) || !is_type(*oid));
                // The one argument marks a constant, and older members give it the same value.
                format!("COALESCE({text})")
            }
            (Value::Int(oid), Style::Stored) if ty.is_oid_alias() => {
                self.uses
                    .extend(self.catalog.object(*oid as u32).map(|object| object.oid()));
                format!("'{oid}'::{name}")
            }
            (Value::Bool(value), _) => value.to_string(),
            (Value::Int(0..), _) if ty == Type::INT4 => text,
            (Value::Numeric(_), _) if text.contains('.') && !text.starts_with('-') => text,
            _ => format!("{}::{name}", quoted(&text)),
        }
    }

    /// Whether the text of a composite value, or of an array of those, can change its meaning by a rename or a setting.
    fn is_unstable_composite(&self, ty: Type) -> bool {
        let table = self.catalog.composite(ty.element().unwrap_or(ty));
        table.is_some_and(|table| {
            table.live_columns().any(|(_, field)| {
                let element = field.ty.element().unwrap_or(field.ty);
                element.is_named()
                    || element.category() == Category::DateTime
                    || self.is_unstable_composite(element)
            })
        })
    }

    /// The stored form of a value as `ROW` and `ARRAY` of its parts.
    fn constructor(&mut self, ty: Type, value: &Value) -> String {
        let name = self.type_name(ty, NO_MODIFIER);
        match (value, ty.element()) {
            (Value::Record(record), _) => {
                let fields = record.shape.iter().zip(&record.values);
                let fields: Vec<_> = fields
                    .map(|(it, value)| self.constructor(it.1, value))
                    .collect();
                format!("ROW({})::{name}", fields.join(", "))
            }
            _ if shape::is_shaped(value) => self.constant(ty, value),
            (Value::Array(all), Some(element))
                if element.is_composite() || element.is_oid_alias() =>
            {
                let all: Vec<_> = all.iter().map(|it| self.constructor(element, it)).collect();
                format!("ARRAY[{}]::{name}", all.join(", "))
            }
            (Value::Null, _) => self.constant(ty, value),
            _ if ty.element().unwrap_or(ty).is_named() => self.constant(ty, value),
            _ => {
                let mut exact = self.types.clone();
                exact.extra_float_digits = 1;
                format!("{}::{name}", quoted(&to_text(ty, value, &exact)))
            }
        }
    }

    /// The literal that [`Self::constant`] has stored as a constructor.
    fn constructed(&mut self, expr: &Expr) -> Option<String> {
        let ty = self.type_of(expr);
        if self.style == Style::Stored || !self.is_unstable_composite(ty) {
            return None;
        }
        let mut binder = Binder::new(self.catalog, self.types, Vec::new());
        let bound = binder
            .expression(expr, &Scope::empty(), "stored expressions")
            .ok()?
            .expr;
        let is_constant = !bound.may_wait() && !bound.is_volatile();
        let value = is_constant
            .then(|| bound.eval_pure(&[], self.types))?
            .ok()?;
        Some(self.constant(ty, &value))
    }

    /// A string, as a constant of the type that its place gives it.
    fn literal(&mut self, expr: &Expr, text: &str) -> String {
        let ty = self.target_of(expr);
        let element = ty.element().unwrap_or(ty);
        // Their meaning must not change with the session's settings, or with the type of a column.
        let is_fixed = element.is_named()
            || self.is_unstable_composite(ty)
            || matches!(element.category(), Category::DateTime | Category::String);
        match from_text(ty, text, self.types) {
            Ok(value) if ty != Type::UNKNOWN && (is_fixed || self.style != Style::Stored) => {
                self.constant(ty, &value)
            }
            _ => quoted(text),
        }
    }

    fn cast(&mut self, value: &Expr, to: &ast::TypeName, place: Place) -> String {
        let (ty, modifier) = self
            .catalog
            .named_type(to)
            .unwrap_or((Type::TEXT, NO_MODIFIER));
        let is_shown = self.style != Style::Stored;
        match &value.kind {
            ExprKind::String(text) if ty == Type::INTERVAL && modifier != NO_MODIFIER => {
                format!("{}::{}", quoted(text), self.type_name(ty, modifier))
            }
            ExprKind::String(text) if is_shown && modifier != NO_MODIFIER => {
                format!("{}::{}", quoted(text), self.type_name(ty, modifier))
            }
            ExprKind::Row(_) => format!("{}::{}", self.top(value), self.type_name(ty, modifier)),
            _ if self.notes.domains.contains(&node_id(value)) => {
                self.converted(value, ty, modifier)
            }
            ExprKind::Array(elements) if elements.is_empty() => {
                format!("ARRAY[]::{}", self.type_name(ty, modifier))
            }
            _ if is_shown
                && modifier == NO_MODIFIER
                && [ty, Type::UNKNOWN].contains(&self.type_of(value))
                && !matches!(value.kind, ExprKind::Array(_)) =>
            {
                self.bare(value, place)
            }
            _ => self.converted(value, ty, modifier),
        }
    }

    pub(super) fn column(&self, note: &ColumnNote) -> String {
        if self.is_of_domain {
            return "VALUE".to_owned();
        }
        let name = quote_identifier(
            note.renamed
                .as_ref()
                .filter(|_| !self.pins_names)
                .unwrap_or(&note.name),
        );
        match note.relation.as_ref().filter(|_| self.qualifies) {
            Some(relation) => format!("{}.{name}", quote_identifier(relation)),
            None => name.into_owned(),
        }
    }

    /// The name of an operator. One of an extension may need its schema.
    fn operator(&mut self, name: &str, operand: &Expr) -> String {
        let name = name.rsplit_once('.').map_or(name, |it| it.1);
        let extension = extensions::of_overload(name, self.target_of(operand));
        self.uses.extend(extension);
        match self.catalog.member_name(extension, name) {
            qualified if qualified != name && self.style != Style::Stored => {
                format!("OPERATOR({qualified})")
            }
            _ => name.to_owned(),
        }
    }

    fn binary(&mut self, left: &Expr, name: &str, right: &Expr) -> (String, Place) {
        let name = &*self.operator(name, left);
        let (own, other) = match name {
            "+" | "-" => (Place::Sum, Place::SumRight),
            "*" | "/" | "%" => (Place::Product, Place::ProductRight),
            _ => (Place::Other, Place::Other),
        };
        let text = format!(
            "{} {name} {}",
            self.operand(left, own),
            self.operand(right, other)
        );
        (text, if own == Place::Other { Place::Not } else { own })
    }

    fn junction(&mut self, operands: &[Expr], place: Place) -> (String, Place) {
        let operands: Vec<_> = operands
            .iter()
            .map(|operand| self.bare(operand, place))
            .collect();
        (
            operands.join(if place == Place::And { " AND " } else { " OR " }),
            place,
        )
    }

    fn wrapped(&self, (text, most): (String, Place), place: Place) -> String {
        if self.style == Style::Pretty && place <= most {
            text
        } else {
            format!("({text})")
        }
    }

    fn bare(&mut self, expr: &Expr, place: Place) -> String {
        match self.operation(expr) {
            Some(operation) => self.wrapped(operation, place),
            None => self.primary(expr, place),
        }
    }

    /// The text of an operator, and the tightest place in which it needs no parentheses.
    fn operation(&mut self, expr: &Expr) -> Option<(String, Place)> {
        use ExprKind as K;
        use Place::Other;
        let text = match &expr.kind {
            K::Operator {
                name,
                left: Some(left),
                right,
            } => return Some(self.binary(left, name, right)),
            K::And(operands) => return Some(self.junction(operands, Place::And)),
            K::Or(operands) => return Some(self.junction(operands, Place::Or)),
            K::Between {
                value,
                low,
                high,
                is_negated,
                is_symmetric: false,
            } if self.style != Style::Stored => {
                let (names, word, place) = if *is_negated {
                    (["<", ">"], "OR", Place::Or)
                } else {
                    ([">=", "<="], "AND", Place::And)
                };
                let [low, high] = [(names[0], low), (names[1], high)].map(|(name, bound)| {
                    let test = self.binary(value, name, bound);
                    self.wrapped(test, place)
                });
                return Some((format!("{low} {word} {high}"), place));
            }
            K::InList {
                value,
                list,
                is_negated,
            } => return Some(self.in_list(value, list, *is_negated)),
            K::AnyArray {
                left,
                operator,
                is_all,
                array,
            } => {
                let operator = self.operator(operator, left);
                let (left, array) = (self.operand(left, Other), self.argument(array));
                return Some((
                    format!("{left} {operator} {} ({array})", quantifier(*is_all)),
                    Place::Alone,
                ));
            }
            K::Operator {
                name,
                left: None,
                right,
            } => format!("{name} {}", self.operand(right, Other)),
            K::Chain { first, links } => {
                let first = self.operand(first, Other);
                first
                    + &self.list(links, "", |printer, link| {
                        format!(
                            " {} {}",
                            link.name.rsplit_once('.').map_or(&*link.name, |it| it.1),
                            printer.operand(&link.right, Other)
                        )
                    })
            }
            K::Not(value) => format!("NOT {}", self.bare(value, Place::Not)),
            K::Is {
                value,
                test,
                is_negated,
            } => {
                let test = match test {
                    IsTest::Null => "NULL",
                    IsTest::True => "TRUE",
                    IsTest::False => "FALSE",
                    IsTest::Unknown => "UNKNOWN",
                };
                format!("{} IS {}{test}", self.bare(value, Other), not(*is_negated))
            }
            K::Distinct {
                left,
                right,
                is_negated,
            } => {
                format!(
                    "{} IS {}DISTINCT FROM {}",
                    self.operand(left, Other),
                    not(*is_negated),
                    self.operand(right, Other)
                )
            }
            K::Between {
                value,
                low,
                high,
                is_negated,
                is_symmetric,
            } => {
                let [value, low, high] =
                    [value, low, high].map(|operand| self.operand(operand, Other));
                format!(
                    "{value} {}BETWEEN {}{low} AND {high}",
                    not(*is_negated),
                    if *is_symmetric { "SYMMETRIC " } else { "" }
                )
            }
            K::Collate { value, collation } => format!(
                "{} COLLATE {}",
                self.bare(value, Other),
                quote_identifier(collation)
            ),
            _ => return None,
        };
        Some((text, Place::Not))
    }

    fn in_list(&mut self, value: &Expr, list: &[Expr], is_negated: bool) -> (String, Place) {
        let name = if is_negated { "<>" } else { "=" };
        let (ty, left) = (self.target_of(&list[0]), self.operand(value, Place::Other));
        let is_constant = |item: &Expr| {
            matches!(
                item.kind,
                ExprKind::String(_)
                    | ExprKind::Integer(_)
                    | ExprKind::Numeric(_)
                    | ExprKind::Cast { .. }
                    | ExprKind::Grouping(_)
                    | ExprKind::Call(_)
            )
        };
        let is_array = ty.array().is_some()
            && !ty.is_record()
            && list
                .iter()
                .all(|item| is_constant(item) && self.target_of(item) == ty);
        let text = match list {
            [only] if self.style != Style::Stored => return self.binary(value, name, only),
            _ if self.style == Style::Stored || !is_array => {
                format!("{left} {}IN ({})", not(is_negated), self.arguments(list))
            }
            _ => {
                let array = format!("ARRAY[{}]", self.arguments(list));
                let array = match (ty, self.style) {
                    (Type::VARCHAR, Style::Pretty) => format!("{array}::text[]"),
                    (Type::VARCHAR, _) => format!("({array})::text[]"),
                    _ => array,
                };
                format!(
                    "{left} {} {} ({array})",
                    self.operator(name, value),
                    quantifier(is_negated)
                )
            }
        };
        (text, Place::Alone)
    }

    /// An expression that needs no parentheses around it.
    fn primary(&mut self, expr: &Expr, place: Place) -> String {
        use ExprKind as K;
        let is_shown = self.style != Style::Stored;
        let dotted = |names: &[String]| {
            names
                .iter()
                .map(|name| quote_identifier(name))
                .collect::<Vec<_>>()
                .join(".")
        };
        match &expr.kind {
            K::Null if is_shown && self.target_of(expr) != Type::UNKNOWN => {
                self.constant(self.target_of(expr), &Value::Null)
            }
            K::Null => "NULL".to_owned(),
            K::Column(_) | K::Parameter(_) if self.notes.variables.contains_key(&expr.offset) => {
                self.parameter(expr).unwrap_or_default()
            }
            K::Bool(value) => value.to_string(),
            K::Integer(number) if is_shown && self.type_of(expr) != Type::UNKNOWN => {
                self.constant(self.type_of(expr), &Value::Int(*number))
            }
            K::Integer(number @ 0..) => number.to_string(),
            K::Integer(number) => format!("({number})"),
            K::Numeric(text) if !text.starts_with('-') => text.clone(),
            K::Numeric(text) if is_shown => format!("'{text}'::numeric"),
            K::Numeric(text) => format!("({text})"),
            K::String(text) => self.literal(expr, text),
            K::Column(names) => match self
                .notes
                .columns
                .get(&expr.offset)
                .and_then(|notes| notes.first())
            {
                Some(note) => self.column(note),
                None => dotted(names),
            },
            K::Star(names) => match self.notes.columns.get(&expr.offset) {
                Some(notes) if !notes.is_empty() => {
                    self.list(notes, ", ", |printer, note| printer.column(note))
                }
                _ => dotted(names) + ".*",
            },
            K::AnyQuery {
                left,
                operator,
                is_all,
                query,
            } => {
                let operator = self.operator(operator, left);
                let test = if operator == "=" && !is_all {
                    "IN".to_owned()
                } else {
                    format!("{operator} {}", quantifier(*is_all))
                };
                format!(
                    "({} {test} {})",
                    self.operand(left, Place::Other),
                    self.subquery(query)
                )
            }
            K::Exists(query) => format!("(EXISTS {})", self.subquery(query)),
            K::Subquery(query) => self.subquery(query),
            K::ArrayQuery(query) => format!("ARRAY{}", self.subquery(query)),
            K::Array(elements) => format!("ARRAY[{}]", self.arguments(elements)),
            K::Row(fields) => format!(
                "ROW({})",
                self.list(fields, ", ", |printer, field| printer
                    .whole_row(field)
                    .unwrap_or_else(|| printer.argument(field)))
            ),
            K::Subscript { value, index } => {
                format!("{}[{}]", self.container(value, false), self.top(index))
            }
            K::Slice { value, dimensions } => {
                let mut text = self.container(value, true);
                for bounds in dimensions {
                    let [low, high] = [bounds.low.as_ref(), bounds.high.as_ref()]
                        .map(|bound| bound.map(|bound| self.top(bound)).unwrap_or_default());
                    text += &format!("[{low}:{high}]");
                }
                text
            }
            K::Field { value, name } => self.field_list(value, name),
            K::AllFields(value) => self.field_list(value, "*"),
            K::Cast { value, to } => self.cast(value, to, place),
            K::Case {
                operand,
                branches,
                otherwise,
            } => self.case(expr, operand.as_deref(), branches, otherwise.as_deref()),
            K::Coalesce(values) => match &values[..] {
                [
                    only @ Expr {
                        kind: K::Cast { .. },
                        ..
                    },
                ] => self.constructed(only),
                _ => None,
            }
            .unwrap_or_else(|| format!("COALESCE({})", self.arguments(values))),
            K::Greatest(values) => format!("GREATEST({})", self.arguments(values)),
            K::Least(values) => format!("LEAST({})", self.arguments(values)),
            K::NullIf(left, right) => {
                format!("NULLIF({}, {})", self.argument(left), self.argument(right))
            }
            K::Grouping(keys) => format!("GROUPING({})", self.arguments(keys)),
            K::Call(call) => self.call(call),
            // The binder has refused the rest.
            _ => "DEFAULT".to_owned(),
        }
    }

    /// The text and the name of each field that is selected from a composite value.
    pub(super) fn fields(&mut self, value: &Expr, name: &str) -> Vec<(String, String)> {
        const NUMBERED_BYTES_MAX: usize = 58;
        let (text, given) = (self.top(value), vec![(0, field_name(name).1.to_owned())]);
        let selected = self
            .notes
            .fields
            .get(&std::ptr::from_ref(value).addr())
            .unwrap_or(&given);
        let print = |(number, name): &(usize, String)| {
            let field = match self.style {
                Style::Stored if *number > 0 && name.len() <= NUMBERED_BYTES_MAX => {
                    &format!("{number}{FIELD_MARK}{name}")
                }
                _ => name,
            };
            (
                format!("({text}).{}", quote_identifier(field)),
                name.clone(),
            )
        };
        selected.iter().map(print).collect()
    }

    fn field_list(&mut self, value: &Expr, name: &str) -> String {
        let (texts, _): (Vec<_>, Vec<_>) = self.fields(value, name).into_iter().unzip();
        texts.join(", ")
    }

    fn container(&mut self, value: &Expr, is_slice: bool) -> String {
        match value.kind {
            ExprKind::Subscript { .. } if !is_slice => self.top(value),
            ExprKind::Column(_) => self.top(value),
            _ => format!("({})", self.top(value)),
        }
    }

    fn case(
        &mut self,
        whole: &Expr,
        operand: Option<&Expr>,
        branches: &[(Expr, Expr)],
        otherwise: Option<&Expr>,
    ) -> String {
        let mut text = self.line(0) + "CASE";
        text.extend(operand.map(|operand| format!(" {}", self.top(operand))));
        self.indent += 4;
        for (test, result) in branches {
            text += &format!(
                "{}WHEN {} THEN {}",
                self.line(0),
                self.argument(test),
                self.argument(result)
            );
        }
        let otherwise = match otherwise {
            Some(value) => self.argument(value),
            None if self.style == Style::Stored => "NULL".to_owned(),
            None => self.constant(self.type_of(whole), &Value::Null),
        };
        text += &format!("{}ELSE {otherwise}", self.line(0));
        self.indent -= 4;
        text + &self.line(0) + "END"
    }

    fn call(&mut self, call: &ast::Call) -> String {
        if let Some(named) = self.notes.routines.get(&call.name.offset) {
            return self.user_call(call, named);
        }
        let (schema, name) = (call.name.schema.as_deref(), &*call.name.name);
        if let (Some(BY_OID), Ok(ty)) = (schema, name.parse().map(Type)) {
            return self.constant(ty, &labels_of(call, ty));
        }
        let overload = call
            .arguments
            .first()
            .filter(|first| first.is_plain())
            .and_then(|first| extensions::of_overload(name, self.target_of(&first.value)));
        let shown = match (
            self.catalog
                .extension_of(name)
                .flatten()
                .or(overload.and_then(|oid| self.catalog.object(oid))),
            &call.arguments[..],
        ) {
            (None, []) if KEYWORDS.split(' ').any(|keyword| keyword == name) => {
                return name.to_ascii_uppercase();
            }
            (
                None,
                [
                    ast::Argument {
                        value:
                            Expr {
                                kind: ExprKind::String(field),
                                ..
                            },
                        ..
                    },
                    source,
                ],
            ) if name == "extract" && field.bytes().all(|b| b.is_ascii_lowercase()) => {
                return format!("EXTRACT({field} FROM {})", self.argument(&source.value));
            }
            (Some(extension), _) => {
                self.uses.insert(extension.oid());
                let is_found =
                    self.style == Style::Stored || self.catalog.path.contains(&extension.schema());
                if is_found {
                    name.to_owned()
                } else {
                    self.catalog.qualified(extension.schema(), name)
                }
            }
            _ if schema == Some("information_schema") => format!("information_schema.{name}"),
            _ => quote_identifier(name).into_owned(),
        };
        let arguments = if call.is_star {
            "*".to_owned()
        } else {
            self.call_arguments(&call.arguments)
        };
        let order = if call.order_by.is_empty() {
            String::new()
        } else if call.is_within_group {
            format!(") WITHIN GROUP (ORDER BY {}", self.order(&call.order_by))
        } else {
            format!(" ORDER BY {}", self.order(&call.order_by))
        };
        let mut text = format!(
            "{shown}({}{arguments}{order})",
            if call.is_distinct { "DISTINCT " } else { "" }
        );
        text.extend(
            call.filter
                .as_ref()
                .map(|filter| format!(" FILTER (WHERE {})", self.top(filter))),
        );
        text.extend(call.over.as_ref().map(|window| match &**window {
            ast::Window {
                base: Some(name),
                order_by,
                frame: None,
                ..
            } if order_by.is_empty() => format!(" OVER {}", quote_identifier(&name.text)),
            _ => format!(" OVER {}", self.window(window)),
        }));
        text
    }

    fn order(&mut self, items: &[ast::OrderItem]) -> String {
        self.list(items, ", ", |printer, item| {
            printer.top(&item.expr) + direction(item.is_descending, item.nulls_first)
        })
    }

    pub(super) fn window(&mut self, window: &ast::Window) -> String {
        let mut parts: Vec<String> = window
            .base
            .iter()
            .map(|name| quote_identifier(&name.text).into_owned())
            .collect();
        if !window.partition_by.is_empty() {
            parts.push(format!(
                "PARTITION BY {}",
                self.list(&window.partition_by, ", ", Self::top)
            ));
        }
        if !window.order_by.is_empty() {
            parts.push(format!("ORDER BY {}", self.order(&window.order_by)));
        }
        if let Some(frame) = &window.frame {
            let [start, end] = [&frame.start, &frame.end].map(|bound| match bound {
                FrameBound::UnboundedPreceding => "UNBOUNDED PRECEDING".to_owned(),
                FrameBound::Preceding(distance) => self.top(distance) + " PRECEDING",
                FrameBound::CurrentRow => "CURRENT ROW".to_owned(),
                FrameBound::Following(distance) => self.top(distance) + " FOLLOWING",
                FrameBound::UnboundedFollowing => "UNBOUNDED FOLLOWING".to_owned(),
            });
            parts.push(format!(
                "{} BETWEEN {start} AND {end}",
                ["ROWS", "RANGE", "GROUPS"][frame.unit as usize]
            ));
            let excluded = ["", "EXCLUDE CURRENT ROW", "EXCLUDE GROUP", "EXCLUDE TIES"]
                [frame.exclusion as usize];
            parts.extend((!excluded.is_empty()).then(|| excluded.to_owned()));
        }
        format!("({})", parts.join(" "))
    }
}

/// The words after a sort key.
pub(super) fn direction(is_descending: bool, nulls_first: bool) -> &'static str {
    match (is_descending, nulls_first) {
        (false, false) => "",
        (false, true) => " NULLS FIRST",
        (true, true) => " DESC",
        (true, false) => " DESC NULLS LAST",
    }
}
