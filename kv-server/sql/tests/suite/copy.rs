//! `COPY` with data that a script cannot hold: binary, other encodings, any message boundaries, and more than one commit.

use std::future::ready;

use bytes::Bytes;
use flotilla_sql::{Client, Column, Notice, Session};
use flotilla_sql_store::{Pending, StoreErrorKind};
use flotilla_sql_types::{Context, Error, Result, Value};

use crate::harness::Member;

/// About 160 of these rows fill a single request to the store.
const WIDE_TABLE: &str =
    "CREATE TABLE t (a int PRIMARY KEY, b serial UNIQUE, pad text DEFAULT repeat('x', 100000))";
const WIDE_COPY: &str = "COPY t (a) FROM STDIN";

/// Sends data in pieces of one size, and keeps what it receives.
struct Pipe {
    input: Bytes,
    piece: usize,
    output: Vec<u8>,
}

impl Pipe {
    fn new(data: &[u8], piece: usize) -> Self {
        let (input, output) = (Bytes::copy_from_slice(data), Vec::new());
        Self {
            input,
            piece,
            output,
        }
    }
}

impl Client for Pipe {
    fn columns(&mut self, _: &[Column]) {}

    fn row(&mut self, _: &[Column], _: &[Value], _: &Context) -> Result<()> {
        Ok(())
    }

    fn complete(&mut self, _: &str) {}

    fn notice(&mut self, _: &Notice) {}

    fn is_full(&self) -> bool {
        true
    }

    fn flush(&mut self) -> Pending<'_, Result<()>> {
        Box::pin(ready(Ok(())))
    }

    fn start_copy_in(&mut self, _: bool, _: usize) -> Result<()> {
        Ok(())
    }

    fn read_copy(&mut self) -> Pending<'_, Result<Option<Bytes>>> {
        let piece = self.input.split_to(self.piece.min(self.input.len()));
        Box::pin(ready(Ok(Some(piece).filter(|piece| !piece.is_empty()))))
    }

    fn start_copy_out(&mut self, _: bool, _: usize) -> Result<()> {
        Ok(())
    }

    fn write_copy(&mut self, data: &[u8]) {
        self.output.extend(data);
    }

    fn end_copy_out(&mut self) {}
}

struct Copier {
    member: Member,
    session: Session,
}

impl Copier {
    fn new(setup: &str) -> Self {
        let member = Member::new();
        let mut session = member.connect();
        member.run(&mut session, setup);
        Self { member, session }
    }

    fn copy(&mut self, text: &str, data: &[u8], piece: usize) -> Result<Vec<u8>> {
        let mut pipe = Pipe::new(data, piece);
        let result = self.member.finish(self.session.simple(text, &mut pipe));
        match result {
            Ok(()) => assert!(pipe.input.is_empty(), "data is left over"),
            Err(_) => self.member.finish(self.session.fail()),
        }
        result.map(|()| pipe.output)
    }

    fn load(&mut self, numbers: impl IntoIterator<Item = u32>) -> Result<()> {
        self.copy(WIDE_COPY, &lines(numbers), 100).map(drop)
    }

    fn query(&mut self, text: &str) -> String {
        self.member.query(&mut self.session, text)
    }
}

fn lines(numbers: impl IntoIterator<Item = u32>) -> Vec<u8> {
    let lines = numbers.into_iter().map(|number| format!("{number}\n"));
    lines.collect::<String>().into()
}

fn place(error: &Error) -> String {
    format!("{} {}", error.code, error.context.as_deref().unwrap_or(""))
}

