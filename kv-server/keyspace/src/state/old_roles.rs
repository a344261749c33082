//! The form in which earlier releases log a change of SQL roles below protocol level 16: as a change of password for no user.

use bytes::Bytes;
use prost::Message;

use crate::auth::sql::Change;
use flotilla_proto::command::{AuthCommand, auth_command};

/// Stands in place of the verifier, which no client can choose.
const MARK: &str = "sql";

/// The encoded change has one byte per character of `hashed_password`.
pub(super) fn decode(command: &AuthCommand) -> Option<Change> {
    match &command.op {
        Some(auth_command::Op::UserChangePassword(request))
            if request.name.is_empty() && request.password == MARK =>
        {
            let letters = request.hashed_password.chars();
            Change::decode(letters.map(|letter| letter as u8).collect::<Bytes>()).ok()
        }
        _ => None,
    }
}
