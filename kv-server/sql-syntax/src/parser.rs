//! A recursive descent parser. This file has the cursor over the tokens, names, and the bound on
//! depth; each module adds the methods for one part of the grammar.
//!
//! Keywords are compared as text, in a copy of the input in lower case. A string or quoted name
//! keeps its quotes there, so it never equals a keyword.

mod alter;
mod call;
mod create;
mod domains;
mod expression;
mod from;
mod merge;
mod objects;
pub(crate) mod plpgsql;
mod primary;
mod query;
mod roles;
mod routine;
mod session;
mod statement;
mod types;
mod unsupported;
mod utility;
mod write;

use crate::ast::{Name, QualifiedName};
use crate::error::{FEATURE_NOT_SUPPORTED, Result, SYNTAX_ERROR, fail};
use crate::keyword::{Class, class};
use crate::lexer::{Kind, Lexer, Token};
use crate::literal::{decode, truncate};

/// The greatest height of a syntax tree, so that code which walks one may recurse.
///
/// Each operator, join and set operation is one level, and a subquery is three. Lists count once,
/// however long: `AND`, `OR`, `IN`, `CASE` and `VALUES`. A chain such as `a + b + c`, or one of
/// `UNION`, becomes a list after a few operators, and may have 10,000 terms.
pub const MAX_DEPTH: usize = 100;
/// The operators of a chain that nest, before the others form a list.
const NESTED_LINKS: usize = 8;
/// Folding a chain of constant strings takes time in the square of its length.
const CHAIN_TERMS_MAX: usize = 10_000;
/// The lists of a longer text keep no spare capacity.
const COMPACT_TOKENS_MIN: usize = 1_000;

pub(crate) struct Parser<'a> {
    text: &'a str,
    lower: &'a str,
    /// Invariant: the last one is [`Kind::End`], and `at` never passes it.
    tokens: Vec<Token>,
    at: usize,
    /// The current token in lower case; empty at the end.
    word: &'a str,
    /// The level of the node that is being parsed.
    depth: usize,
    /// The deepest level within that node so far.
    peak: usize,
    /// For each `(` the index of its `)`. Computed when a `((` has to be told apart.
    closers: Vec<usize>,
    /// The token of the one `SELECT` that may have `INTO`, and the table that this names, with its options.
    into_at: Option<usize>,
    into: Option<Box<(crate::ast::QualifiedName, Vec<crate::ast::NamedOption>)>>,
    must_stop: fn() -> bool,
}

impl<'a> Parser<'a> {
    /// Runs `rule`, which has to take the whole text.
    pub(crate) fn run<T>(text: &str, rule: fn(&mut Parser<'_>) -> Result<T>) -> Result<T> {
        Self::run_until(text, || false, rule)
    }

    pub(crate) fn run_until<T>(
        text: &str,
        must_stop: fn() -> bool,
        rule: fn(&mut Parser<'_>) -> Result<T>,
    ) -> Result<T> {
        let lower = text.to_ascii_lowercase();
        let mut parser = Parser::new(text, &lower, must_stop);
        let parsed = rule(&mut parser)?;
        if parser.kind() == Kind::End {
            Ok(parsed)
        } else {
            parser.unexpected()
        }
    }

    fn new(text: &'a str, lower: &'a str, must_stop: fn() -> bool) -> Self {
        let mut tokens = Vec::with_capacity(32);
        tokens.extend(Lexer::new(text));
        tokens.push(Token {
            kind: Kind::End,
            start: text.len(),
            end: text.len(),
        });
        let word = &lower[tokens[0].start..tokens[0].end];
        Self {
            text,
            lower,
            tokens,
            at: 0,
            word,
            depth: 0,
            peak: 0,
            closers: Vec::new(),
            into_at: None,
            into: None,
            must_stop,
        }
    }

    fn token(&self, ahead: usize) -> Token {
        self.tokens[(self.at + ahead).min(self.tokens.len() - 1)]
    }

    fn kind(&self) -> Kind {
        self.tokens[self.at].kind
    }

    fn offset(&self) -> usize {
        self.tokens[self.at].start
    }

    /// Where the token before the current one ends.
    fn previous_end(&self) -> usize {
        self.tokens[self.at.saturating_sub(1)].end
    }

    fn peek(&self, ahead: usize) -> &'a str {
        let token = self.token(ahead);
        &self.lower[token.start..token.end]
    }

    /// Moves to the next token, and returns the one that it leaves.
    fn advance(&mut self) -> &'a str {
        let word = self.word;
        self.at = (self.at + 1).min(self.tokens.len() - 1);
        self.word = self.peek(0);
        word
    }

