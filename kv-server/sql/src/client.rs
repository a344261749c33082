//! The interface through which a session sends results to its client, and receives the data of `COPY`.

use bytes::Bytes;
use flotilla_sql_store::Pending;
use flotilla_sql_types::{Context, Modifier, NO_MODIFIER, Result, Type, Value};

use crate::schema::{domain_array, domain_of};
use crate::txn::Notice;

/// A column of a result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    /// Its name.
    pub name: String,
    /// Its type.
    pub ty: Type,
    /// The modifier of its type; -1 if there is none, and less for an array of a domain.
    pub modifier: Modifier,
    /// The oid of the table from which it comes unchanged, or whose whole row it is; otherwise 0.
    pub table: u32,
    /// Its number in that table, from 1; otherwise 0.
    pub number: i16,
    /// The name of its collation, unless that is the default.
    pub collation: Option<&'static str>,
}

impl Column {
    /// The oid of its elements' domain, if it is an array of one.
    pub fn element_domain(&self) -> Option<u32> {
        domain_of(self.modifier)
    }

    /// The oid and the modifier of its type in the wire protocol.
    pub fn wire_type(&self) -> (u32, Modifier) {
        match self.element_domain() {
            Some(domain) => (domain_array(domain), NO_MODIFIER),
            None => (self.ty.0, self.modifier),
        }
    }
}

/// The receiver of a statement's results. The methods without a future only fill a buffer.
pub trait Client: Send {
    /// Rows follow. Only [`Session::simple`](crate::Session::simple) calls this.
    fn columns(&mut self, columns: &[Column]);

    /// One row.
    fn row(&mut self, columns: &[Column], values: &[Value], context: &Context) -> Result<()>;

    /// A statement has completed. The tag is PostgreSQL's, such as `UPDATE 3`; it is empty for an empty query.
    fn complete(&mut self, tag: &str);

    /// A notice or a warning.
    fn notice(&mut self, notice: &Notice);

    /// Whether the session must call [`Self::flush`] before it sends more.
    fn is_full(&self) -> bool;

    /// Sends what is buffered. An error fails the statement.
    fn flush(&mut self) -> Pending<'_, Result<()>>;

    /// `COPY FROM STDIN` starts.
    fn start_copy_in(&mut self, is_binary: bool, columns: usize) -> Result<()>;

    /// The next piece of its data, of any size; `None` at the end.
    fn read_copy(&mut self) -> Pending<'_, Result<Option<Bytes>>>;

    /// `COPY TO STDOUT` starts.
    fn start_copy_out(&mut self, is_binary: bool, columns: usize) -> Result<()>;

    /// One of its rows, or its header or trailer.
    fn write_copy(&mut self, data: &[u8]);

    /// It has no more data.
    fn end_copy_out(&mut self);
}
