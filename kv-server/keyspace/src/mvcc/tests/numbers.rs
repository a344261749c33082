//! Numbers of tables and commands, which are on disk: each is given out once, and `docs/internals/format.md` lists them.

use std::collections::BTreeMap;

use prost::encoding::{WireType, encode_key};

use super::*;
use crate::state::log_entry::Proposed;

const FORMAT: &str = include_str!("../../../../../docs/internals/format.md");

/// The numbers in the first column of a list, and whether each is used.
fn listed(heading: &str) -> BTreeMap<u8, bool> {
    let from = FORMAT.find(heading).unwrap();
    let rows = FORMAT[from..].lines().skip(2);
    let mut listed = BTreeMap::new();
    for row in rows.take_while(|row| row.starts_with('|')) {
        let (numbers, what) = row[2..].split_once(" | ").unwrap();
        let number = |text: &str| text.parse::<u8>().unwrap();
        let numbers: Vec<_> = match numbers.split_once(" to ") {
            Some((first, last)) => (number(first)..=number(last)).collect(),
            None => numbers.split(", ").map(number).collect(),
        };
        for number in numbers {
            let former = listed.insert(number, !what.starts_with("not used"));
            assert_eq!(former, None, "{number} is listed twice");
        }
    }
    listed
}

fn used(listed: &BTreeMap<u8, bool>) -> Vec<u8> {
    let used = listed.iter().filter(|(_, is_used)| **is_used);
    used.map(|(number, _)| *number).collect()
}

#[test]
fn tables_have_the_numbers_that_are_listed_and_each_its_own() {
    let all = codec::TABLES.iter().chain(&codec::RANGE_TABLES);
    let stored = [codec::LIVE, codec::RANGE_LIVE, codec::RANGE_PAST];
    let mut tables: Vec<_> = all.map(|(table, _)| *table).chain(stored).collect();
    tables.sort_unstable();
    assert_eq!(used(&listed("| table | rows |")), tables);
}

#[test]
fn commands_have_the_numbers_that_are_listed() {
    let is_command = |number: &u8| {
        let field = |kind, body: &[u8]| {
            let mut bytes = Vec::new();
            encode_key((*number).into(), kind, &mut bytes);
            [&bytes, body].concat()
        };
        let bytes = field(WireType::LengthDelimited, &[0]);
        let is_command = Command::decode(&bytes[..]).is_ok_and(|command| command.op.is_some());
        let is_read = [bytes, field(WireType::SixtyFourBit, &[0; 8])]
            .map(|bytes| Proposed::decode(bytes.into()).is_ok());
        assert!(is_read[0] || !is_command, "{number} from the log");
        is_read.contains(&true)
    };
    let commands: Vec<_> = (1..=u8::MAX).filter(is_command).collect();
    assert_eq!(used(&listed("| command | what it does |")), commands);
}
