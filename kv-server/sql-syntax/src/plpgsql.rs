//! The body of a routine as a flat list of instructions. Control structures become jumps, so running one needs no recursion.
//!
//! Variables are numbered *slots*. Embedded SQL stays text, a [`Fragment`], which the interpreter prepares when it first reaches it.
//!
//! This module is internal: any release may change it.
#![allow(
    missing_docs,
    reason = "an internal interface, whose plain items need no comment"
)]

use std::sync::Arc;

use crate::ast::routine::TypeReference;
use crate::ast::{FetchDirection, QualifiedName};
use crate::lexer::{Kind, Lexer};
use crate::{parse_name, statement_length};

/// A position in [`Program::variables`].
pub type Slot = usize;
/// A position in [`Program::fragments`].
pub type FragmentId = usize;
/// A position in [`Program::steps`].
pub type Address = usize;

/// The variables of a trigger function, with their types. Their slots follow that of `FOUND`.
pub(crate) const TRIGGER_VARIABLES: [(&str, &str); 12] = [
    ("old", "record"),
    ("new", "record"),
    ("tg_name", "name"),
    ("tg_when", "text"),
    ("tg_level", "text"),
    ("tg_op", "text"),
    ("tg_relid", "oid"),
    ("tg_relname", "name"),
    ("tg_table_name", "name"),
    ("tg_table_schema", "name"),
    ("tg_nargs", "int4"),
    ("tg_argv", "_text"),
];

/// The form of a routine's result, which decides the forms of `RETURN`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Returns {
    Value,
    Void,
    Outputs,
    Procedure,
    Trigger,
}

pub struct Signature<'a> {
    pub name: &'a str,
    /// Their names, which may be empty. They take the first slots.
    pub parameters: Vec<&'a str>,
    pub returns: Returns,
    pub returns_set: bool,
}

/// The meaning of a name that both a variable and a column have.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Conflict {
    #[default]
    Error,
    Variable,
    Column,
}

/// A variable, or without a slot the label that starts a block.
pub(crate) struct Entry {
    pub(crate) name: String,
    pub(crate) slot: Option<Slot>,
    pub(crate) outer: usize,
}

/// All names of a routine. A *scope* is the number of its innermost entry, from 1.
#[derive(Default)]
pub struct Namespace {
    entries: Vec<Entry>,
    pub conflict: Conflict,
}

impl Namespace {
    /// The names of parameters, with `$1` and so on. `None` skips a slot.
    pub fn of_parameters(label: &str, names: &[Option<&str>], conflict: Conflict) -> Self {
        let mut all = Self {
            entries: Vec::new(),
            conflict,
        };
        all.add(0, label, None);
        let given = names
            .iter()
            .enumerate()
            .filter_map(|(slot, name)| Some((slot, (*name)?)));
        for ((slot, name), number) in given.zip(1..) {
            all.add(all.last_scope(), &format!("${number}"), Some(slot));
            all.add(all.last_scope(), name, Some(slot));
        }
        all
    }