    #[inline]
    fn eat(&mut self, word: &str) -> bool {
        let is_there = self.word == word;
        if is_there {
            self.advance();
        }
        is_there
    }

    /// Whether these words, with one space between them, come next.
    fn sees(&self, words: &str) -> bool {
        words.starts_with(self.word)
            && words
                .split(' ')
                .enumerate()
                .all(|(ahead, word)| self.peek(ahead) == word)
    }

    /// Takes all of these words, or none.
    fn eat_all(&mut self, words: &str) -> bool {
        self.sees(words) && words.split(' ').all(|word| self.eat(word))
    }

    fn expect(&mut self, word: &str) -> Result<()> {
        if self.eat(word) {
            Ok(())
        } else {
            self.unexpected()
        }
    }

    fn expect_all(&mut self, words: &str) -> Result<()> {
        words.split(' ').try_for_each(|word| self.expect(word))
    }

    /// Takes a clause of fixed words, if its first word is there.
    fn clause(&mut self, first: &str, rest: &str) -> Result<bool> {
        if self.eat(first) {
            self.expect_all(rest).map(|()| true)
        } else {
            Ok(false)
        }
    }

    /// Takes one of two words, and says whether it was the first.
    fn either(&mut self, yes: &str, no: &str) -> Result<bool> {
        if self.eat(yes) {
            Ok(true)
        } else {
            self.expect(no).map(|()| false)
        }
    }

    fn at_statement_end(&self) -> bool {
        matches!(self.word, "" | ";")
    }

    fn unexpected<T>(&self) -> Result<T> {
        fail(SYNTAX_ERROR, &self.describe_unexpected(), self.offset())
    }

    fn describe_unexpected(&self) -> String {
        let Token { kind, start, end } = self.token(0);
        let problem = match kind {
            Kind::End => return "syntax error at end of input".to_owned(),
            Kind::Fault(fault) => fault.message(),
            _ => "syntax error",
        };
        format!("{problem} at or near \"{}\"", &self.text[start..end])
    }

    fn unsupported<T>(&self, feature: &str) -> Result<T> {
        fail(
            FEATURE_NOT_SUPPORTED,
            &format!("{feature} is not supported"),
            self.offset(),
        )
    }

    /// Refuses `feature` if these words come next.
    #[inline]
    fn refuse(&self, words: &str, feature: &str) -> Result<()> {
        if !self.word.is_empty() && self.sees(words) {
            self.unsupported(feature)
        } else {
            Ok(())
        }
    }

    /// Begins a node that counts as `levels`. Returns what [`Self::leave`] needs.
    fn enter(&mut self, levels: usize) -> Result<(usize, usize)> {
        if (self.must_stop)() {
            return fail("57014", "parsing was interrupted", self.offset());
        }
        let outer = (self.depth, self.peak);
        self.depth += levels;
        self.peak = self.depth;
        self.check_depth()?;
        Ok(outer)
    }

    fn leave(&mut self, (depth, peak): (usize, usize)) {
        self.depth = depth;
        self.peak = self.peak.max(peak);
    }

    /// Notes that all which was parsed since [`Self::enter`] becomes the child of a new node.
    fn wrap(&mut self) -> Result<()> {
        self.peak += 1;
        self.check_depth()
    }

