//! The evaluation of JSON paths. Each step passes its items to a sink one by one, so a search can stop at the first.

use std::cell::RefCell;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::moment::Moment;
use crate::jsonpath::{LAST_LEVEL, Node, Path, Step, regex_flags};
use crate::regex::{Regex, Search};
use crate::{Context, Error, Jsonb, Numeric, Result, Type, budget, code, float};

const INVALID_SUBSCRIPT: &str = "22033";
const NOT_NUMERIC: &str = "22036";
const SINGLETON_REQUIRED: &str = "22038";
const NO_ARRAY: &str = "22039";
const NO_MEMBER: &str = "2203A";
const NO_NUMBER: &str = "2203B";
const NO_OBJECT: &str = "2203C";

#[derive(Clone)]
enum Item {
    Json(Jsonb),
    Moment(Moment),
}

/// Returns whether it wants more items, as do the functions that feed it.
type Sink<'a> = &'a mut dyn FnMut(Item) -> Result<bool>;

#[derive(Clone, Copy)]
struct Scope<'a> {
    /// The values of `@` and `last`.
    current: &'a Item,
    last: i64,
    /// Whether an accessor that does not fit its item gives nothing instead of an error.
    is_lenient: bool,
}

/// One evaluation of a path.
pub(super) struct Query<'a> {
    path: &'a Path,
    root: Item,
    variables: &'a Jsonb,
    uses_zone: bool,
    cx: &'a Context,
    /// The ids of `keyvalue`, by the addresses of their objects, which it keeps alive.
    ids: RefCell<BTreeMap<usize, (i64, Jsonb)>>,
}

/// Whether an error concerns the data, so that a predicate is unknown and a silent call ignores it.
pub(super) fn is_suppressible(error: &Error) -> bool {
    error.code.starts_with("22")
}

fn suppressed<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if is_suppressible(&error) => Ok(None),
        other => other.map(Some),
    }
}

fn number(number: Numeric) -> Item {
    Item::Json(Jsonb::Number(number))
}

