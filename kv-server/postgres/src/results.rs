//! Turns the results of a statement into messages, and carries the data of `COPY`.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use flotilla_sql::{Client, Column, Notice};
use flotilla_sql_store::Pending;
use flotilla_sql_types::{Context, Error, Result, Value, code};

use crate::decode::{self, MESSAGE_BYTES_MAX, violation};
use crate::encode::Output;
use crate::socket::Socket;

/// With this much output a statement waits for the socket.
pub(crate) const OUTPUT_BYTES_MAX: usize = 64 << 10;

pub(crate) struct Results<'a> {
    pub(crate) socket: &'a Socket,
    pub(crate) output: &'a mut Output,
    /// Which columns are binary.
    pub(crate) formats: &'a [bool],
    /// Counts completed statements.
    pub(crate) completed: &'a AtomicU64,
}

impl Results<'_> {
    async fn copy_data(&mut self) -> Result<Option<Bytes>> {
        self.socket.send(self.output).await?;
        loop {
            let frame = self.socket.frame(true, MESSAGE_BYTES_MAX).await?;
            let body = frame.slice_ref(self.socket.body(&frame)?);
            match frame[0] {
                b'd' => return Ok(Some(body)),
                b'c' => return Ok(None),
                b'f' => {
                    let text = format!("COPY from stdin failed: {}", decode::text(&body)?);
                    return Err(Error::new(code::QUERY_CANCELED, text));
                }
                // A client sends these after Execute, before it knows that the statement is a COPY.
                b'H' | b'S' => {}
                other => {
                    let text =
                        format!("unexpected message type 0x{other:02X} during COPY from stdin");
                    return Err(self.socket.handle.end(violation(text)));
                }
            }
        }
    }
}

impl Client for Results<'_> {
    fn columns(&mut self, columns: &[Column]) {
        self.output.row_description(Some(columns), self.formats);
    }

    fn row(&mut self, columns: &[Column], values: &[Value], context: &Context) -> Result<()> {
        self.output.row(columns, values, self.formats, context)
    }

    fn complete(&mut self, tag: &str) {
        if tag.is_empty() {
            return self.output.raw(b'I', &[]);
        }
        self.completed.fetch_add(1, Ordering::Relaxed);
        self.output.texts(b'C', &[tag]);
    }

    fn notice(&mut self, notice: &Notice) {
        self.output.report(b'N', notice.level(), &notice.fields, "");
    }

    fn is_full(&self) -> bool {
        self.output.bytes.len() >= OUTPUT_BYTES_MAX
    }

    fn flush(&mut self) -> Pending<'_, Result<()>> {
        Box::pin(self.socket.send(self.output))
    }

    fn start_copy_in(&mut self, is_binary: bool, columns: usize) -> Result<()> {
        self.output.copy_response(b'G', is_binary, columns);
        Ok(())
    }

    fn read_copy(&mut self) -> Pending<'_, Result<Option<Bytes>>> {
        Box::pin(self.copy_data())
    }

    fn start_copy_out(&mut self, is_binary: bool, columns: usize) -> Result<()> {
        self.output.copy_response(b'H', is_binary, columns);
        Ok(())
    }

    fn write_copy(&mut self, data: &[u8]) {
        self.output.raw(b'd', data);
    }

    fn end_copy_out(&mut self) {
        self.output.raw(b'c', &[]);
    }
}
