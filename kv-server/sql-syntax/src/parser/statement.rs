//! Tells statements apart, and parses those about other statements: `PREPARE`, cursors, `EXPLAIN`.

use super::Parser;
use crate::ast::{
    Declare, FetchDirection, Name, NamedOption, OptionValue, Statement, StatementKind,
};
use crate::error::{Result, fail};
use crate::keyword::Class;
use crate::lexer::Kind;

impl Parser<'_> {
    pub(crate) fn statements(&mut self) -> Result<Vec<Statement>> {
        let mut statements = Vec::new();
        while self.kind() != Kind::End {
            if !self.eat(";") {
                statements.push(self.spanned(Self::statement)?);
                if !self.at_statement_end() {
                    return self.unexpected();
                }
            }
        }
        Ok(statements)
    }

    pub(super) fn spanned(
        &mut self,
        rule: fn(&mut Self) -> Result<StatementKind>,
    ) -> Result<Statement> {
        let start = self.offset();
        let kind = rule(self)?;
        Ok(Statement {
            kind,
            span: start..self.previous_end(),
        })
    }

    fn statement(&mut self) -> Result<StatementKind> {
        if let Some(command) = self.role_statement()? {
            return Ok(StatementKind::Role(Box::new(command)));
        }
        if let Some(command) = self.type_statement()? {
            return Ok(StatementKind::Type(Box::new(command)));
        }
        if let Some(command) = self.routine_statement()? {
            return Ok(StatementKind::Routine(Box::new(command)));
        }
        let rule: fn(&mut Self) -> Result<StatementKind> = match self.word {
            "select" | "insert" | "update" | "delete" | "with" | "values" | "table" | "merge"
            | "(" => return self.plannable_or_into(),
            "commit" | "rollback" if self.peek(1) == "prepared" => return self.other_statement(),
            "commit" | "end" => |parser| parser.end_transaction(true),
            "rollback" => Self::rollback,
            "abort" => |parser| parser.end_transaction(false),
            "begin" => |parser| parser.begin(false),
            "start" => |parser| parser.begin(true),
            "savepoint" => |parser| parser.name().map(StatementKind::Savepoint),
            "release" => |parser| parser.savepoint_name().map(StatementKind::Release),
            "lock" => Self::lock,
            "set" => Self::set,
            "reset" => |parser| parser.setting_or_all().map(StatementKind::Reset),
            "show" => |parser| parser.setting_or_all().map(StatementKind::Show),
            "discard" => Self::discard,
            "listen" => |parser| parser.name().map(StatementKind::Listen),
            "unlisten" => |parser| parser.name_or("*").map(StatementKind::Unlisten),
            "notify" => Self::notify,
            "copy" => Self::copy,
            "call" => |parser| parser.name_and_arguments().map(StatementKind::Call),
            "do" => Self::do_block,
            "create" => Self::create,
            "alter" => Self::alter,
            "drop" => Self::drop_objects,
            "truncate" => Self::truncate,
            "comment" => Self::comment,
            "refresh" => Self::refresh,
            "prepare" => Self::prepare,
            "execute" => Self::execute,
            "deallocate" => Self::deallocate,
            "declare" => Self::declare,
            "fetch" => |parser| parser.fetch(false),
            "move" => |parser| parser.fetch(true),
            "close" => |parser| parser.name_or("all").map(StatementKind::Close),
            "explain" => Self::explain,
            "vacuum" => |parser| parser.maintenance(true),
            "analyze" | "analyse" => |parser| parser.maintenance(false),
            "reindex" => Self::reindex,
            "checkpoint" => |_| Ok(StatementKind::Checkpoint),
            _ => return self.other_statement(),
        };
        self.advance();
        rule(self)
    }

    fn other_statement(&self) -> Result<StatementKind> {
        self.refuse_other_statement()?;
        self.unexpected()
    }

    /// A name, or `None` for the word that means all.
    pub(super) fn name_or(&mut self, all: &str) -> Result<Option<Name>> {
        if self.eat(all) {
            Ok(None)
        } else {
            self.name().map(Some)
        }
    }

    fn prepare(&mut self) -> Result<StatementKind> {
        if self.word == "transaction" && self.token(1).kind == Kind::String {
            return self.unsupported("PREPARE TRANSACTION");
        }
        let name = self.name()?;
        let types = if self.word == "(" {
            self.list_in_parentheses(Self::type_name)?
        } else {
            Vec::new()
        };
        self.expect("as")?;
        Ok(StatementKind::Prepare {
            name,
            types,
            statement: Box::new(self.spanned(Self::plannable)?),
        })
    }

    fn execute(&mut self) -> Result<StatementKind> {
        let name = self.name()?;
        let arguments = if self.word == "(" {
            self.list_in_parentheses(Self::expression)?
        } else {
            Vec::new()
        };
        Ok(StatementKind::Execute { name, arguments })
    }

    fn deallocate(&mut self) -> Result<StatementKind> {
        self.skip_before_name("prepare");
        self.name_or("all").map(StatementKind::Deallocate)
    }

    /// Takes an optional keyword, unless it ends the statement and so is the name itself.
    pub(super) fn skip_before_name(&mut self, word: &str) -> bool {
        !matches!(self.peek(1), "" | ";") && self.eat(word)
    }

    fn declare(&mut self) -> Result<StatementKind> {
        let name = self.name()?;
        let (mut is_binary, mut is_scroll, mut is_no_scroll) = (false, false, false);
        while !self.eat("cursor") {
            if self.eat("binary") {
                is_binary = true;
            } else if self.eat("scroll") {
                is_scroll = true;
            } else if self.clause("no", "scroll")? {
                is_no_scroll = true;
            } else {
                self.either("insensitive", "asensitive")?;
            }
        }
        if is_scroll && is_no_scroll {
            return fail(
                "42P11",
                "cannot specify both SCROLL and NO SCROLL",
                name.offset,
            );
        }
        let with_hold = !self.clause("without", "hold")? && self.clause("with", "hold")?;
        self.expect("for")?;
        let query = *self.query()?;
        Ok(StatementKind::Declare(Box::new(Declare {
            name,
            is_binary,
            is_scroll,
            with_hold,
            query,
        })))
    }

    fn fetch(&mut self, is_move: bool) -> Result<StatementKind> {
        let direction = if self.skip_before_name("prior") {
            FetchDirection::Backward(1)
        } else if self.skip_before_name("first") {
            FetchDirection::Absolute(1)
        } else if self.skip_before_name("last") {
            FetchDirection::Absolute(-1)
        } else if self.skip_before_name("absolute") {
            FetchDirection::Absolute(self.signed_integer()?)
        } else if self.skip_before_name("relative") {
            FetchDirection::Relative(self.signed_integer()?)
        } else if self.skip_before_name("next") {
            FetchDirection::Forward(1)
        } else {
            let is_backward =
                !self.skip_before_name("forward") && self.skip_before_name("backward");
            let count = match self.at_number() {
                true => self.signed_integer()?,
                false if self.eat("all") => i64::MAX,
                false => 1,
            };
            if is_backward == (count < 0) {
                FetchDirection::Forward(count.abs())
            } else {
                FetchDirection::Backward(count.abs())
            }
        };
        let _ = self.eat("from") || self.eat("in");
        Ok(StatementKind::Fetch {
            cursor: self.name()?,
            direction,
            is_move,
        })
    }

    pub(super) fn signed_integer(&mut self) -> Result<i64> {
        let sign = if !self.eat("+") && self.eat("-") {
            -1
        } else {
            1
        };
        Ok(sign * self.small_integer()?)
    }

    fn explain(&mut self) -> Result<StatementKind> {
        let options = if self.peek(1) == "(" && self.word == "(" || self.at_subquery() {
            Vec::new()
        } else {
            self.utility_options(&["analyze", "verbose"])?
        };
        let statement = match self.word {
            "create" | "declare" | "refresh" => {
                return self.unsupported(&format!("EXPLAIN {}", self.word.to_ascii_uppercase()));
            }
            "execute" => self.spanned(Self::statement)?,
            _ => self.spanned(Self::plannable)?,
        };
        Ok(StatementKind::Explain {
            options,
            statement: Box::new(statement),
        })
    }

    /// `VACUUM` or `ANALYZE`.
    fn maintenance(&mut self, is_vacuum: bool) -> Result<StatementKind> {
        let words: &[&str] = if is_vacuum {
            &["full", "freeze", "verbose", "analyze"]
        } else {
            &["verbose"]
        };
        let options = self.utility_options(words)?;
        let mut tables = Vec::new();
        if !self.at_statement_end() {
            tables = self.list(|parser| {
                let table = parser.qualified_name()?;
                parser.refuse("(", "ANALYZE of single columns")?;
                Ok(table)
            })?;
        }
        Ok(if is_vacuum {
            StatementKind::Vacuum { options, tables }
        } else {
            StatementKind::Analyze { options, tables }
        })
    }

    /// Options in parentheses, or some of `words` in their order.
    pub(super) fn utility_options(&mut self, words: &[&str]) -> Result<Vec<NamedOption>> {
        let mut options = Vec::new();
        if self.word == "(" {
            options = self.list_in_parentheses(|parser| {
                if parser.class() == Some(Class::Reserved) && !parser.word.starts_with("analy") {
                    return parser.unexpected();
                }
                Ok(NamedOption {
                    name: parser.label()?,
                    value: parser.option_value()?,
                })
            })?;
        } else {
            for word in words {
                if self.word == *word || (self.word, *word) == ("analyse", "analyze") {
                    options.push(NamedOption {
                        name: self.label()?,
                        value: OptionValue::None,
                    });
                }
            }
        }
        for option in options
            .iter_mut()
            .filter(|option| option.name.text == "analyse")
        {
            option.name.text = "analyze".to_owned();
        }
        Ok(options)
    }

    /// The value of an option in parentheses, which may be left out.
    pub(super) fn option_value(&mut self) -> Result<OptionValue> {
        if matches!(self.word, "," | ")") {
            return Ok(OptionValue::None);
        }
        self.setting_value().map(OptionValue::Text)
    }
}
