//! Statements about the session: transactions, locks, settings and notifications.

use super::Parser;
use crate::ast::{Discard, Isolation, Name, StatementKind, TableLockMode, TransactionModes};
use crate::error::Result;
use crate::keyword::Class;
use crate::lexer::Kind;

/// An entry comes before those that it begins with.
const LOCK_MODES: [(&str, TableLockMode); 8] = [
    ("access share", TableLockMode::AccessShare),
    ("row share", TableLockMode::RowShare),
    ("row exclusive", TableLockMode::RowExclusive),
    (
        "share update exclusive",
        TableLockMode::ShareUpdateExclusive,
    ),
    ("share row exclusive", TableLockMode::ShareRowExclusive),
    ("share", TableLockMode::Share),
    ("exclusive", TableLockMode::Exclusive),
    ("access exclusive", TableLockMode::AccessExclusive),
];

impl Parser<'_> {
    fn skip_work(&mut self) {
        let _ = self.eat("work") || self.eat("transaction");
    }

    pub(super) fn begin(&mut self, is_start: bool) -> Result<StatementKind> {
        if is_start {
            self.expect("transaction")?;
        } else {
            self.skip_work();
        }
        let modes = if self.at_statement_end() {
            TransactionModes::default()
        } else {
            self.transaction_modes()?
        };
        Ok(StatementKind::Begin { modes, is_start })
    }

    fn transaction_modes(&mut self) -> Result<TransactionModes> {
        let mut modes = TransactionModes::default();
        loop {
            if self.clause("isolation", "level")? {
                modes.isolation = Some(self.isolation()?);
            } else if self.eat("read") {
                modes.is_read_only = Some(self.either("only", "write")?);
            } else {
                modes.is_deferrable = Some(!self.eat("not"));
                self.expect("deferrable")?;
            }
            if !self.eat(",") && self.at_statement_end() {
                return Ok(modes);
            }
        }
    }

    fn isolation(&mut self) -> Result<Isolation> {
        Ok(if self.clause("repeatable", "read")? {
            Isolation::RepeatableRead
        } else if self.either("serializable", "read")? {
            Isolation::Serializable
        } else if self.either("committed", "uncommitted")? {
            Isolation::ReadCommitted
        } else {
            Isolation::ReadUncommitted
        })
    }

    pub(super) fn end_transaction(&mut self, is_commit: bool) -> Result<StatementKind> {
        self.skip_work();
        let mut is_chained = false;
        if self.eat("and") {
            is_chained = !self.eat("no");
            self.expect("chain")?;
        }
        Ok(if is_commit {
            StatementKind::Commit { is_chained }
        } else {
            StatementKind::Rollback { is_chained }
        })
    }

    pub(super) fn rollback(&mut self) -> Result<StatementKind> {
        if self.eat("to") || self.eat_all("work to") || self.eat_all("transaction to") {
            return self.savepoint_name().map(StatementKind::RollbackTo);
        }
        self.end_transaction(false)
    }

    pub(super) fn savepoint_name(&mut self) -> Result<Name> {
        self.skip_before_name("savepoint");
        self.name()
    }

    pub(super) fn lock(&mut self) -> Result<StatementKind> {
        self.eat("table");
        let tables = self.list(Self::relation)?;
        let mut mode = TableLockMode::AccessExclusive;
        if self.eat("in") {
            let Some(found) = LOCK_MODES.iter().find(|(words, _)| self.eat_all(words)) else {
                return self.unexpected();
            };
            mode = found.1;
            self.expect("mode")?;
        }
        Ok(StatementKind::Lock {
            tables,
            mode,
            is_nowait: self.eat("nowait"),
        })
    }

    /// Whether the current word is the name of a setting, even if it is a keyword of `SET`.
    fn at_assignment(&self) -> bool {
        matches!(self.peek(1), "=" | "to" | "." | "from")
    }

    pub(super) fn set(&mut self) -> Result<StatementKind> {
        if !self.at_assignment() && self.eat("constraints") {
            let names = if self.eat("all") {
                Vec::new()
            } else {
                self.list(Self::qualified_name)?
            };
            let is_deferred = self.either("deferred", "immediate")?;
            return Ok(StatementKind::SetConstraints { names, is_deferred });
        }
        let has_scope = matches!(self.word, "local" | "session")
            && !self.at_assignment()
            && !matches!(self.peek(1), "authorization" | "characteristics");
        let is_local = has_scope && self.advance() == "local";
        let (name, values) = match self.peek(0) {
            _ if self.at_assignment() => return self.assignment(is_local),
            _ if self.eat_all("transaction snapshot") => {
                return self.string().map(StatementKind::SetSnapshot);
            }
            "transaction" | "session" if self.peek(1) != "authorization" => {
                let is_session = self.clause("session", "characteristics as")?;
                self.expect("transaction")?;
                return Ok(StatementKind::SetTransaction {
                    modes: self.transaction_modes()?,
                    is_session,
                });
            }
            _ if self.eat_all("session authorization") => {
                let user = if self.eat("default") {
                    None
                } else {
                    Some(self.word_or_string()?)
                };
                ("session_authorization", user)
            }
            _ if self.clause("time", "zone")? => ("timezone", self.time_zone()?),
            _ if self.eat("role") => ("role", Some(self.word_or_string()?)),
            _ if self.eat("schema") => ("search_path", Some(self.string()?)),
            _ if self.eat("names") => {
                let is_default = self.eat("default") || self.at_statement_end();
                (
                    "client_encoding",
                    if is_default {
                        None
                    } else {
                        Some(self.string()?)
                    },
                )
            }
            _ => {
                self.refuse_any("catalog,xml option", "SET")?;
                return self.assignment(is_local);
            }
        };
        Ok(StatementKind::Set {
            name: name.to_owned(),
            values: values.into_iter().collect(),
            is_local,
        })
    }

    fn assignment(&mut self, is_local: bool) -> Result<StatementKind> {
        let name = self.setting_name()?;
        self.refuse("from current", "SET FROM CURRENT")?;
        self.either("=", "to")?;
        let values = if self.eat("default") {
            Vec::new()
        } else {
            self.list(Self::setting_value)?
        };
        Ok(StatementKind::Set {
            name,
            values,
            is_local,
        })
    }

    /// An interval is given as `INTERVAL '...'`, as PostgreSQL passes it to the setting.
    fn time_zone(&mut self) -> Result<Option<String>> {
        if self.eat("default") || self.eat("local") {
            return Ok(None);
        }
        if !self.eat("interval") {
            return self.setting_value().map(Some);
        }
        self.precision()?;
        let mut interval = self.string()?;
        if self.word == "hour" && !interval.contains(':') {
            interval.push_str(":00");
        }
        if self.word == "hour" {
            self.interval_fields()?;
        }
        self.refuse("minute", "a time zone in minutes")?;
        Ok(Some(format!("INTERVAL '{interval}'")))
    }

    pub(super) fn setting_name(&mut self) -> Result<String> {
        let mut name = self.name()?.text;
        while self.eat(".") {
            name.extend([".", &self.name()?.text]);
        }
        name.make_ascii_lowercase();
        Ok(name)
    }

    /// What `SHOW` and `RESET` name.
    pub(super) fn setting_or_all(&mut self) -> Result<Option<String>> {
        let name = match self.peek(0) {
            _ if self.eat("all") => return Ok(None),
            _ if self.eat_all("time zone") => "timezone",
            _ if self.eat_all("transaction isolation level") => "transaction_isolation",
            _ if self.eat_all("session authorization") => "session_authorization",
            _ => return self.setting_name().map(Some),
        };
        Ok(Some(name.to_owned()))
    }

    pub(super) fn setting_value(&mut self) -> Result<String> {
        if self.at_number() {
            self.signed_number()
        } else {
            self.word_or_string()
        }
    }

    pub(super) fn word_or_string(&mut self) -> Result<String> {
        if self.kind() == Kind::String {
            return self.string();
        }
        if self.class() == Some(Class::Reserved) && !matches!(self.word, "true" | "false" | "on") {
            return self.unexpected();
        }
        Ok(self.label()?.text)
    }

    pub(super) fn discard(&mut self) -> Result<StatementKind> {
        let what = match self.peek(0) {
            "all" => Discard::All,
            "plans" => Discard::Plans,
            "sequences" => Discard::Sequences,
            "temp" | "temporary" => Discard::Temp,
            _ => return self.unexpected(),
        };
        self.advance();
        Ok(StatementKind::Discard(what))
    }

    pub(super) fn notify(&mut self) -> Result<StatementKind> {
        let channel = self.name()?;
        let payload = self.after(",", Self::string)?.unwrap_or_default();
        Ok(StatementKind::Notify { channel, payload })
    }
}
