//! The text forms of `tsvector` and `tsquery`, and the syntax of web searches.

use std::sync::Arc;

use super::config::Analyzer;
use super::query::{self, DISTANCE_MAX, Node, Operator, Term};
use super::vector::{self, LEXEME_BYTES_MAX, Position, weight_of};
use crate::error::{Error, Result};
use crate::regex::{is_alphanumeric, is_space};
use crate::{budget, code};

const SIGNS: [char; 6] = ['!', '&', '|', '(', ')', '<'];

struct Input<'a> {
    whole: &'a str,
    rest: &'a str,
    is_query: bool,
}

impl<'a> Input<'a> {
    fn error(&self, problem: &str) -> Error {
        let ty = if self.is_query { "tsquery" } else { "tsvector" };
        Error::new(
            code::SYNTAX_ERROR,
            format!("{problem} in {ty}: \"{}\"", self.whole),
        )
    }

    fn malformed(&self) -> Error {
        self.error("syntax error")
    }

    fn eat(&mut self, sign: char) -> bool {
        self.rest
            .strip_prefix(sign)
            .map(|rest| self.rest = rest)
            .is_some()
    }

    fn take_while(&mut self, test: &dyn Fn(char) -> bool) -> &'a str {
        let taken;
        (taken, self.rest) = self
            .rest
            .split_at(self.rest.find(|it| !test(it)).unwrap_or(self.rest.len()));
        taken
    }

    /// Skips spaces.
    fn is_at_end(&mut self) -> bool {
        self.take_while(&is_space);
        self.rest.is_empty()
    }

    fn number(&mut self) -> Result<u32> {
        match self.take_while(&|it| it.is_ascii_digit()) {
            "" => Err(self.malformed()),
            digits => Ok(digits.parse().unwrap_or(u32::MAX)),
        }
    }

    fn word(&mut self) -> Result<String> {
        let (is_quoted, mut word) = (self.eat('\''), String::new());
        loop {
            budget::spend(1)?;
            let mut letters = self.rest.chars();
            word.push(match (letters.next(), is_quoted) {
                (Some('\\'), _) => letters.next().ok_or_else(|| {
                    Error::new(
                        code::SYNTAX_ERROR,
                        format!("there is no escaped character: \"{}\"", self.whole),
                    )
                })?,
                (Some('\''), true) if letters.next() != Some('\'') => break,
                (Some(':'), false) if self.is_query || !word.is_empty() => break,
                (Some(it), false) if is_space(it) || (self.is_query && SIGNS.contains(&it)) => {
                    break;
                }
                (Some(letter), _) => letter,
                (None, _) => break,
            });
            self.rest = letters.as_str();
        }
        if word.is_empty() || (is_quoted && !self.eat('\'')) {
            return Err(self.malformed());
        }
        Ok(word)
    }

    fn position(&mut self) -> Result<Position> {
        let (number, mut weight) = (self.number()?, 0);
        if number == 0 {
            return Err(self.error("wrong position info"));
        }
        for letter in self
            .take_while(&|it| it != ',' && !is_space(it))
            .chars()
            .filter(|it| !it.is_ascii_digit())
        {
            let given = weight_of(if letter == '*' { 'A' } else { letter });
            weight = given
                .filter(|_| weight == 0)
                .ok_or_else(|| self.malformed())?;
        }
        Ok(Position::new(number, weight))
    }

    fn term(&mut self) -> Result<Term<'static>> {
        let lexeme = self.word()?.into();
        let marks = if self.eat(':') {
            self.take_while(&|it| it == '*' || weight_of(it).is_some())
        } else {
            ""
        };
        let weights = marks
            .chars()
            .filter_map(weight_of)
            .fold(0, |all, weight| all | 1 << weight);
        Ok(Term {
            lexeme,
            weights,
            is_prefix: marks.contains('*'),
        })
    }

    fn binary_operator(&mut self) -> Result<Operator> {
        if self.eat('&') {
            return Ok(Operator::And);
        } else if self.eat('|') {
            return Ok(Operator::Or);
        } else if self.eat('<') {
            let operator = Operator::phrase(if self.eat('-') {
                1
            } else {
                self.number()?.into()
            })?;
            if self.eat('>') && !self.rest.is_empty() {
                return Ok(operator);
            }
        }
        Err(self.malformed())
    }

    /// Skips the word `or` of a web search, if an operand can follow it.
    fn eat_or(&mut self) -> bool {
        let Some((_, rest)) = self
            .rest
            .split_at_checked(2)
            .filter(|it| it.0.eq_ignore_ascii_case("or"))
        else {
            return false;
        };
        let mut letters = rest.chars();
        let ends = letters
            .next()
            .is_some_and(|it| !matches!(it, '-' | '_') && !is_alphanumeric(it));
        (ends && !letters.all(is_space))
            .then(|| self.rest = rest)
            .is_some()
    }
}

