//! The SQL functions that depend on the session: sequences, advisory locks, settings and notifications.

use std::sync::Arc;
use std::time::Duration;

use flotilla_sql_store::{LockRequest, Mode, Scope, Wait};

use flotilla_sql_types::calendar::UNIX_EPOCH_US;
use flotilla_sql_types::functions::choose;
use flotilla_sql_types::{Error, Result, Type, Value, code, key, to_text};

use super::context::{Access, Context, Severity};
use super::held::EXACT_BYTES;
use super::locks::LockName;
use super::privileges::Securable;
use super::shared::store_error;
use crate::schema::keys::PREFIX_BYTES;
use crate::schema::{Index, Privileges, Sequence, Space, wrong_kind};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SessionFunction {
    NextValue,
    CurrentValue,
    LastValue,
    SetValue,
    SequenceValue,
    /// The mode; whether the lock ends with the transaction; whether the call waits.
    Lock(Mode, bool, bool),
    Unlock(Mode),
    UnlockAll,
    CurrentSetting,
    SetConfig,
    SetSimilarityLimit,
    User,
    SessionUser,
    Database,
    Version,
    ProcessId,
    IsInRecovery,
    Sleep,
    Notify,
    ExportSnapshot,
    /// Whether a transaction that has not written gets one too.
    TransactionId(bool),
    StartTime,
    /// Whether it ends the session.
    Signal(bool),
    BlockingPids,
    /// Whether the rows count, and whether the indexes do.
    RelationSize(bool, bool),
    DatabaseSize,
    Privilege(Securable),
}

impl SessionFunction {
    /// One of its names in SQL, for `EXPLAIN`.
    pub(crate) fn name(self) -> &'static str {
        let mut all = flotilla_sql_types::reference::FUNCTIONS.iter();
        let found = all.find(|it| matches!(session_function(it.name, &it.parameters), Some(Ok(found)) if found.function == self));
        found.map_or("function", |it| it.name)
    }
}

pub(crate) struct SessionSignature {
    pub(crate) function: SessionFunction,
    /// The type to cast each argument to.
    pub(crate) arguments: &'static [Type],
    pub(crate) result: Type,
    /// Whether it has no effect, and one result throughout a statement.
    pub(crate) is_stable: bool,
}