    fn check_depth(&self) -> Result<()> {
        if self.peak <= MAX_DEPTH {
            return Ok(());
        }
        let message = format!("statement is nested more than {MAX_DEPTH} levels deep");
        fail("54001", &message, self.offset())
    }

    /// Counts an operator of a chain, and says whether it goes into a list.
    fn is_listed(&self, operators: &mut usize) -> Result<bool> {
        *operators += 1;
        if *operators < CHAIN_TERMS_MAX {
            return Ok(*operators > NESTED_LINKS);
        }
        let message = format!("a chain of operators has more than {CHAIN_TERMS_MAX} terms");
        fail("54001", &message, self.offset())
    }

    /// One or more items with commas between them.
    fn list<T>(&mut self, item: fn(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        let mut items = Vec::new();
        loop {
            items.push(item(self)?);
            if !self.eat(",") {
                if self.tokens.len() > COMPACT_TOKENS_MIN {
                    items.shrink_to_fit();
                }
                return Ok(items);
            }
        }
    }

    fn list_in_parentheses<T>(&mut self, item: fn(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        self.expect("(")?;
        let items = self.list(item)?;
        self.expect(")")?;
        Ok(items)
    }

    /// Parses `item` if `word` comes next, after that word.
    fn after<T>(&mut self, word: &str, item: fn(&mut Self) -> Result<T>) -> Result<Option<T>> {
        if self.eat(word) {
            item(self).map(Some)
        } else {
            Ok(None)
        }
    }

    /// The class of the current token, if it is a word or a quoted name.
    fn class(&self) -> Option<Class> {
        match self.kind() {
            Kind::Word if self.word == "nulls" && matches!(self.peek(1), "first" | "last") => None,
            Kind::Word => Some(class(self.word)),
            Kind::QuotedName => Some(Class::Unreserved),
            _ => None,
        }
    }

    fn at_name(&self) -> bool {
        matches!(self.class(), Some(Class::Unreserved | Class::Column))
    }

    /// The name of a column, a table or most other things.
    fn name(&mut self) -> Result<Name> {
        if self.at_name() {
            self.label()
        } else {
            self.unexpected()
        }
    }

    /// A name for which any keyword will do.
    fn label(&mut self) -> Result<Name> {
        let offset = self.offset();
        let text = match self.kind() {
            Kind::Word => truncate(self.advance()).to_owned(),
            Kind::QuotedName => {
                let mut text = self.decode()?;
                text.truncate(truncate(&text).len());
                text
            }
            _ => return self.unexpected(),
        };
        Ok(Name { text, offset })
    }

    /// A list of names in parentheses, or nothing.
    fn optional_names(&mut self) -> Result<Vec<Name>> {
        if self.word == "(" {
            self.list_in_parentheses(Self::name)
        } else {
            Ok(Vec::new())
        }
    }

    fn qualified_name(&mut self) -> Result<QualifiedName> {
        if self.at_name() {
            self.qualified_label()
        } else {
            self.unexpected()
        }
    }

    pub(crate) fn qualified_label(&mut self) -> Result<QualifiedName> {
        let Name { text, offset } = self.label()?;
        let mut name = QualifiedName {
            database: None,
            schema: None,
            name: text,
            offset,
        };
        while self.eat(".") {
            let last = self.label()?.text;
            if name.database.is_some() {
                let text = &self.text[offset..self.previous_end()];
                let message = format!("improper qualified name (too many dotted names): {text}");
                return fail(SYNTAX_ERROR, &message, offset);
            }
            name.database = name.schema.replace(std::mem::replace(&mut name.name, last));
        }
        Ok(name)
    }

    /// The name of a collation or an operator class, without `pg_catalog`.
    fn catalog_name(&mut self) -> Result<Name> {
        let QualifiedName {
            schema,
            name,
            offset,
            ..
        } = self.qualified_name()?;
        let text = match schema {
            Some(schema) if schema != "pg_catalog" => format!("{schema}.{name}"),
            _ => name,
        };
        Ok(Name { text, offset })
    }

    /// A table's name. `ONLY` and `*` mean nothing, since no table inherits from another.
    fn relation(&mut self) -> Result<QualifiedName> {
        let is_only = self.eat("only");
        let has_parentheses = is_only && self.eat("(");
        let name = self.qualified_name()?;
        if has_parentheses {
            self.expect(")")?;
        } else if !is_only {
            self.eat("*");
        }
        Ok(name)
    }

    fn string(&mut self) -> Result<String> {
        let is_string = self.kind() == Kind::String && !self.word.starts_with('n');
        if is_string {
            self.decode()
        } else {
            self.unexpected()
        }
    }

    /// Takes a string or a quoted name, with its `UESCAPE` clause.
    fn decode(&mut self) -> Result<String> {
        let Token { start, end, .. } = self.token(0);
        let mut escape = b'\\';
        if self.advance().starts_with('u') && self.eat("uescape") {
            let offset = self.offset();
            if self.word.starts_with('u') {
                return self.unexpected();
            }
            escape = match *self.string()?.as_bytes() {
                [byte] if !byte.is_ascii_hexdigit() && !b"+'\" \t\n\r".contains(&byte) => byte,
                _ => return fail(SYNTAX_ERROR, "invalid Unicode escape character", offset),
            };
        }
        decode(&self.text[start..end], escape, start)
    }

    /// An integer without a sign that fits in 32 bits, as the grammar wants it in many places.
    fn small_integer(&mut self) -> Result<i64> {
        let (Kind::Integer, Ok(value)) = (self.kind(), self.word.parse::<i32>()) else {
            return self.unexpected();
        };
        self.advance();
        Ok(value.into())
    }

    fn at_number(&self) -> bool {
        matches!(self.kind(), Kind::Integer | Kind::Decimal) || matches!(self.word, "+" | "-")
    }

    /// The text of a number that may have a sign.
    fn signed_number(&mut self) -> Result<String> {
        let sign = if !self.eat("+") && self.eat("-") {
            "-"
        } else {
            ""
        };
        match self.kind() {
            Kind::Integer | Kind::Decimal => Ok([sign, self.advance()].concat()),
            _ => self.unexpected(),
        }
    }

    /// Whether a query begins `ahead` tokens from here, without a parenthesis.
    fn at_bare_query(&self, ahead: usize) -> bool {
        match self.peek(ahead) {
            "select" | "with" | "table" => true,
            "values" => self.peek(ahead + 1) == "(",
            _ => false,
        }
    }

    /// Whether the current token is a parenthesis around a query: `((SELECT 1) LIMIT 1)` is, but
    /// `((SELECT 1) + 1)` is not. Looking ahead spares the parser backtracking.
    fn at_subquery(&mut self) -> bool {
        let opened = (0..=MAX_DEPTH)
            .take_while(|ahead| self.peek(*ahead) == "(")
            .count();
        if opened == 0 || !self.at_bare_query(opened) {
            return false;
        }
        if opened > 1 && self.closers.is_empty() {
            self.find_closers();
        }
        (1..opened).all(|ahead| {
            let next = self.peek(self.closers[self.at + ahead] + 1 - self.at);
            matches!(next, ")" | "union" | "intersect" | "except")
                || matches!(next, "order" | "limit" | "offset" | "fetch" | "for")
        })
    }

    fn find_closers(&mut self) {
        self.closers = vec![self.tokens.len(); self.tokens.len()];
        let mut open = Vec::new();
        for (index, token) in self.tokens.iter().enumerate() {
            match &self.text[token.start..token.end] {
                "(" => open.push(index),
                ")" => {
                    if let Some(opener) = open.pop() {
                        self.closers[opener] = index;
                    }
                }
                _ => {}
            }
        }
    }
}