pub(crate) fn parse_vector(text: &str) -> Result<Arc<[u8]>> {
    let (mut input, _frame) = (
        Input {
            whole: text,
            rest: text,
            is_query: false,
        },
        budget::frame(),
    );
    let (mut builder, mut positions) = (vector::Builder::default(), Vec::new());
    while !input.is_at_end() {
        let word = input.word()?;
        while input.eat(if positions.is_empty() { ':' } else { ',' }) {
            budget::allocate(budget::STEP)?;
            positions.push(input.position()?);
        }
        builder.add(word.as_bytes(), &mut positions.drain(..))?;
    }
    builder.finish()
}

/// A complete operand. A removed stop word leaves a gap, which widens the phrase around it.
#[derive(Clone, Copy, Default)]
struct Operand {
    is_present: bool,
    gap_before: u16,
    gap_after: u16,
}

/// Converts from infix to postfix order, and removes stop words.
#[derive(Default)]
struct Builder {
    nodes: Vec<Node<'static>>,
    operands: Vec<Operand>,
    /// `None` is an opening parenthesis.
    pending: Vec<Option<Operator>>,
}

impl Builder {
    fn term(&mut self, term: Term<'static>) -> Result<()> {
        budget::allocate(3 * size_of::<Node<'_>>() + term.lexeme.len())?;
        self.nodes.push(Node::Term(term));
        self.operands.push(Operand {
            is_present: true,
            ..Operand::default()
        });
        Ok(())
    }

    /// Adds the lexemes of a text as one operand.
    fn words(&mut self, text: &Term<'_>, analyzer: Analyzer, is_phrase: bool) -> Result<()> {
        let mut last = None;
        analyzer.lexemes(&text.lexeme, &mut |lexeme, position| {
            self.term(Term {
                lexeme: lexeme.to_owned().into(),
                weights: text.weights,
                is_prefix: text.is_prefix,
            })?;
            match last.replace(position) {
                Some(last) if is_phrase => self.apply(Operator::phrase((position - last).into())?),
                Some(_) => self.apply(Operator::And),
                None => {}
            }
            Ok(())
        })?;
        self.operands.extend(last.is_none().then(Operand::default));
        Ok(())
    }

    fn apply(&mut self, mut operator: Operator) {
        let right = self.operands.pop().expect("an operator has operands");
        if operator == Operator::Not {
            self.nodes
                .extend(right.is_present.then_some(Node::Operator(operator)));
            return self.operands.push(right);
        }
        let left = self.operands.pop().expect("an operator has operands");
        let is_present = left.is_present || right.is_present;
        self.operands.push(match &mut operator {
            Operator::Phrase(distance) => {
                *distance = DISTANCE_MAX.min(left.gap_after + *distance + right.gap_before);
                Operand {
                    is_present,
                    gap_before: if left.is_present {
                        left.gap_before
                    } else {
                        *distance
                    },
                    gap_after: if right.is_present {
                        right.gap_after
                    } else {
                        *distance
                    },
                }
            }
            _ if left.is_present && right.is_present => Operand {
                is_present,
                ..Operand::default()
            },
            _ if (left.is_present, left.gap_before) > (right.is_present, right.gap_before) => left,
            _ => right,
        });
        self.nodes
            .extend((left.is_present && right.is_present).then_some(Node::Operator(operator)));
    }

    fn reduce(&mut self, precedence: u8) {
        while let Some(Some(operator)) = self
            .pending
            .pop_if(|it| it.is_some_and(|it| it.precedence() >= precedence))
        {
            self.apply(operator);
        }
    }

    fn open(&mut self, operator: Option<Operator>) -> Result<()> {
        if let Some(binary) = operator.filter(|it| *it != Operator::Not) {
            self.reduce(binary.precedence());
        }
        self.pending.push(operator);
        budget::allocate(size_of::<Node<'_>>())
    }

    /// Completes the innermost parentheses, or else the query. Returns whether there were parentheses.
    fn close(&mut self) -> bool {
        self.reduce(0);
        self.pending.pop().is_some()
    }
}

/// The text form, or with an analyzer `to_tsquery`.
pub(crate) fn parse_query(text: &str, analyzer: Option<Analyzer>) -> Result<Arc<[u8]>> {
    let (mut input, _frame) = (
        Input {
            whole: text,
            rest: text,
            is_query: true,
        },
        budget::frame(),
    );
    let (mut builder, mut has_operand) = (Builder::default(), false);
    while !input.is_at_end() {
        if has_operand && input.eat(')') {
            if !builder.close() {
                return Err(input.malformed());
            }
        } else if has_operand {
            builder.open(Some(input.binary_operator()?))?;
            has_operand = false;
        } else if input.eat('!') {
            builder.open(Some(Operator::Not))?;
        } else if input.eat('(') {
            builder.open(None)?;
        } else {
            match (input.term()?, analyzer) {
                (term, Some(analyzer)) => builder.words(&term, analyzer, true)?,
                (term, None) if term.lexeme.len() <= LEXEME_BYTES_MAX => builder.term(term)?,
                _ => {
                    return Err(Error::new(
                        code::PROGRAM_LIMIT_EXCEEDED,
                        format!("word is too long in tsquery: \"{text}\""),
                    ));
                }
            }
            has_operand = true;
        }
    }
    if !has_operand && !builder.pending.is_empty() {
        return Err(input.error("no operand"));
    } else if builder.close() {
        return Err(input.malformed());
    }
    query::encode(&builder.nodes)
}

fn unmarked(text: &str) -> Term<'_> {
    Term {
        lexeme: text.into(),
        weights: 0,
        is_prefix: false,
    }
}

pub(crate) fn plain_query(text: &str, analyzer: Analyzer, is_phrase: bool) -> Result<Arc<[u8]>> {
    let mut builder = Builder::default();
    builder.words(&unmarked(text), analyzer, is_phrase)?;
    query::encode(&builder.nodes)
}

/// Any text is a valid web search.
pub(crate) fn web_query(text: &str, analyzer: Analyzer) -> Result<Arc<[u8]>> {
    let (mut input, mut builder) = (
        Input {
            whole: text,
            rest: text,
            is_query: true,
        },
        Builder::default(),
    );
    let is_ignored = |it| is_space(it) || SIGNS.contains(&it);
    loop {
        input.take_while(&is_ignored);
        if input.eat('-') {
            builder.open(Some(Operator::Not))?;
            continue;
        }
        let is_quoted = input.eat('"');
        input.eat(':');
        let words =
            input.take_while(&|it| it != '"' && (is_quoted || !(it == ':' || is_ignored(it))));
        if is_quoted {
            input.eat('"');
        }
        builder.words(&unmarked(words), analyzer, true)?;
        input.take_while(&is_ignored);
        if input.rest.is_empty() {
            builder.close();
            return query::encode(&builder.nodes);
        }
        builder.open(Some(if input.eat_or() {
            Operator::Or
        } else {
            Operator::And
        }))?;
    }
}
