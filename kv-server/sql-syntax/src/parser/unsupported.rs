//! Statements of PostgreSQL that Flotilla lacks. They are known by their first words and refused
//! with 0A000; the rest of their text is not checked.

use super::Parser;
use crate::error::Result;

const STATEMENTS: &str =
    "cluster,commit prepared,import foreign schema,load,rollback prepared,security label";

/// What `CREATE`, `ALTER` and `DROP` can name. An entry comes before those that it begins with.
const OBJECTS: &str = "access method,aggregate,assertion,cast,collation,constraint trigger,\
    conversion,database,default conversion,default privileges,domain,event trigger,extension,\
    foreign data wrapper,foreign table,function,group,language,large object,materialized view,\
    operator class,operator family,operator,owned,policy,procedural language,procedure,publication,\
    recursive view,role,routine,rule,schema,server,statistics,subscription,system,tablespace,\
    text search,transform,trigger,trusted,type,user mapping,user,view";

impl Parser<'_> {
    /// Refuses `prefix` and the first of the `phrases` that comes next, if one does. Commas
    /// separate the phrases.
    pub(super) fn refuse_any(&self, phrases: &str, prefix: &str) -> Result<()> {
        let Some(phrase) = phrases.split(',').find(|phrase| self.sees(phrase)) else {
            return Ok(());
        };
        let phrase = phrase.to_ascii_uppercase().replace('(', "(...)");
        self.unsupported(format!("{prefix} {phrase}").trim_start())
    }

    pub(super) fn refuse_other_statement(&self) -> Result<()> {
        self.refuse_any(STATEMENTS, "")
    }

    /// Fails for what follows `verb`, which is not an object that Flotilla has.
    pub(super) fn other_object<T>(&mut self, verb: &str) -> Result<T> {
        self.refuse_any(OBJECTS, verb)?;
        self.unexpected()
    }
}
