//! Calls of functions, the standard's special forms of them, and windows.

use super::Parser;
use super::primary::cast;
use super::types::{builtin, named_type};
use crate::ast::{
    Argument, Call, Exclusion, Expr, ExprKind, Frame, FrameBound, FrameUnit, QualifiedName,
    TypeName, Window,
};
use crate::error::{Result, SYNTAX_ERROR, fail};
use crate::keyword::Class;
use crate::lexer::Kind;

impl Parser<'_> {
    /// Whether a call begins here, in any form.
    pub(super) fn at_call(&self) -> bool {
        if self.at_special_call() {
            return true;
        }
        let length = self.name_length();
        self.peek(length) == "("
            && match self.class() {
                Some(Class::Unreserved) => true,
                Some(Class::Function) => length == 1,
                Some(Class::Column) => length > 1,
                _ => false,
            }
    }

    fn at_special_call(&self) -> bool {
        match self.word {
            "current_date" | "current_time" | "current_timestamp" | "localtime" => true,
            "localtimestamp" | "current_user" | "current_role" | "session_user" => true,
            "user" | "current_catalog" | "cast" => true,
            "current_schema" => self.peek(1) != "(" && self.token(1).kind != Kind::String,
            "collation" => self.peek(1) == "for",
            "coalesce" | "greatest" | "least" | "nullif" | "extract" | "position" | "substring"
            | "overlay" | "trim" | "treat" | "normalize" | "grouping" => self.peek(1) == "(",
            word => {
                word.starts_with("xml")
                    && self.class() == Some(Class::Column)
                    && self.peek(1) == "("
            }
        }
    }

    /// A call without `FILTER` and `OVER`, as `FROM` and indexes have it.
    pub(super) fn plain_call(&mut self) -> Result<Expr> {
        let (offset, outer) = (self.offset(), self.enter(1)?);
        let kind = if self.at_special_call() {
            self.special_call()?
        } else {
            ExprKind::Call(self.name_and_arguments()?)
        };
        self.leave(outer);
        Ok(Expr { kind, offset })
    }

    /// A call, or a constant whose type has modifiers: `timestamptz(3) '...'`.
    pub(super) fn call_or_literal(&mut self) -> Result<ExprKind> {
        if self.at_special_call() {
            return self.special_call();
        }
        let mut call = self.name_and_arguments()?;
        if self.kind() == Kind::String && !call.arguments.is_empty() {
            return self.literal_of(called_type(*call)?);
        }
        if call.order_by.is_empty() && !call.is_distinct && self.clause("within", "group (")? {
            if self.word != "order" {
                self.expect("order")?;
            }
            (call.is_within_group, call.order_by) = (true, self.order_by()?);
            self.expect(")")?;
        }
        if self.clause("filter", "( where")? {
            call.filter = Some(self.expression()?);
            self.expect(")")?;
        }
        call.over = self.after("over", Self::over)?;
        Ok(ExprKind::Call(call))
    }

    pub(super) fn name_and_arguments(&mut self) -> Result<Box<Call>> {
        let mut call = new_call(self.qualified_label()?, Vec::new());
        self.expect("(")?;
        call.is_star = self.eat("*");
        if !call.is_star && self.word != ")" {
            call.is_distinct = !self.eat("all") && self.eat("distinct");
            call.arguments = match &*call.name.name {
                "make_interval" => self.interval_arguments()?,
                _ => self.list(Self::argument)?,
            };
            call.order_by = self.order_by()?;
        }
        self.expect(")")?;
        Ok(call)
    }

    /// The arguments of `make_interval` by position. Those that are left out are 0.
    fn interval_arguments(&mut self) -> Result<Vec<Argument>> {
        const NAMES: [&str; 7] = ["years", "months", "weeks", "days", "hours", "mins", "secs"];
        let (mut arguments, mut has_names, offset) = (Vec::new(), false, self.offset());
        while arguments.is_empty() || self.eat(",") {
            let named = NAMES
                .iter()
                .position(|name| *name == self.word)
                .filter(|_| matches!(self.peek(1), "=>" | ":="));
            let at = named.unwrap_or(arguments.len());
            arguments.resize(arguments.len().max(at + 1), None);
            if arguments[at].is_some() || (has_names && named.is_none()) {
                return fail(
                    SYNTAX_ERROR,
                    "an argument is repeated, or follows a named one without a name",
                    self.offset(),
                );
            }
            if named.is_some() {
                has_names = true;
                self.advance();
                self.advance();
            }
            arguments[at] = Some(self.argument()?);
        }
        let zero = || {
            Argument::plain(Expr {
                kind: ExprKind::Integer(0),
                offset,
            })
        };
        Ok(arguments
            .into_iter()
            .map(|given| given.unwrap_or_else(zero))
            .collect())
    }

    fn argument(&mut self) -> Result<Argument> {
        let (is_variadic, name) = (self.eat("variadic"), self.argument_name()?);
        let value = self.expression()?;
        if is_variadic && self.word == "," {
            return self.unexpected();
        }
        Ok(Argument {
            name,
            is_variadic,
            value,
        })
    }

    fn argument_name(&mut self) -> Result<Option<Box<str>>> {
        if !matches!(self.peek(1), "=>" | ":=") {
            return Ok(None);
        }
        let name = self.label()?;
        self.advance();
        Ok(Some(name.text.into()))
    }

    fn refuse_named_argument(&self) -> Result<()> {
        if matches!(self.peek(1), "=>" | ":=") && self.class().is_some() {
            return self.unsupported("a named argument");
        }
        Ok(())
    }

    fn special_call(&mut self) -> Result<ExprKind> {
        let (offset, name) = (self.offset(), self.word);
        match name {
            "collation" => return self.unsupported("COLLATION FOR"),
            "treat" => return self.unsupported("TREAT"),
            "grouping" => {
                return self
                    .grouping_list(name, Self::expression)
                    .map(ExprKind::Grouping);
            }
            _ if name.starts_with("xml") => return self.unsupported(&name.to_ascii_uppercase()),
            _ if name.starts_with("current_") || name.starts_with("local") => {
                return self.value_function();
            }
            "user" | "session_user" => return self.value_function(),
            _ => {}
        }
        self.advance();
        self.expect("(")?;
        let kind = match name {
            "cast" => self.cast_arguments(),
            "coalesce" => self.list(Self::expression).map(ExprKind::Coalesce),
            "greatest" => self.list(Self::expression).map(ExprKind::Greatest),
            "least" => self.list(Self::expression).map(ExprKind::Least),
            "nullif" => self.nullif_arguments(),
            "trim" => self.trim_arguments(offset),
            _ => match name {
                "extract" => self.extract_arguments(),
                "normalize" => self.normalize_arguments(),
                "position" => self.position_arguments(),
                _ => self.substring_arguments(name == "overlay"),
            }
            .map(|arguments| call(name, arguments, offset)),
        }?;
        self.expect(")")?;
        Ok(kind)
    }

    /// `CURRENT_TIMESTAMP` and the other functions without parentheses.
    fn value_function(&mut self) -> Result<ExprKind> {
        let (offset, name) = (self.offset(), self.advance());
        let kind = call(name, Vec::new(), offset);
        let ty = match name {
            _ if self.word != "(" => return Ok(kind),
            "current_timestamp" => "timestamptz",
            "localtimestamp" => "timestamp",
            "localtime" => "time",
            "current_time" => "timetz",
            _ => return Ok(kind),
        };
        Ok(cast(kind, offset, builtin(ty, self.precision()?, offset)))
    }

    fn cast_arguments(&mut self) -> Result<ExprKind> {
        let value = Box::new(self.expression()?);
        self.expect("as")?;
        Ok(ExprKind::Cast {
            value,
            to: Box::new(self.type_name()?),
        })
    }

    fn nullif_arguments(&mut self) -> Result<ExprKind> {
        let left = Box::new(self.expression()?);
        self.expect(",")?;
        Ok(ExprKind::NullIf(left, Box::new(self.expression()?)))
    }

    fn extract_arguments(&mut self) -> Result<Vec<Expr>> {
        let offset = self.offset();
        let is_word = self.class() == Some(Class::Unreserved);
        let field = if is_word {
            self.label()?.text
        } else {
            self.string()?
        };
        self.expect("from")?;
        Ok(vec![
            Expr {
                kind: ExprKind::String(field),
                offset,
            },
            self.expression()?,
        ])
    }

    fn normalize_arguments(&mut self) -> Result<Vec<Expr>> {
        let mut arguments = vec![self.expression()?];
        arguments.extend(self.after(",", Self::normal_form)?);
        Ok(arguments)
    }

    pub(super) fn normal_form(&mut self) -> Result<Expr> {
        if !matches!(self.word, "nfc" | "nfd" | "nfkc" | "nfkd") {
            return self.unexpected();
        }
        Ok(Expr {
            offset: self.offset(),
            kind: ExprKind::String(self.advance().to_ascii_uppercase()),
        })
    }

    fn position_arguments(&mut self) -> Result<Vec<Expr>> {
        let needle = self.restricted_expression()?;
        self.expect("in")?;
        Ok(vec![self.restricted_expression()?, needle])
    }

    /// The arguments of `SUBSTRING` or `OVERLAY`, with keywords or with commas.
    fn substring_arguments(&mut self, is_overlay: bool) -> Result<Vec<Expr>> {
        if self.word == ")" {
            return Ok(Vec::new());
        }
        self.refuse_named_argument()?;
        let mut arguments = self.list(Self::expression)?;
        if arguments.len() > 1 {
            return Ok(arguments);
        }
        let offset = self.offset();
        let (required, optional): (&[&str], _) = match (self.word, is_overlay) {
            ("placing", true) => (&["placing", "from"], Some("for")),
            ("from", false) => (&["from"], Some("for")),
            ("similar", false) => (&["similar", "escape"], None),
            ("for", false) => (&["for"], Some("from")),
            _ => return Ok(arguments),
        };
        for word in required {
            self.expect(word)?;
            arguments.push(self.expression()?);
        }
        if let Some(word) = optional {
            arguments.extend(self.after(word, Self::expression)?);
        }
        if optional == Some("from") {
            if arguments.len() == 2 {
                self.wrap()?;
                let length = arguments.remove(1);
                let kind = cast(
                    length.kind,
                    length.offset,
                    builtin("int4", Vec::new(), offset),
                );
                arguments.extend([kind, ExprKind::Integer(1)].map(|kind| Expr { kind, offset }));
            }
            arguments.swap(1, 2);
        }
        Ok(arguments)
    }

    fn trim_arguments(&mut self, offset: usize) -> Result<ExprKind> {
        let name = if self.eat("leading") {
            "ltrim"
        } else if self.eat("trailing") {
            "rtrim"
        } else {
            self.eat("both");
            "btrim"
        };
        let has_from = self.eat("from");
        let mut arguments = self.list(Self::expression)?;
        if !has_from && arguments.len() == 1 && self.eat("from") {
            arguments.append(&mut self.list(Self::expression)?);
            arguments.rotate_left(1);
        }
        Ok(call(name, arguments, offset))
    }

    fn over(&mut self) -> Result<Box<Window>> {
        if self.word == "(" {
            return self.window().map(Box::new);
        }
        Ok(Box::new(Window {
            base: Some(self.name()?),
            ..Window::default()
        }))
    }

    pub(super) fn window(&mut self) -> Result<Window> {
        let outer = self.enter(1)?;
        self.expect("(")?;
        let mut window = Window::default();
        if self.at_name() && !matches!(self.word, "partition" | "rows" | "range" | "groups") {
            window.base = Some(self.name()?);
        }
        if self.clause("partition", "by")? {
            window.partition_by = self.list(Self::expression)?;
        }
        window.order_by = self.order_by()?;
        window.frame = self.frame()?;
        self.expect(")")?;
        self.leave(outer);
        Ok(window)
    }

    fn frame(&mut self) -> Result<Option<Frame>> {
        use FrameBound::{
            CurrentRow, Following, Preceding, UnboundedFollowing, UnboundedPreceding,
        };
        let unit = match self.word {
            "rows" => FrameUnit::Rows,
            "range" => FrameUnit::Range,
            "groups" => FrameUnit::Groups,
            _ => return Ok(None),
        };
        self.advance();
        let has_end = self.eat("between");
        let (offset, start) = (self.offset(), self.frame_bound()?);
        let mut end = CurrentRow;
        if has_end {
            self.expect("and")?;
            end = self.frame_bound()?;
        }
        let exclusion = match self.eat("exclude") {
            false => Exclusion::NoOthers,
            true if self.eat("group") => Exclusion::Group,
            true if self.eat("ties") => Exclusion::Ties,
            true if self.clause("current", "row")? => Exclusion::CurrentRow,
            true => self.expect_all("no others").map(|()| Exclusion::NoOthers)?,
        };
        let problem = match (&start, &end) {
            (UnboundedFollowing, _) => "frame start cannot be UNBOUNDED FOLLOWING",
            (_, UnboundedPreceding) => "frame end cannot be UNBOUNDED PRECEDING",
            (CurrentRow, Preceding(_)) => {
                "frame starting from current row cannot have preceding rows"
            }
            (Following(_), _) if !has_end => {
                "frame starting from following row cannot end with current row"
            }
            (Following(_), Preceding(_) | CurrentRow) => {
                "frame starting from following row cannot have preceding rows"
            }
            _ => {
                return Ok(Some(Frame {
                    unit,
                    start,
                    end,
                    exclusion,
                }));
            }
        };
        fail("42P20", problem, offset)
    }

    fn frame_bound(&mut self) -> Result<FrameBound> {
        Ok(if self.eat_all("unbounded preceding") {
            FrameBound::UnboundedPreceding
        } else if self.eat_all("unbounded following") {
            FrameBound::UnboundedFollowing
        } else if self.eat_all("current row") {
            FrameBound::CurrentRow
        } else {
            let distance = Box::new(self.expression()?);
            if self.either("preceding", "following")? {
                FrameBound::Preceding(distance)
            } else {
                FrameBound::Following(distance)
            }
        })
    }
}

/// The type of a constant such as `timestamptz(3) '...'`, which begins like a call.
fn called_type(call: Call) -> Result<TypeName> {
    if let Some(argument) = call.arguments.iter().find(|it| !it.is_plain()) {
        let message = "type modifiers must be simple constants or identifiers";
        return fail(SYNTAX_ERROR, message, argument.value.offset);
    }
    let modifiers = Vec::from_iter(call.arguments.into_iter().map(|it| it.value));
    named_type(call.name, &modifiers)
}

fn new_call(name: QualifiedName, arguments: Vec<Argument>) -> Box<Call> {
    Box::new(Call {
        name,
        arguments,
        is_star: false,
        is_within_group: false,
        is_distinct: false,
        order_by: Vec::new(),
        filter: None,
        over: None,
    })
}

/// The call that special syntax stands for.
pub(super) fn call(name: &str, arguments: Vec<Expr>, offset: usize) -> ExprKind {
    let name = QualifiedName {
        database: None,
        schema: None,
        name: name.to_owned(),
        offset,
    };
    let arguments = arguments.into_iter().map(Argument::plain).collect();
    ExprKind::Call(new_call(name, arguments))
}