    pub fn last_scope(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn add(&mut self, outer: usize, name: &str, slot: Option<Slot>) -> usize {
        self.entries.push(Entry {
            name: name.to_owned(),
            slot,
            outer,
        });
        self.entries.len()
    }

    /// The entries of a scope, innermost first.
    pub(crate) fn visible(&self, scope: usize) -> impl Iterator<Item = &Entry> {
        let entry = |scope: usize| self.entries.get(scope.wrapping_sub(1));
        std::iter::successors(entry(scope), move |inner| entry(inner.outer))
    }

    /// The variable with which a dotted name starts, and the number of parts that name it. Only a record can have further parts.
    pub fn find(
        &self,
        scope: usize,
        parts: &[String],
        is_record: &dyn Fn(Slot) -> bool,
    ) -> Option<(Slot, usize)> {
        let mut qualified = None;
        for entry in self.visible(scope) {
            let fits = |at: usize, slot| {
                parts.get(at) == Some(&entry.name) && (parts.len() == at + 1 || is_record(slot))
            };
            match entry.slot {
                Some(slot) if fits(0, slot) => return Some((slot, 1)),
                Some(slot) if fits(1, slot) => qualified = Some((slot, 2)),
                Some(_) => {}
                None if qualified.is_some() && entry.name == parts[0] => return qualified,
                None => qualified = None,
            }
        }
        None
    }
}

#[derive(Default)]
pub struct Program {
    pub names: Arc<Namespace>,
    pub variables: Vec<Variable>,
    pub fragments: Vec<Fragment>,
    pub steps: Vec<Step>,
    /// The slot of `FOUND`, which follows the parameters.
    pub found: Slot,
    /// The option `print_strict_params`.
    pub prints_parameters: Option<bool>,
}

pub struct Variable {
    pub name: String,
    pub ty: VariableType,
    pub collation: Option<String>,
    pub is_constant: bool,
    pub is_not_null: bool,
}

impl Variable {
    pub(crate) fn new(name: &str, ty: VariableType) -> Self {
        Self {
            name: name.to_owned(),
            ty,
            collation: None,
            is_constant: false,
            is_not_null: false,
        }
    }
}

pub enum VariableType {
    Parameter,
    /// `$0`.
    Result,
    Declared(TypeReference),
    /// `%ROWTYPE`.
    Row(QualifiedName),
    /// `%TYPE` of another variable.
    Like(Slot),
    /// The operand of `CASE`, which has the type of its value.
    Any,
}

pub struct Fragment {
    /// A statement. An expression has `SELECT` in front.
    pub text: Arc<str>,
    pub scope: usize,
}

pub struct Step {
    pub instruction: Instruction,
    pub line: usize,
    /// The statement as the context of an error names it.
    pub place: &'static str,
}

pub struct Target {
    pub slot: Slot,
    pub path: Vec<Selector>,
}

impl From<Slot> for Target {
    fn from(slot: Slot) -> Self {
        Self {
            slot,
            path: Vec::new(),
        }
    }
}

pub enum Selector {
    Field(String),
    Element(FragmentId),
}

pub enum Query {
    Static(FragmentId),
    /// `EXECUTE text USING values`.
    Dynamic(FragmentId, Vec<FragmentId>),
}

pub enum Iteration {
    Range {
        bounds: [FragmentId; 2],
        step: Option<FragmentId>,
        is_reverse: bool,
    },
    Query(Query),
    /// An open cursor, which the loop closes.
    Cursor(Slot),
    Array {
        array: FragmentId,
        slice: i64,
    },
}

/// An SQLSTATE, the name of a condition, or `others`.
pub type Condition = String;

#[derive(Default)]
pub struct Raise {
    /// In lower case.
    pub level: &'static str,
    pub condition: Option<Condition>,
    /// The texts around the arguments; empty without a format.
    pub format: Vec<String>,
    pub arguments: Vec<FragmentId>,
    pub options: Vec<(&'static str, FragmentId)>,
}

pub struct Fetch {
    pub cursor: Slot,
    /// Its count is replaced by the value of `count`.
    pub direction: FetchDirection,
    pub count: Option<FragmentId>,
    /// Empty for `MOVE`.
    pub targets: Vec<Target>,
}

pub enum Instruction {
    /// Sets a variable without a default to null.
    Clear(Slot),
    Assign(Target, FragmentId),
    Jump(Address),
    /// Jumps if the truth of the condition equals the flag. Null is false.
    Branch(FragmentId, bool, Address),
    CaseNotFound,
    /// Starts a loop that ends before the address. [`Self::Next`] follows.
    Loop(Iteration, Address),
    /// Assigns the innermost loop's next value, or leaves the loop.
    Next(Vec<Target>),
    /// Protects the steps up to the first handler. `SQLERRM` has the slot after `SQLSTATE`.
    Try {
        handlers: Vec<(Vec<Condition>, Address)>,
        state: Slot,
        end: Address,
    },
    Return(Option<FragmentId>),
    ReturnNext(Option<FragmentId>),
    ReturnQuery(Query),
    /// The last statement of a function in SQL.
    Result(FragmentId),
    Raise(Box<Raise>),
    Reraise,
    Assert(FragmentId, Option<FragmentId>),
    /// Runs a statement, and discards its rows.
    Perform(FragmentId),
    Run {
        query: Query,
        targets: Vec<Target>,
        is_strict: bool,
    },
    Diagnostic {
        target: Target,
        item: &'static str,
        is_stacked: bool,
    },
    Open {
        cursor: Slot,
        query: Query,
        scrolls: Option<bool>,
    },
    Fetch(Fetch),
    Close(Slot),
    EndTransaction {
        is_commit: bool,
        is_chained: bool,
    },
}

impl Program {
    /// The program of a routine in SQL, with a number of parameters.
    pub fn of_sql(mut body: &str, names: Namespace, parameters: usize, has_result: bool) -> Self {
        let mut program = Self {
            names: Arc::new(names),
            found: parameters,
            ..Self::default()
        };
        program
            .variables
            .resize_with(parameters, || Variable::new("", VariableType::Parameter));
        program.variables.push(Variable::new("", VariableType::Any));
        while !body.is_empty() {
            let text;
            (text, body) = body.split_at(statement_length(body).unwrap_or(body.len()));
            if Lexer::new(text).any(|token| &text[token.start..token.end] != ";") {
                let id = program.fragments.len();
                program.fragments.push(Fragment {
                    text: text.into(),
                    scope: program.names.last_scope(),
                });
                program.steps.push(Step {
                    instruction: Instruction::Perform(id),
                    line: id + 1,
                    place: "",
                });
            }
        }
        if let Some(last) = program.steps.last_mut().filter(|_| has_result) {
            last.instruction = Instruction::Result(last.line - 1);
        }
        program
    }
}

/// The possible direct effects of a body, derived from its keywords.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Summary {
    pub calls: Vec<String>,
    pub uses_tables: bool,
    /// Whether it has `SET` or `RESET`.
    pub changes_session: bool,
    /// The words that may name a table.
    pub names: std::collections::BTreeSet<String>,
    /// Whether it may use other tables too, or change the schema.
    pub is_opaque: bool,
}

pub fn summarize(body: &str) -> Summary {
    let (mut summary, mut openers) = (Summary::default(), Vec::new());
    let (mut previous, mut is_field) = (String::new(), false);
    for token in Lexer::new(body) {
        let text = &body[token.start..token.end];
        let word = if token.kind == Kind::Word {
            text.to_ascii_lowercase()
        } else {
            text.to_owned()
        };
        match &*word {
            "(" => {
                summary
                    .calls
                    .extend(parse_name(&previous).map(|name| name.name));
                openers.push(matches!(
                    &*previous,
                    "extract" | "substring" | "trim" | "overlay"
                ));
            }
            ")" => drop(openers.pop()),
            "from" => {
                summary.uses_tables |= previous != "distinct" && openers.last() != Some(&true);
            }
            "set" | "reset" => {
                let starts = ["", ";", "begin", "then", "else", "loop"];
                summary.changes_session |= starts.contains(&&*previous);
            }
            "notify" => summary.calls.push("pg_notify".to_owned()),
            "call" | "delete" | "insert" | "merge" | "table" | "update" => {
                summary.uses_tables = true;
            }
            "alter" | "create" | "drop" | "execute" | "fetch" | "move" | "open" | "refresh"
            | "truncate" => (summary.uses_tables, summary.is_opaque) = (true, true),
            _ => {}
        }
        summary.is_opaque |= word == "do" && previous != ")" && previous != "conflict";
        if !is_field && (token.kind == Kind::Word || word.ends_with('"')) {
            let name = parse_name(&word).map(|name| name.name);
            summary.names.insert(name.unwrap_or_else(|_| word.clone()));
        }
        is_field = word == "." && matches!(&*previous, "new" | "old");
        previous = word;
    }
    summary
}

pub fn is_sqlstate(text: &str) -> bool {
    text.len() == 5
        && text
            .bytes()
            .all(|byte| matches!(byte, b'0'..=b'9' | b'A'..=b'Z'))
}