/// The function with a name, the parameters of each of its forms, and its result.
pub(crate) fn session_forms(
    name: &str,
) -> Option<(SessionFunction, &'static [&'static [Type]], Type)> {
    use Mode::{Exclusive, Share};
    use SessionFunction as F;
    const NONE: &[&[Type]] = &[&[]];
    const RELATION: &[&[Type]] = &[&[Type::REGCLASS]];
    const TEXTS: &[&[Type]] = &[&[Type::TEXT, Type::TEXT]];
    const KEY: &[&[Type]] = &[&[Type::INT8], &[Type::INT4, Type::INT4]];
    Some(match name {
        "nextval" => (F::NextValue, RELATION, Type::INT8),
        "currval" => (F::CurrentValue, RELATION, Type::INT8),
        "lastval" => (F::LastValue, NONE, Type::INT8),
        "setval" => (
            F::SetValue,
            &[
                &[Type::REGCLASS, Type::INT8],
                &[Type::REGCLASS, Type::INT8, Type::BOOL],
            ],
            Type::INT8,
        ),
        "pg_sequence_last_value" => (F::SequenceValue, RELATION, Type::INT8),
        "pg_relation_size" | "pg_table_size" => {
            (F::RelationSize(true, false), RELATION, Type::INT8)
        }
        "pg_indexes_size" => (F::RelationSize(false, true), RELATION, Type::INT8),
        "pg_total_relation_size" => (F::RelationSize(true, true), RELATION, Type::INT8),
        "pg_database_size" => (F::DatabaseSize, &[&[Type::NAME], &[Type::OID]], Type::INT8),
        "pg_blocking_pids" => (F::BlockingPids, &[&[Type::INT4]], Type::INT4.array()?),
        "pg_cancel_backend" => (F::Signal(false), &[&[Type::INT4]], Type::BOOL),
        "pg_terminate_backend" => (F::Signal(true), &[&[Type::INT4]], Type::BOOL),
        "pg_advisory_lock" => (F::Lock(Exclusive, false, true), KEY, Type::VOID),
        "pg_advisory_lock_shared" => (F::Lock(Share, false, true), KEY, Type::VOID),
        "pg_advisory_xact_lock" => (F::Lock(Exclusive, true, true), KEY, Type::VOID),
        "pg_advisory_xact_lock_shared" => (F::Lock(Share, true, true), KEY, Type::VOID),
        "pg_try_advisory_lock" => (F::Lock(Exclusive, false, false), KEY, Type::BOOL),
        "pg_try_advisory_lock_shared" => (F::Lock(Share, false, false), KEY, Type::BOOL),
        "pg_try_advisory_xact_lock" => (F::Lock(Exclusive, true, false), KEY, Type::BOOL),
        "pg_try_advisory_xact_lock_shared" => (F::Lock(Share, true, false), KEY, Type::BOOL),
        "pg_advisory_unlock" => (F::Unlock(Exclusive), KEY, Type::BOOL),
        "pg_advisory_unlock_shared" => (F::Unlock(Share), KEY, Type::BOOL),
        "pg_advisory_unlock_all" => (F::UnlockAll, NONE, Type::VOID),
        "current_setting" => (
            F::CurrentSetting,
            &[&[Type::TEXT], &[Type::TEXT, Type::BOOL]],
            Type::TEXT,
        ),
        "set_config" => (
            F::SetConfig,
            &[&[Type::TEXT, Type::TEXT, Type::BOOL]],
            Type::TEXT,
        ),
        "session_user" => (F::SessionUser, NONE, Type::NAME),
        "current_user" | "current_role" | "user" => (F::User, NONE, Type::NAME),
        "current_database" | "current_catalog" => (F::Database, NONE, Type::NAME),

        "version" => (F::Version, NONE, Type::TEXT),
        "pg_backend_pid" => (F::ProcessId, NONE, Type::INT4),
        "pg_is_in_recovery" => (F::IsInRecovery, NONE, Type::BOOL),
        "txid_current" => (F::TransactionId(true), NONE, Type::INT8),
        "txid_current_if_assigned" => (F::TransactionId(false), NONE, Type::INT8),
        "pg_postmaster_start_time" | "pg_conf_load_time" => (F::StartTime, NONE, Type::TIMESTAMPTZ),
        "set_limit" => (F::SetSimilarityLimit, &[&[Type::FLOAT4]], Type::FLOAT4),
        "pg_sleep" => (F::Sleep, &[&[Type::FLOAT8]], Type::VOID),
        "pg_notify" => (F::Notify, TEXTS, Type::VOID),
        "pg_export_snapshot" => (F::ExportSnapshot, NONE, Type::TEXT),
        _ => {
            let kind = Securable::of_function(name)?;
            (F::Privilege(kind), kind.signatures(), Type::BOOL)
        }
    })
}

/// Resolves a call; `None` if no session function has that name.
pub(crate) fn session_function(name: &str, arguments: &[Type]) -> Option<Result<SessionSignature>> {
    use SessionFunction as F;
    let (function, candidates, result) = session_forms(name)?;
    let is_stable = matches!(
        function,
        F::CurrentSetting
            | F::User
            | F::SessionUser
            | F::Database
            | F::Version
            | F::ProcessId
            | F::Privilege(_)
    );
    Some(
        choose(name, candidates, arguments).map(|chosen| SessionSignature {
            function,
            arguments: candidates[chosen],
            result,
            is_stable,
        }),
    )
}

fn advisory_name(arguments: &[Value]) -> LockName<'static> {
    let int = |at: usize| arguments.get(at).and_then(Value::as_int);
    match (int(0).unwrap_or(0), int(1)) {
        (key, None) => LockName::Advisory(key, false),
        (high, Some(low)) => LockName::Advisory(high << 32 | (low & 0xffff_ffff), true),
    }
}