fn feed(all: &mut dyn Iterator<Item = &Jsonb>, sink: Sink<'_>) -> Result<bool> {
    for json in all {
        budget::spend(budget::STEP)?;
        if !sink(Item::Json(json.clone()))? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn misapplied(code: &'static str, subject: &str, wanted: &str) -> Error {
    Error::new(
        code,
        format!("jsonpath {subject} can only be applied to {wanted}"),
    )
}

impl Item {
    fn feed_children(&self, sink: Sink<'_>) -> Result<bool> {
        match self {
            Self::Json(Jsonb::Array(all)) => feed(&mut all.iter(), sink),
            Self::Json(Jsonb::Object(all)) => feed(&mut all.iter().map(|pair| &pair.1), sink),
            _ => Ok(true),
        }
    }

    fn as_array(&self) -> Option<&[Jsonb]> {
        match self {
            Self::Json(Jsonb::Array(all)) => Some(all),
            _ => None,
        }
    }

    fn as_str(&self) -> Option<&str> {
        match self {
            Self::Json(Jsonb::String(text)) => Some(text),
            _ => None,
        }
    }

    /// Counts an item that is kept in a list.
    fn counted(self) -> Result<Self> {
        let own = match &self {
            Self::Json(json) => json.owned_size(),
            Self::Moment(_) => 0,
        };
        budget::allocate(2 * size_of::<Self>() + own).map(|()| self)
    }

    fn feed_descendants(
        self,
        level: u32,
        (first, last): (u32, u32),
        sink: Sink<'_>,
    ) -> Result<bool> {
        let is_leaf = level > 0 && !matches!(self, Self::Json(Jsonb::Array(_) | Jsonb::Object(_)));
        let is_selected = level >= first || (is_leaf && (first, last) == (LAST_LEVEL, LAST_LEVEL));
        Ok((!is_selected || sink(self.clone())?)
            && (level >= last
                || self.feed_children(&mut |child| {
                    child.feed_descendants(level + 1, (first, last), sink)
                })?))
    }
}

impl Scope<'_> {
    fn mismatch(self, error: &dyn Fn() -> Error) -> Result<bool> {
        if self.is_lenient {
            Ok(true)
        } else {
            Err(error())
        }
    }
}

impl<'a> Query<'a> {
    pub(super) fn new(
        path: &'a Path,
        root: &Jsonb,
        variables: &'a Jsonb,
        uses_zone: bool,
        cx: &'a Context,
    ) -> Self {
        let query = Self {
            path,
            root: Item::Json(root.clone()),
            variables,
            uses_zone,
            cx,
            ids: RefCell::default(),
        };
        if let Jsonb::Object(pairs) = root {
            query.id_of(pairs);
        }
        query
    }

    fn scope(&self) -> Scope<'_> {
        Scope {
            current: &self.root,
            last: 0,
            is_lenient: !self.path.is_strict,
        }
    }

    pub(super) fn has_items(&self) -> Result<bool> {
        self.exists(&self.path.root, self.scope())
    }

    /// Passes on the items up to the first error.
    pub(super) fn for_each(&self, visit: &mut dyn FnMut(Jsonb) -> Result<()>) -> Result<()> {
        let sink = &mut |item: Item| {
            visit(match item.counted()? {
                Item::Json(json) => json,
                Item::Moment(moment) => moment.to_json(self.cx)?,
            })
            .map(|()| true)
        };
        self.eval(&self.path.root, self.scope(), sink).map(drop)
    }

    /// The strict mode looks at all items, to find errors.
    fn exists(&self, node: &Node, scope: Scope<'_>) -> Result<bool> {
        // Here PostgreSQL skips the items that have no sign.
        if let (Node::Sign(_, inner), false) = (node, self.path.is_strict) {
            return Ok(self
                .list(inner, true, scope)?
                .iter()
                .any(|item| matches!(item, Item::Json(Jsonb::Number(_)))));
        }
        let mut is_found = false;
        self.eval(node, scope, &mut |_| {
            is_found = true;
            Ok(self.path.is_strict)
        })?;
        Ok(is_found)
    }

    /// The lax mode takes an array for its elements.
    fn unwrap(&self, item: Item, unwraps: bool, sink: Sink<'_>) -> Result<bool> {
        if unwraps && !self.path.is_strict && item.as_array().is_some() {
            item.feed_children(sink)
        } else {
            sink(item)
        }
    }

    fn list(&self, node: &Node, unwraps: bool, scope: Scope<'_>) -> Result<Vec<Item>> {
        let mut all = Vec::new();
        let push = &mut |item: Item| {
            all.push(item.counted()?);
            Ok(true)
        };
        self.eval(node, scope, &mut |item| self.unwrap(item, unwraps, push))?;
        Ok(all)
    }

    fn eval(&self, node: &Node, scope: Scope<'_>, sink: Sink<'_>) -> Result<bool> {
        budget::spend(budget::STEP)?;
        let item = match node {
            Node::Root => self.root.clone(),
            Node::Current => scope.current.clone(),
            Node::Last => number(scope.last.into()),
            Node::Literal(json) => Item::Json(json.clone()),
            Node::Variable(name) => {
                budget::spend(name.len())?;
                let found = self.variables.get(name);
                let missing = || {
                    Error::new(
                        code::UNDEFINED_OBJECT,
                        format!("could not find jsonpath variable \"{name}\""),
                    )
                };
                Item::Json(found.ok_or_else(missing)?.clone())
            }
            Node::Access(start, steps) => {
                return self.eval(start, scope, &mut |item| {
                    self.steps(steps, item, scope, sink)
                });
            }
            Node::Sign(sign, inner) => return self.signed(sign, inner, scope, sink),
            Node::Binary(name, sides) if !node.is_predicate() => {
                number(self.arithmetic(name, sides, scope)?)
            }
            _ => Item::Json(self.test(node, scope)?.map_or(Jsonb::Null, Jsonb::Bool)),
        };
        sink(item)
    }

    fn signed(&self, sign: &str, inner: &Node, scope: Scope<'_>, sink: Sink<'_>) -> Result<bool> {
        for item in self.list(inner, true, scope)? {
            let Item::Json(Jsonb::Number(value)) = item else {
                return Err(Error::new(
                    NO_NUMBER,
                    format!("operand of unary jsonpath operator {sign} is not a numeric value"),
                ));
            };
            if !sink(number(if sign == "-" { value.neg() } else { value }))? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn arithmetic(&self, name: &str, sides: &[Node; 2], scope: Scope<'_>) -> Result<Numeric> {
        let _frame = budget::frame();
        let single = |items: Vec<Item>, side| match &items[..] {
            [Item::Json(Jsonb::Number(only))] => Ok(only.clone()),
            _ => Err(Error::new(
                SINGLETON_REQUIRED,
                format!("{side} operand of jsonpath operator {name} is not a single numeric value"),
            )),
        };
        let (left, right) = (
            self.list(&sides[0], true, scope)?,
            self.list(&sides[1], true, scope)?,
        );
        let (left, right) = (single(left, "left")?, single(right, "right")?);
        budget::spend(left.heap_size() + right.heap_size())?;
        match name {
            "+" => left.add(&right),
            "-" => left.sub(&right),
            "*" => left.mul(&right),
            "/" => left.div(&right),
            _ => left.rem(&right),
        }
    }

    fn steps(&self, steps: &[Step], item: Item, scope: Scope<'_>, sink: Sink<'_>) -> Result<bool> {
        let Some((step, rest)) = steps.split_first() else {
            return sink(item);
        };
        budget::spend(budget::STEP)?;
        let is_lenient = scope.is_lenient || matches!(step, Step::Descendants(..));
        let next = &mut |item| {
            self.steps(
                rest,
                item,
                Scope {
                    is_lenient,
                    ..scope
                },
                sink,
            )
        };
        let takes_array = matches!(
            step,
            Step::Elements(_)
                | Step::AllElements
                | Step::Descendants(..)
                | Step::Method("size" | "type")
        );
        self.unwrap(item, !takes_array, &mut |item| {
            self.step(step, item, scope, next)
        })
    }

    fn step(&self, step: &Step, item: Item, scope: Scope<'_>, sink: Sink<'_>) -> Result<bool> {
        let refuse = |code, subject, wanted| scope.mismatch(&|| misapplied(code, subject, wanted));
        // The lax mode takes any other item for an array of one element.
        let length = item
            .as_array()
            .map(<[_]>::len)
            .or((!self.path.is_strict).then_some(1));
        match (step, &item, length) {
            (Step::Member(key), Item::Json(object @ Jsonb::Object(_)), _) => {
                budget::spend(key.len())?;
                match object.get(key) {
                    Some(value) => sink(Item::Json(value.clone())),
                    None => scope.mismatch(&|| {
                        Error::new(
                            NO_MEMBER,
                            format!("JSON object does not contain key \"{key}\""),
                        )
                    }),
                }
            }
            (Step::Member(_), ..) => refuse(NO_MEMBER, "member accessor", "an object"),
            (Step::AllMembers, Item::Json(Jsonb::Object(_)), _)
            | (Step::AllElements, Item::Json(Jsonb::Array(_)), _) => item.feed_children(sink),
            (Step::AllMembers, ..) => refuse(NO_OBJECT, "wildcard member accessor", "an object"),
            (Step::AllElements, _, Some(_)) => sink(item),
            (Step::AllElements, ..) => refuse(NO_ARRAY, "wildcard array accessor", "an array"),
            (Step::Elements(subscripts), _, Some(length)) => self.elements(
                subscripts,
                &item,
                Scope {
                    last: length as i64 - 1,
                    ..scope
                },
                sink,
            ),
            (Step::Elements(_), ..) => refuse(NO_ARRAY, "array accessor", "an array"),
            (Step::Descendants(first, last), ..) => item.feed_descendants(0, (*first, *last), sink),
            (Step::Filter(condition), ..) => Ok(self.test(
                condition,
                Scope {
                    current: &item,
                    ..scope
                },
            )? != Some(true)
                || sink(item)?),
            (Step::Method("size"), _, Some(length)) => sink(number((length as i64).into())),
            (Step::Method("size"), ..) => refuse(NO_ARRAY, "item method .size()", "an array"),
            (Step::Method("keyvalue"), Item::Json(Jsonb::Object(pairs)), _) => {
                self.pairs(pairs, sink)
            }
            (Step::Method(name), ..) => sink(method(name, &item)?),
            (Step::Datetime(template), Item::Json(Jsonb::String(text)), _) => {
                sink(Item::Moment(Moment::parse(text, template.as_deref())?))
            }
            (Step::Datetime(_), ..) => {
                Err(misapplied("22031", "item method .datetime()", "a string"))
            }
        }
    }

    fn elements(
        &self,
        subscripts: &[(Node, Option<Node>)],
        item: &Item,
        scope: Scope<'_>,
        sink: Sink<'_>,
    ) -> Result<bool> {
        let invalid = |problem| {
            Error::new(
                INVALID_SUBSCRIPT,
                format!("jsonpath array subscript is {problem}"),
            )
        };
        let index = |node| {
            let _frame = budget::frame();
            match &self.list(node, false, scope)?[..] {
                [Item::Json(Jsonb::Number(only))] => only
                    .trunc(0)?
                    .to_i64()
                    .filter(|at| i32::try_from(*at).is_ok())
                    .ok_or_else(|| invalid("out of integer range")),
                _ => Err(invalid("not a single numeric value")),
            }
        };
        for (from, to) in subscripts {
            let from = index(from)?;
            let to = to.as_ref().map_or(Ok(from), index)?;
            if from < 0 || from > to || to > scope.last {
                scope.mismatch(&|| invalid("out of bounds"))?;
            }
            for at in from.max(0)..=to.min(scope.last) {
                budget::spend(budget::STEP)?;
                if !sink(
                    item.as_array()
                        .map_or_else(|| item.clone(), |all| Item::Json(all[at as usize].clone())),
                )? {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    fn id_of(&self, pairs: &Arc<[(Arc<str>, Jsonb)]>) -> i64 {
        let mut ids = self.ids.borrow_mut();
        let new = (ids.len() as i64, Jsonb::Object(pairs.clone()));
        ids.entry(Arc::as_ptr(pairs).addr()).or_insert(new).0
    }

    fn pairs(&self, pairs: &Arc<[(Arc<str>, Jsonb)]>, sink: Sink<'_>) -> Result<bool> {
        const ID_BYTES: usize = 400;
        let id = Jsonb::Number(self.id_of(pairs).into());
        budget::reserve(ID_BYTES * self.ids.borrow().len())?;
        for (key, value) in pairs.iter() {
            budget::spend(4 * budget::STEP)?;
            let fields = [
                ("id".into(), id.clone()),
                ("key".into(), Jsonb::String(key.clone())),
                ("value".into(), value.clone()),
            ];
            if !sink(Item::Json(Jsonb::Object(fields.into())))? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The value of a predicate; `None` is unknown.
    fn test(&self, node: &Node, scope: Scope<'_>) -> Result<Option<bool>> {
        let _frame = budget::frame();
        match node {
            Node::Not(inner) => Ok(self.test(inner, scope)?.map(|holds| !holds)),
            Node::IsUnknown(inner) => Ok(Some(self.test(inner, scope)?.is_none())),
            Node::Exists(inner) => suppressed(self.exists(inner, scope)),
            Node::Binary(name @ ("&&" | "||"), sides) => {
                let (decisive, left) = (Some(*name == "||"), self.test(&sides[0], scope)?);
                let right = if left == decisive {
                    left
                } else {
                    self.test(&sides[1], scope)?
                };
                Ok(if right == decisive {
                    right
                } else {
                    left.and(right)
                })
            }
            Node::Binary("starts with", sides) => {
                self.any_pair([&sides[0], &sides[1]], false, scope, &|a, b| {
                    Ok(a.as_str().zip(b.as_str()).map(|(a, b)| a.starts_with(b)))
                })
            }
            Node::Binary(name, sides) => {
                self.any_pair([&sides[0], &sides[1]], true, scope, &|a, b| {
                    self.compare(name, a, b)
                })
            }
            Node::LikeRegex(inner, pattern, flags) => {
                let regex = Regex::compile(pattern, &regex_flags(flags))?;
                self.any_pair([inner, &Node::Root], false, scope, &|item, _| {
                    item.as_str()
                        .map(|text| Search::new(regex.clone(), text, 0).is_match())
                        .transpose()
                })
            }
            _ => Err(Error::internal(
                "a JSON path has a value in place of a predicate",
            )),
        }
    }

    /// Whether any pair of items passes. An unknown pair prevails in the strict mode, and one that passes in the lax mode.
    fn any_pair(
        &self,
        sides: [&Node; 2],
        unwraps_right: bool,
        scope: Scope<'_>,
        test: &dyn Fn(&Item, &Item) -> Result<Option<bool>>,
    ) -> Result<Option<bool>> {
        let lists = self
            .list(sides[0], true, scope)
            .and_then(|left| Ok((left, self.list(sides[1], unwraps_right, scope)?)));
        let Some((left, right)) = suppressed(lists)? else {
            return Ok(None);
        };
        let (decisive, mut result) = ((!self.path.is_strict).then_some(true), Some(false));
        for a in &left {
            for b in &right {
                budget::spend(budget::STEP + a.as_str().map_or(0, str::len))?;
                match test(a, b)? {
                    Some(false) => {}
                    other if other == decisive => return Ok(other),
                    other => result = other,
                }
            }
        }
        Ok(result)
    }

    fn compare(&self, name: &str, a: &Item, b: &Item) -> Result<Option<bool>> {
        let order = match (a, b) {
            (Item::Moment(a), Item::Moment(b)) => a.compare(b, self.uses_zone, self.cx)?,
            (Item::Json(a), Item::Json(b)) if a.rank() == b.rank() => {
                (!matches!(a, Jsonb::Array(_) | Jsonb::Object(_))).then(|| a.cmp(b))
            }
            (Item::Json(Jsonb::Null), _) | (_, Item::Json(Jsonb::Null)) => {
                return Ok(Some(name == "!="));
            }
            _ => None,
        };
        Ok(order.map(match name {
            "==" => Ordering::is_eq,
            "!=" => Ordering::is_ne,
            "<" => Ordering::is_lt,
            "<=" => Ordering::is_le,
            ">" => Ordering::is_gt,
            _ => Ordering::is_ge,
        }))
    }
}

fn method(name: &str, item: &Item) -> Result<Item> {
    let refuse = |code, wanted| misapplied(code, &format!("item method .{name}()"), wanted);
    let double = |text: &str| {
        budget::spend(text.len())?;
        let parsed = float::parse(Type::FLOAT8, text)
            .ok()
            .filter(|value| value.is_finite());
        parsed.ok_or_else(|| refuse(NOT_NUMERIC, "a valid double precision number"))
    };
    match (name, item) {
        ("type", Item::Json(json)) => Ok(Item::Json(Jsonb::String(json.type_name().into()))),
        ("type", Item::Moment(moment)) => {
            Ok(Item::Json(Jsonb::String(moment.ty.to_string().into())))
        }
        ("keyvalue", _) => Err(refuse(NO_OBJECT, "an object")),
        ("double", Item::Json(Jsonb::String(text))) => {
            double(text).map(Numeric::from_f64).map(number)
        }
        ("double", Item::Json(Jsonb::Number(value))) => {
            double(&value.to_string()).map(|_| item.clone())
        }
        ("double", _) => Err(refuse(NOT_NUMERIC, "a string or numeric value")),
        ("abs", Item::Json(Jsonb::Number(value))) => Ok(number(value.abs())),
        ("floor", Item::Json(Jsonb::Number(value))) => value.floor().map(number),
        ("ceiling", Item::Json(Jsonb::Number(value))) => value.ceil().map(number),
        _ => Err(refuse(NOT_NUMERIC, "a numeric value")),
    }
}
