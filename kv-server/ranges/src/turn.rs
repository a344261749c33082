//! The metadata by which a client asks for its turn on hot keys: `flotilla-turn: HOLDER [WAIT POSITION...]`.
//!
//! `HOLDER` is a random hexadecimal number of up to 128 bits that names the transaction. With positions, the member first locks the keys of
//! those get operations, waiting up to `WAIT` milliseconds. Without them, it releases the holder's locks after the request.

use std::time::Duration;

use bytes::Bytes;
use flotilla_keyspace::auth::Access;
use flotilla_keyspace::ranged::{RangedKeyspaces, Transaction};
use multiraft::ranged::Operation;
use tonic::Status;
use tonic::metadata::MetadataMap;

use crate::error::invalid;
use crate::request;

const KEYS_MAX: usize = 16;
const WAIT_MAX: Duration = Duration::from_secs(3);

/// The part of a request in a turn.
pub(crate) struct Turn {
    holder: u128,
    wait: Duration,
    positions: Vec<usize>,
}

/// Releases the locks of a holder when it is dropped.
pub(crate) struct LastRequest<'a, R: RangedKeyspaces>(&'a R, u128);

impl<R: RangedKeyspaces> Drop for LastRequest<'_, R> {
    fn drop(&mut self) {
        self.0.end_turn(self.1);
    }
}

fn malformed() -> Status {
    invalid(format!(
        "`flotilla-turn` must be a hexadecimal id, optionally followed by milliseconds and the positions of up to {KEYS_MAX} gets"
    ))
}

impl Turn {
    pub(crate) fn of(metadata: &MetadataMap) -> Result<Option<Self>, Status> {
        let turn = metadata.get("flotilla-turn");
        let parse = |turn| Self::parse(turn).ok_or_else(malformed);
        turn.map(|turn| parse(turn.to_str().unwrap_or_default()))
            .transpose()
    }

    fn parse(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        let holder = u128::from_str_radix(words.next()?, 16).ok()?;
        let wait = Duration::from_millis(words.next().unwrap_or("0").parse().ok()?).min(WAIT_MAX);
        let positions: Vec<_> = words.map(|word| word.parse().ok()).collect::<Option<_>>()?;
        (positions.len() <= KEYS_MAX).then_some(Self {
            holder,
            wait,
            positions,
        })
    }

    /// Waits for the locks that the request asks for. A caller who may not write the keys gets none, since they would delay writers.
    pub(crate) async fn take<'a, R: RangedKeyspaces>(
        self,
        keyspaces: &'a R,
        access: &Access,
        transaction: &Transaction,
    ) -> Result<Option<LastRequest<'a, R>>, Status> {
        if self.positions.is_empty() {
            return Ok(Some(LastRequest(keyspaces, self.holder)));
        }
        let key = |position: &usize| match transaction.operations.get(*position) {
            Some(Operation::Get(key)) => Ok(key.clone()),
            _ => Err(malformed()),
        };
        let keys: Vec<Bytes> = self.positions.iter().map(key).collect::<Result<_, _>>()?;
        let mut writes = Transaction {
            operations: keys.iter().cloned().map(Operation::Delete).collect(),
            ..transaction.clone()
        };
        let name = &transaction.keyspace;
        if access.is_free() || request::check_access(access, name, &mut writes).is_ok() {
            keyspaces
                .take_turn(name, self.holder, &keys, self.wait)
                .await;
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_is_parsed_within_its_limits() {
        let parse =
            |text: &str| Turn::parse(text).map(|turn| (turn.holder, turn.wait, turn.positions));
        assert_eq!(parse("ff"), Some((255, Duration::ZERO, vec![])));
        assert_eq!(parse("1 99999 0 7"), Some((1, WAIT_MAX, vec![0, 7])));
        for text in [
            "",
            "x",
            "1 -1 0",
            "1 5 a",
            "1  5",
            &"f".repeat(33),
            &["1"; 19].join(" "),
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
