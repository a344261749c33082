//! The form in which `c788dfb1` logs a change of SQL roles: as a change of password for no user. Members write it until all of them have
//! the protocol level `LIBRARY`, and read it for ever.

use bytes::Bytes;
use prost::Message;

use crate::auth::sql::Change;
use flotilla_proto::command::{AuthCommand, Command, auth_command, command::Op};
use flotilla_proto::etcdserverpb::AuthUserChangePasswordRequest;

/// Stands in place of the verifier, which no client can choose.
const MARK: &str = "sql";

/// The encoded change has one byte per character of `hashed_password`.
pub(super) fn encode(change: &Change) -> Command {
    let op = Some(auth_command::Op::UserChangePassword(
        AuthUserChangePasswordRequest {
            name: String::new(),
            password: MARK.to_owned(),
            hashed_password: change.encode_to_vec().into_iter().map(char::from).collect(),
        },
    ));
    let op = Op::Auth(AuthCommand { op });
    Command::from(op)
}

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