impl Context {
    /// Calls a session function with values of the types in its signature.
    pub(crate) async fn call(
        &mut self,
        function: SessionFunction,
        values: &[Value],
    ) -> Result<Value> {
        use SessionFunction as F;
        if values.iter().any(Value::is_null) && !matches!(function, F::SetConfig | F::Notify) {
            return Ok(Value::Null);
        }
        let text = |at: usize| values.get(at).and_then(Value::as_str).unwrap_or("");
        let number = values.first().and_then(Value::as_int).unwrap_or(0);
        let flag = |at: usize| values.get(at).and_then(Value::as_bool);
        let undefined = |text| Error::new(code::OBJECT_NOT_IN_PREREQUISITE_STATE, text);
        Ok(match function {
            F::NextValue => {
                let sequence = self.sequence(number)?;
                Value::Int(self.next_value(&sequence).await?)
            }
            F::CurrentValue => {
                let sequence = self.sequence(number)?;
                self.catalog
                    .require(sequence.oid, Privileges::USAGE | Privileges::SELECT)?;
                let (name, value) = (&sequence.name, self.sequence_values.get(&sequence.oid));
                let text =
                    format!("currval of sequence \"{name}\" is not yet defined in this session");
                Value::Int(*value.ok_or_else(|| undefined(text))?)
            }
            F::LastValue => {
                let value = self
                    .last_sequence
                    .filter(|oid| self.catalog().sequence_by_oid(*oid).is_some())
                    .and_then(|oid| self.sequence_values.get(&oid));
                if let Some(oid) = value.and(self.last_sequence) {
                    self.catalog
                        .require(oid, Privileges::USAGE | Privileges::SELECT)?;
                }
                let text = "lastval is not yet defined in this session".to_owned();
                Value::Int(*value.ok_or_else(|| undefined(text))?)
            }
            F::SetValue => {
                let sequence = self.sequence(number)?;
                self.catalog.require(sequence.oid, Privileges::UPDATE)?;
                let (value, is_called) = (values[1].as_int().unwrap_or(0), flag(2).unwrap_or(true));
                Box::pin(self.set_value(&sequence, value, is_called)).await?;
                Value::Int(value)
            }
            F::SequenceValue => {
                let sequence = self.sequence(number)?;
                self.catalog
                    .require(sequence.oid, Privileges::USAGE | Privileges::SELECT)?;
                let state = Box::pin(self.sequence_state(&sequence)).await?;
                if state.is_called {
                    Value::Int(state.last)
                } else {
                    Value::Null
                }
            }
            F::Signal(terminates) => Value::Bool(Box::pin(self.signal(number, terminates)).await?),
            F::BlockingPids => Box::pin(self.blocking_pids(number)).await?,
            F::RelationSize(rows, indexes) => {
                Box::pin(self.relation_size(number as u32, rows, indexes)).await?
            }
            F::DatabaseSize => Box::pin(self.database_size(&values[0])).await?,
            F::Privilege(kind) => Box::pin(self.has_privilege(kind, values)).await?,
            F::Lock(mode, ends_with_transaction, waits) => {
                let wait = if waits { Wait::Queue } else { Wait::Never };
                let lock = (advisory_name(values), mode);
                let has = Box::pin(self.lock_advisory(lock, ends_with_transaction, wait)).await?;
                if waits {
                    Value::void()
                } else {
                    Value::Bool(has)
                }
            }
            F::Unlock(mode) => Value::Bool(self.unlock_advisory(advisory_name(values), mode)),
            F::UnlockAll => {
                self.unlock_all_advisory();
                Value::void()
            }
            F::CurrentSetting => match self.show(text(0)) {
                Err(error) if error.code == code::UNDEFINED_OBJECT && flag(1) == Some(true) => {
                    Value::Null
                }
                value => Value::text(&value?),
            },
            F::SetSimilarityLimit => {
                let limit = to_text(Type::FLOAT4, &values[0], &self.types);
                self.set("pg_trgm.similarity_threshold", Some(&limit), false)?;
                values[0].clone()
            }
            F::SetConfig => {
                self.set(text(0), values[1].as_str(), flag(2) == Some(true))?;
                Value::text(&self.show(text(0))?)
            }
            F::User => Value::text(self.name_of(self.catalog.actor.oid)?),
            F::SessionUser => Value::text(self.name_of(self.session_role())?),
            F::Database => Value::text(&self.database_name),

            F::Version => Value::text(&format!("PostgreSQL {}", self.show("server_version")?)),
            F::ProcessId => Value::Int(self.process_id.into()),
            F::IsInRecovery => Value::Bool(false),
            F::TransactionId(assigns) => Box::pin(self.transaction_id(assigns)).await?,
            F::StartTime => Value::Timestamp(self.shared.start_us + UNIX_EPOCH_US),
            F::Sleep => {
                let seconds = values[0].as_float().unwrap_or(0.0).clamp(0.0, 1e8);
                let sleep = self
                    .store()
                    .sleep(Duration::try_from_secs_f64(seconds).unwrap_or_default());
                self.cancel.interruptible(sleep, 0).await?;
                Value::void()
            }
            F::Notify => {
                Box::pin(self.notify(text(0), text(1))).await?;
                Value::void()
            }
            F::ExportSnapshot => Value::text(&self.export_snapshot()?),
        })
    }

