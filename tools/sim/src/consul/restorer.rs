//! A client that takes an archive of a keyspace and restores it later, as the front end does: step by step, each once the one before is
//! acknowledged. One that is cut short never puts its rows in force.
//!
//! Registers get values that nobody has written before, so that the history of each can be checked as if clients had written them.

use std::collections::VecDeque;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use flotilla_keyspace::consul::{
    Entry, Op as Do, Operation, Operations, RestoreOperation, RestoreStep as Step, archive,
};
use flotilla_keyspace::mvcc::{CommandOutput, CommandResult, Store};
use flotilla_proto::command::command::Op;
use prost::Message;

use crate::checkers::linearizable::Action;
use crate::world::client::{KEYS, name};

/// The number of the table of keys, as `docs/internals/format.md` has it.
const KEY_TABLE: u8 = 24;
/// Rows of one step: few, so that much happens between the first and the last.
const ROWS: usize = 12;
/// Entries that remove what was replaced, at most.
const SWEEPS: usize = 2;
/// Where the values of restored registers begin, behind all others.
const VALUES: u64 = 1 << 60;

/// See the module.
#[derive(Debug)]
pub(crate) struct Restorer {
    id: String,
    steps: VecDeque<Step>,
    registers: Vec<(u64, Action)>,
    /// The call whose answer it waits for.
    call: u64,
}

impl Restorer {
    /// Takes an archive of what a member has; `unique` is a number that no other one has.
    ///
    /// # Panics
    /// When there is none, or it has another form.
    #[must_use]
    pub(crate) fn new(store: &Store, unique: u64) -> Self {
        let archive = store.archive().expect("an engine in memory can be read");
        let mut stream = Vec::new();
        archive.write(&mut stream).expect("memory takes all");
        let mut registers: Vec<_> = (0..KEYS).map(|key| (key, Action::Delete)).collect();
        let mut steps = VecDeque::from([Step::Begin(archive.index())]);
        let (mut rows, mut part) = (0, BytesMut::new());
        for chunk in archive::chunks(&stream[..]) {
            let mut chunk = chunk.expect("it was just written");
            while !chunk.is_empty() {
                add_row(&mut part, &mut chunk, unique, &mut registers);
                rows += 1;
                if rows % ROWS == 0 {
                    steps.push_back(Step::Rows(part.split().freeze()));
                }
            }
        }
        steps.push_back(Step::Rows(part.freeze()));
        steps.push_back(Step::Finish(true));
        steps.extend((0..SWEEPS).map(|_| Step::Sweep(true)));
        Self {
            id: unique.to_string(),
            steps,
            registers,
            call: 0,
        }
    }

    /// The next step, which is asked for by this call; none after the last one.
    pub(crate) fn next(&mut self, call: u64) -> Option<Op> {
        self.call = call;
        let step = Do::Restore(RestoreOperation {
            id: self.id.clone(),
            step: Some(self.steps.pop_front()?),
        });
        let operations = vec![Operation { op: Some(step) }];
        Some(Op::Consul(Operations { operations }))
    }

    /// What the step that comes next does to registers.
    #[must_use]
    pub(crate) fn writes(&self) -> &[(u64, Action)] {
        match self.steps.front() {
            Some(Step::Finish(_)) => &self.registers,
            _ => &[],
        }
    }

    /// Whether the last step that was asked for puts the archive in force.
    #[must_use]
    pub(crate) fn finishes(&self) -> bool {
        self.steps.len() == SWEEPS
    }

    /// Whether an answer is the one that it waits for, and lets it go on.
    #[must_use]
    pub(crate) fn goes_on(&self, call: u64, output: &CommandOutput) -> bool {
        call == self.call && matches!(output, Ok(CommandResult::Consul(Ok(_))))
    }
}

/// Moves a row, with another value if it is a register.
fn add_row(part: &mut BytesMut, chunk: &mut Bytes, unique: u64, registers: &mut [(u64, Action)]) {
    let table = chunk.get_u8();
    let (name_len, record_len) = (chunk.get_u32_le() as usize, chunk.get_u32_le() as usize);
    let (key, mut record) = (chunk.split_to(name_len), chunk.split_to(record_len));
    let register = registers.iter_mut().find(|(own, _)| name(*own) == key);
    if let Some((own, action)) = register.filter(|_| table == KEY_TABLE) {
        let value = VALUES + unique * KEYS + *own;
        *action = Action::Put(value);
        let entry = Entry::decode(record).expect("the record of a key");
        let value = value.to_string().into();
        record = Entry { value, ..entry }.encode_to_vec().into();
    }
    part.put_u8(table);
    part.put_u32_le(u32::try_from(key.len()).expect("it was one before"));
    part.put_u32_le(u32::try_from(record.len()).expect("a short value"));
    part.put_slice(&key);
    part.put_slice(&record);
}

/// Whether a command puts an archive in force.
pub(super) fn finishes(op: &Op) -> bool {
    let Op::Consul(Operations { operations }) = op else {
        return false;
    };
    operations.iter().any(|one| {
        let Some(Do::Restore(restore)) = &one.op else {
            return false;
        };
        matches!(restore.step, Some(Step::Finish(_)))
    })
}