/// Options, data, and what PostgreSQL makes of them: the table in the text format, or the error's code and context.
const CASES: &[(&str, &[u8], &str)] = &[
    ("", b"1\ta\r\n2\tb\\\r\r\n\\.\r\nrest", "1\ta\n2\tb\\r\n"),
    ("", b"1\ta\r2\tb\\", "1\ta\n2\tb\n"),
    ("", b"1\ta\n2\tb\r\n", "22P04 COPY t, line 2"),
    ("", b"1\ta\r\n2\tb\n", "22P04 COPY t, line 2"),
    ("", b"1\ta\r\n\\.\n", "22P04 COPY t, line 2"),
    ("", b"1\ta\n\\.", "22P04 COPY t, line 2"),
    ("", b"1\t\xC3\n", "22021 COPY t, line 1"),
    ("", b"1\ta\n\\N\tb\n", "23502 COPY t, line 2: \"\\N\tb\""),
    ("", b"1\ta\n1\tb\n", "23505 COPY t, line 2"),
    ("", b"1\n", "22P04 COPY t, line 1: \"1\""),
    (
        "CSV HEADER",
        b"\xEF\xBB\xBFa,b\r\n1,\"x\ny\"\r\n2,\xC3\xA4",
        "1\tx\\ny\n2\tä\n",
    ),
    (
        "CSV",
        b"\xEF\xBB\xBF1,a\r\n",
        "22P02 COPY t, line 1, column a: \"\u{FEFF}1\"",
    ),
    (
        "CSV",
        b"1,\"x\ry\"\r2,\\.\r\\.\rrest",
        "1\tx\\ry\n2\t\\\\.\n",
    ),
    (
        "CSV",
        b"1,a\n2,\"x\ny\"\nz,b\n",
        "22P02 COPY t, line 4, column a: \"z\"",
    ),
    (
        "CSV",
        b"1,a\n\\.b,c\n",
        "22P02 COPY t, line 2, column a: \"\\.b\"",
    ),
    ("CSV", b"1,a\r\n2,b\n", "22P04 COPY t, line 2"),
    ("CSV ESCAPE '\\'", b"1,\"\\\"\n\\\\\"\n", "1\t\"\\n\\\\\n"),
    (
        "CSV DELIMITER ';' ENCODING 'WIN1252'",
        b"1;\x80 3,5 \xE4\r\n",
        "1\t€ 3,5 ä\n",
    ),
    (
        "CSV ENCODING 'WIN1252'",
        b"1,\x81\n",
        "22P05 COPY t, line 1",
    ),
    ("CSV ENCODING 'ISO-8859-1'", b"1,\xE4\n", "1\tä\n"),
];

#[test]
fn line_ends_and_encodings_are_read_wherever_messages_end() {
    let mut copier = Copier::new("CREATE TABLE t (a int PRIMARY KEY, b text)");
    for (options, data, expected) in CASES {
        for piece in [1, 2, 3, 1000] {
            let text = format!("DELETE FROM t; COPY t FROM STDIN {options}; COPY t TO STDOUT");
            let result = match copier.copy(&text, data, piece) {
                Ok(output) => String::from_utf8(output).unwrap(),
                Err(error) => place(&error),
            };
            assert_eq!(result, *expected, "{} by {piece}", data.escape_ascii());
        }
    }
}

#[test]
fn every_format_reads_what_it_wrote() {
    let mut copier = Copier::new(
        r#"CREATE TABLE t (a int PRIMARY KEY, b text, c numeric(5, 2), d timestamptz, e bytea, f jsonb, g text[]);
        INSERT INTO t VALUES (1, E'€\t"\\.\r\n,', 1.5, '2020-02-29 12:00Z', '\x00ff', '{"a": [null]}', '{"a,b",NULL}'),
            (2, '', NULL, NULL, '', 'null', '{}'), (3, '\N', 'NaN', 'infinity', NULL, NULL, NULL)"#,
    );
    let rows = copier.query("TABLE t");
    for options in [
        "",
        "BINARY",
        "CSV HEADER",
        "CSV ESCAPE '\\' ENCODING 'WIN1252'",
    ] {
        let data = copier.copy(&format!("COPY t TO STDOUT {options}"), b"", 1);
        let text = format!("TRUNCATE t; COPY t FROM STDIN {options}");
        copier.copy(&text, &data.unwrap(), 1).unwrap();
        assert_eq!(copier.query("TABLE t"), rows, "{options}");
    }
}

