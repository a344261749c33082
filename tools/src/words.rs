//! What is in a log, in words for pages.

use flotilla_etcd::pb::command::{Command, command::Op};
use prost::Message;
use raft_log::{Entry, EntryKind};

/// Characters of a key.
const KEY_MAX: usize = 12;

/// What an entry does, in a word. Keys are users', and may hold anything.
pub(crate) fn entry_text(entry: &Entry) -> String {
    if entry.kind == EntryKind::Config {
        return "members".to_owned();
    }
    if entry.payload.is_empty() {
        return "begins".to_owned();
    }
    let key = |key: &[u8]| {
        let text = key.escape_ascii().to_string();
        text.chars().take(KEY_MAX).collect()
    };
    match Command::decode(entry.payload.clone()).map(|command| command.op) {
        Ok(Some(Op::Put(put))) => key(&put.key),
        Ok(Some(Op::DeleteRange(delete))) => key(&delete.key),
        Ok(Some(Op::Txn(_))) => "transaction".to_owned(),
        Ok(Some(Op::PublishMember(_))) => "hello".to_owned(),
        _ => "upkeep".to_owned(),
    }
}