    /// The id is a timestamp that no other transaction of the cluster has.
    async fn transaction_id(&mut self, assigns: bool) -> Result<Value> {
        if self.txn.id.is_none() && (assigns || self.has_writes()) {
            self.ensure_database().await?;
            let now = self.cancel.interruptible(self.connection.now(), 0).await?;
            self.txn.id = Some(now.map_err(store_error)?.timestamp);
        }
        Ok(self
            .txn
            .id
            .map_or(Value::Null, |id| Value::Int(id.cast_signed())))
    }

    pub(crate) fn sequence(&self, oid: i64) -> Result<Arc<Sequence>> {
        self.catalog()
            .sequence_by_oid(oid as u32)
            .cloned()
            .ok_or_else(|| self.is_not(oid, "a sequence"))
    }

    fn is_not(&self, oid: i64, kind: &str) -> Error {
        match self.catalog().relation_name(oid as u32) {
            Some((_, name)) => wrong_kind(name, kind),
            None => Error::new(
                code::UNDEFINED_TABLE,
                format!("relation with OID {oid} does not exist"),
            ),
        }
    }

    /// `DISCARD SEQUENCES`.
    pub(crate) fn forget_sequences(&mut self) {
        self.sequence_values.clear();
    }

    async fn lock_advisory(
        &mut self,
        (name, mode): (LockName<'static>, Mode),
        ends_with_transaction: bool,
        wait: Wait,
    ) -> Result<bool> {
        self.check_access(Access::Write)?;
        if ends_with_transaction {
            return Ok(self.lock(&[(name, mode)], wait).await?[0]);
        }
        self.ensure_database().await?;
        let lock = (self.hash(name), mode);
        let request = LockRequest {
            locks: vec![lock],
            scope: Scope::Session,
            wait,
            is_advisory: true,
        };
        let listed = (name.target(), mode);
        let has = self.advisory.contains_key(&lock) || {
            (self.advisory_memory).resize((self.advisory.len() + 1) * EXACT_BYTES)?;
            self.listed_locks.lists().awaited = (wait == Wait::Queue).then_some(listed);
            let reply = self.request(request).await;
            self.listed_locks.lists().awaited = None;
            reply?.is_some()
        };
        if has {
            self.listed_locks.lists().session.insert(listed);
            let count = self.advisory.entry(lock).or_default();
            *count = count.saturating_add(1);
        }
        Ok(has)
    }

    fn unlock_advisory(&mut self, name: LockName<'_>, mode: Mode) -> bool {
        let lock = (self.hash(name), mode);
        match self.advisory.get_mut(&lock) {
            None => {
                let text = format!("you don't own a lock of type {mode:?}Lock");
                self.notice(Severity::Warning, code::WARNING, text);
                return false;
            }
            Some(1) => {
                self.advisory.remove(&lock);
                (self.advisory_memory).shrink_to(self.advisory.len() * EXACT_BYTES);
                self.listed_locks
                    .lists()
                    .session
                    .remove(&(name.target(), mode));
                self.connection.unlock(vec![lock], Scope::Session);
                // The finish confirms the release before the client learns of it.
                self.txn.needs_finish = true;
            }
            Some(count) => *count -= 1,
        }
        true
    }

    pub(crate) fn unlock_all_advisory(&mut self) {
        if !self.advisory.is_empty() {
            self.listed_locks.lists().session.clear();
            self.advisory_memory.shrink_to(0);
            let locks = std::mem::take(&mut self.advisory).into_keys().collect();
            self.connection.unlock(locks, Scope::Session);
            self.txn.needs_finish = true;
        }
    }

    /// The rows of `flotilla_ranges`: for each range with rows of a table its id, its bounds within the table, its leader and its replicas.
    pub(crate) async fn table_ranges(&mut self, oid: i64) -> Result<Vec<Vec<Value>>> {
        let table = self
            .catalog()
            .table_by_oid(oid as u32)
            .cloned()
            .ok_or_else(|| self.is_not(oid, "a table"))?;
        // The bounds of ranges are values of rows.
        self.catalog.require(table.oid, Privileges::SELECT)?;
        if self.catalog.hides_rows(&self.catalog.actor, table.oid) {
            return Err(self.catalog.denied(table.oid));
        }
        let (span, database) = (table.span(), self.ensure_database().await?);
        let ranges = self.store().ranges(database).await.map_err(store_error)?;
        let mut rows = Vec::new();
        for range in ranges {
            let end = range.end.filter(|end| *end < span.end);
            if range.start >= span.end || end.as_ref().is_some_and(|end| *end <= span.start) {
                continue;
            }
            let start = Some(range.start).filter(|start| *start > span.start);
            let bound = |key: Option<&[u8]>| {
                key.map_or(Value::Null, |key| {
                    Value::text(&self.bound(table.primary_key.as_ref(), key))
                })
            };
            let replicas: Vec<_> = range.replicas.iter().map(|id| format!("{id:x}")).collect();
            rows.push(vec![
                Value::Int(range.id.cast_signed()),
                bound(start.as_deref()),
                bound(end.as_deref()),
                match range.leader {
                    0 => Value::Null,
                    leader => Value::text(&format!("{leader:x}")),
                },
                Value::text(&replicas.join(",")),
            ]);
        }
        Ok(rows)
    }

    /// A key of a table or an index, as its values as far as it has them, and the rest in hexadecimal.
    fn bound(&self, index: Option<&Index>, key: &[u8]) -> String {
        let (mut rest, mut texts) = (key.get(PREFIX_BYTES..).unwrap_or_default(), Vec::new());
        if index.is_some_and(|index| index.buckets().is_some()) {
            texts.extend(
                rest.split_off_first()
                    .map(|bucket| format!("bucket {bucket}")),
            );
        }
        for part in index.iter().flat_map(|index| &index.parts) {
            let mut after = rest;
            let Ok(value) = key::read(part.ty, part.order, &mut after) else {
                break;
            };
            texts.push(to_text(part.ty, &value, &self.types));
            rest = after;
        }
        if !rest.is_empty() {
            texts.push(to_text(Type::BYTEA, &Value::bytes(rest), &self.types));
        }
        texts.join(", ")
    }

    /// `flotilla_key`: the table or index of a key, and its values. `None` for a key of no relation.
    pub(crate) fn describe_key(&self, key: &[u8]) -> Option<String> {
        let storage = u32::from_be_bytes(*key.first_chunk()?);
        let table = self.catalog().table_by_storage(storage)?;
        let index = table.all_indexes().find(|index| index.storage == storage);
        let name = match index {
            Some(index) if storage != table.storage => &index.name,
            _ => &table.name,
        };
        let name = self.catalog().shown(Space::Relations, table.schema, name);
        Some(match self.bound(index, key) {
            values if values.is_empty() => format!("the start of {name}"),
            values => format!("{name} ({values})"),
        })
    }
}
