//! Why a keyspace refuses: in its own terms. Each front end has a table of what its clients are told.

use std::fmt;

use flotilla_machine::HostError;

macro_rules! errors {
    ($($(#[$doc:meta])* $name:ident => $text:literal;)*) => {
        /// Why a read or a command was refused, or failed.
        #[derive(Clone, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Error {
            $($(#[$doc])* $name,)*
            /// The request is wrong; the text says what has to change.
            Invalid(String),
            /// The request is right, and not possible as things are.
            Refused(String),
            /// Something has reached its bound.
            Full(String),
            /// Something broke here, or in what this stands on.
            Internal(String),
            /// A read found a file of this member damaged; the text names it.
            Damaged(String),
            /// The group of the keyspace gave no answer.
            Group(HostError),
        }

        impl From<HostError> for Error {
            fn from(error: HostError) -> Self {
                Self::Group(error)
            }
        }

        impl fmt::Display for Error {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self {
                    $(Self::$name => f.write_str($text),)*
                    Self::Invalid(text) | Self::Refused(text) | Self::Full(text) | Self::Internal(text) | Self::Damaged(text) => {
                        f.write_str(text)
                    }
                    Self::Group(error) => error.fmt(f),
                }
            }
        }
    };
}

errors! {
    /// A request without a key.
    EmptyKey => "the key is empty";
    /// The value, or the lease, of a key is to stay, and there is no such key; or an operation of a transaction is empty.
    KeyNotFound => "there is no such key";
    /// The value is to stay, and another one is given.
    ValueProvided => "the request both keeps the current value and provides a new one";
    /// The lease is to stay, and another one is given.
    LeaseProvided => "the request both keeps the current lease and provides a new one";
    /// A transaction has more operations than it may have.
    TooManyOps => "the transaction has too many operations";
    /// One branch of a transaction changes a key twice.
    DuplicateKey => "the transaction changes a key twice";
    /// A sort order or target that does not exist.
    InvalidSortOption => "invalid sort order or sort target";
    /// A revision below the compaction floor.
    Compacted => "the requested revision has been compacted";
    /// A revision that does not exist yet.
    FutureRevision => "the requested revision is in the future";
    /// The disk, or the quota, is full.
    NoSpace => "there is no space left for the data: the disk is full, or the quota is; free some space or delete keys, then try again";
    /// A command above the limit.
    TooLarge => "the command is too large";
    /// A queue is at its bound.
    TooManyRequests => "too many requests are pending";
    /// No such lease.
    LeaseNotFound => "there is no such lease";
    /// A grant under an id that is in use.
    LeaseExists => "a lease with that id already exists";
    /// Damage was found.
    Corrupt => "the data of a member is damaged";
    /// An exclusive transaction holds the keyspace's write lock. The proposer waits for the lock and retries.
    Locked => "an exclusive transaction is in progress";
    /// The condition of a library's transaction does not hold, or its lock was discarded.
    Conflict => "data that the transaction read has changed since; retry the transaction";
    /// No such member.
    MemberNotFound => "there is no such member";
    /// A member under an id that is in use.
    MemberExists => "a member with that id already exists";
    /// A peer URL is another member's.
    PeerUrlExists => "another member already uses that peer URL";
    /// Of the voters that there would be, too few have ever started.
    NotEnoughStarted => "the change would leave too few started members";
    /// The member that is to be promoted votes already.
    NotLearner => "only a learner can be promoted";
    /// The member that is to be promoted lacks too much of the log.
    LearnerNotReady => "the learner has not caught up with the leader";
    /// There may be no more learners.
    TooManyLearners => "the limit on learners has been reached";
    /// Members that are needed to decide are not connected, or not for long enough.
    Unhealthy => "members that are needed for a majority are not connected";
    /// Authentication cannot be enabled without root.
    RootUserNotExist => "the root user does not exist";
    /// Authentication cannot be enabled by a root without that role.
    RootRoleNotExist => "the root user does not have the root role";
    /// A user under a name that is in use.
    UserAlreadyExists => "a user with that name already exists";
    /// A user without a name; a call of nobody, while authentication is enabled.
    UserEmpty => "the user name is empty";
    /// No such user.
    UserNotFound => "there is no such user";
    /// A role under a name that is in use.
    RoleAlreadyExists => "a role with that name already exists";
    /// No such role.
    RoleNotFound => "there is no such role";
    /// A role without a name.
    RoleEmpty => "the role name is empty";
    /// No such user, or another password.
    AuthFailed => "invalid user name or password";
    /// A grant without a permission.
    PermissionNotGiven => "the request specifies no permission";
    /// The user may not do that.
    PermissionDenied => "the user does not have permission for this request";
    /// The user does not hold the role.
    RoleNotGranted => "the user does not have that role";
    /// The role does not have the permission.
    PermissionNotGranted => "the role does not have that permission";
    /// A login while no call needs one.
    AuthNotEnabled => "authentication is not enabled";
    /// A change that would leave nobody to manage users, or a range that is none.
    InvalidAuthManagement => "the change would leave nobody able to manage users, or the key range is invalid";
    /// Users or roles changed since the caller was known; clients log in again.
    AuthOldRevision => "users or roles have changed since the login";
}

impl std::error::Error for Error {}