#[test]
fn binary_data_has_the_layout_of_postgresql_and_damage_is_refused() {
    let mut copier = Copier::new("CREATE TABLE t (a int2, b text); INSERT INTO t VALUES (7)");
    let data = b"PGCOPY\n\xFF\r\n\0\0\0\0\0\0\0\0\0\0\x02\0\0\0\x02\0\x07\xFF\xFF\xFF\xFF\xFF\xFF";
    assert_eq!(
        copier.copy("COPY t TO STDOUT BINARY", b"", 1).unwrap(),
        data
    );
    let mut code = |data: &[u8]| {
        let result = copier.copy("COPY t FROM STDIN BINARY", data, 3);
        result.err().map(|error| error.code)
    };
    for length in 0..=data.len() {
        // The trailer is optional.
        let expected = (![19, 31, 33].contains(&length)).then_some("22P04");
        assert_eq!(code(&data[..length]), expected, "{length} bytes");
    }
    assert_eq!(code(&[&data[..], b"x"].concat()), Some("22P04"));
    for (position, byte, expected) in [
        (0, b'p', "22P04"),
        (12, 1, "22P04"),
        (20, 3, "22P04"),
        (21, 0x7F, "54000"),
        (21, 0x80, "22P04"),
        (24, 3, "22P03"),
    ] {
        let mut damaged = *data;
        damaged[position] = byte;
        assert_eq!(code(&damaged), Some(expected), "byte {position}");
    }
    assert_eq!(copier.query("SELECT count(*) FROM t"), "3");
}

#[test]
fn copy_in_parts_is_atomic_for_an_empty_table_and_after_another_write() {
    let mut copier = Copier::new(&format!("{WIDE_TABLE}; SET flotilla.copy_in_parts = on"));
    assert_eq!(
        place(&copier.load((1..300).chain([1])).unwrap_err()),
        "23505 COPY t, line 300"
    );
    copier.query("INSERT INTO t VALUES (0)");
    copier.query("BEGIN; INSERT INTO t VALUES (1000)");
    copier.load(1..400).unwrap();
    assert_eq!(copier.query("ROLLBACK; SELECT count(*) FROM t"), "1");
}

#[test]
fn failed_copy_in_parts_reports_the_rows_that_remain() {
    let mut copier = Copier::new(&format!("{WIDE_TABLE}; INSERT INTO t VALUES (0)"));
    let hint = |error: Error| format!("{} {}", error.code, error.hint.as_deref().unwrap());
    copier.query("SET flotilla.copy_in_parts = on");
    copier.load(1..400).unwrap();
    assert_eq!(copier.query("SELECT count(*) FROM t WHERE b > 0"), "400");
    let failed = hint(copier.load((400..800).chain([0])).unwrap_err());
    let kept = copier.query("SELECT count(*) FROM t WHERE a >= 400");
    assert!(failed.contains(&format!("the first {kept} rows are committed")));
}

#[test]
fn large_copy_is_atomic_beside_another_writer_and_a_part_checks_its_constraints() {
    let mut copier = Copier::new(&format!("{WIDE_TABLE}; INSERT INTO t VALUES (0)"));
    let mut other = copier.member.connect();
    copier
        .member
        .run(&mut other, "BEGIN; INSERT INTO t VALUES (-1)");
    assert_eq!(
        place(&copier.load((1..200).chain([1])).unwrap_err()),
        "23505 COPY t, line 200"
    );
    copier.load(1..200).unwrap();
    assert_eq!(
        copier
            .member
            .query(&mut other, "COMMIT; SELECT count(*) FROM t"),
        "201"
    );
    copier.query("SET flotilla.copy_in_parts = on; CREATE TABLE p (a int PRIMARY KEY); ALTER TABLE t ADD FOREIGN KEY (a) REFERENCES p NOT VALID");
    assert_eq!(copier.load(200..400).unwrap_err().code, "23503");
    assert_eq!(copier.query("SELECT count(*) FROM t"), "201");
}

#[test]
fn part_whose_commit_fails_reports_an_unknown_outcome() {
    let setup =
        "CREATE TABLE t (a int, pad text DEFAULT repeat('x', 100000)); INSERT INTO t VALUES (0);
        SET flotilla.copy_in_parts = on";
    let mut copier = Copier::new(setup);
    (copier.member.store).fail_commit(0, StoreErrorKind::OutcomeUnknown);
    assert_eq!(copier.load(1..400).unwrap_err().code, "40003");
}
