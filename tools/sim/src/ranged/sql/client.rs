//! A client of one SQL session. It records its commits in the ledger, and panics at an error that no fault explains.

use bytes::Bytes;
use flotilla_keyspace::mvcc::range::MAP_GROUP;
use flotilla_sql::{Access, Column, Engine, Notice, Session, Startup, Status};
use flotilla_sql_store::Pending;
use flotilla_sql_types::{Context, Error, Result, Value, code};
use raft_log::NodeId;
use raft_log::vfs::sim::Rng;

use super::ledger::{Ledger, Outcome, Transaction};
use crate::oracle::Shared;
use crate::ranged::SECOND;
use crate::ranged::faults::Fault;
use crate::ranged::runtime::{Clock, Spawner};
use crate::ranged::settings::pick;
use crate::ranged::world::Tally;

/// The integers of each row. An array contributes its elements.
pub(super) type Rows = Vec<Vec<i64>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Level {
    ReadCommitted,
    RepeatableRead,
    Serializable,
}

/// The state that all clients of a run share. Cheap to clone.
#[derive(Clone)]
pub(super) struct Common {
    pub(super) ledger: Shared<Ledger>,
    /// The faults that clients ask for.
    pub(super) faults: Shared<Vec<Fault>>,
    pub(super) tally: Tally,
    pub(super) clock: Clock,
    /// Ranges and leaders change, but nothing fails. So no transaction at READ COMMITTED may get 40001, and none 40003.
    pub(super) is_calm: bool,
    /// The length of a second of history.
    pub(super) history_ms: u64,
    /// The longest pause of a client.
    pub(super) pause_ms_max: u64,
    /// Clients print their statements.
    pub(super) tells: bool,
}

/// The SQL engine of one process. Only that process's tasks may hold it, so that it ends with them.
#[derive(Clone)]
pub(super) struct Member {
    pub(super) id: NodeId,
    pub(super) engine: Engine,
    pub(super) spawner: Spawner,
}

pub(super) struct Client {
    pub(super) common: Common,
    pub(super) rng: Rng,
    member: Member,
    session: Session,
    /// It prepares each statement once, so its plans must notice changes of schema. Other clients put the values into the text.
    prepares: bool,
    /// The error that its timeout causes.
    timeout: Option<&'static str>,
    /// The number and the level of its current transaction.
    number: usize,
    level: Level,
}

pub(super) fn startup(settings: &[(String, String)]) -> Startup<'_> {
    Startup {
        user: "root",
        database: "postgres",
        process_id: 1,
        access: Access::Root,
        settings,
    }
}

/// Runs statements in a new session.
pub(in crate::ranged) async fn run_script(engine: &Engine, text: &str) -> Result<()> {
    let mut session = engine.connect(startup(&[])).await?;
    session.simple(text, &mut Results::default()).await
}

impl Client {
    /// A client that `is_impatient` sets a timeout.
    pub(super) async fn connect(
        member: &Member,
        common: &Common,
        mut rng: Rng,
        is_impatient: bool,
    ) -> Result<Self> {
        let timeouts = [("lock_timeout", "55P03"), ("statement_timeout", "57014")];
        let timeout = is_impatient.then(|| pick(&mut rng, &timeouts));
        let setting = timeout.map(|(name, _)| (name.to_owned(), (1 + rng.below(200)).to_string()));
        Ok(Self {
            session: member.engine.connect(startup(setting.as_slice())).await?,
            common: common.clone(),
            member: member.clone(),
            prepares: rng.chance(1, 2),
            rng,
            timeout: timeout.map(|(_, code)| code),
            number: 0,
            level: Level::ReadCommitted,
        })
    }

    pub(super) fn below(&mut self, bound: i64) -> i64 {
        self.rng.below(bound.cast_unsigned()).cast_signed()
    }

    pub(super) async fn pause(&mut self) {
        let ms = 1 + self.rng.below(self.common.pause_ms_max);
        self.member.spawner.sleep(ms).await;
    }

    /// Gives the next transaction its entry in the ledger.
    pub(super) fn start(&mut self) {
        self.number = self.common.ledger.get().begin();
        self.level = Level::ReadCommitted;
    }

    pub(super) fn number(&self) -> i64 {
        self.number as i64
    }

    /// Changes the transaction's entry in the ledger.
    pub(super) fn record(&self, change: impl FnOnce(&mut Transaction)) {
        change(&mut self.common.ledger.get().transactions[self.number]);
    }

    /// See [`Ledger::claim`].
    pub(super) fn claim(&self, key: i64, value: i64, violation: &str) {
        (self.common.ledger.get()).claim(self.number, (key, value), violation);
    }

    pub(super) async fn begin(&mut self, level: Level) -> Result<()> {
        self.level = level;
        let text = match level {
            Level::ReadCommitted => "BEGIN",
            Level::RepeatableRead => "BEGIN ISOLATION LEVEL REPEATABLE READ",
            Level::Serializable => "BEGIN ISOLATION LEVEL SERIALIZABLE",
        };
        self.query(text, &[]).await.map(drop)
    }

    pub(super) async fn begin_at_any_level(&mut self) -> Result<()> {
        let level = match self.below(5) {
            0 => Level::RepeatableRead,
            1 => Level::Serializable,
            _ => Level::ReadCommitted,
        };
        self.begin(level).await
    }

    /// Commits the open block, sometimes after a pause in which it holds its locks. Rarely, its member loses contact with the oracle
    /// meanwhile, for about as long as it takes to lose its epoch.
    pub(super) async fn commit(&mut self) -> Result<()> {
        if !self.common.is_calm && self.rng.chance(1, 30) {
            let ms = SECOND / 2 + self.rng.below(SECOND);
            let rift = Fault::Rift(MAP_GROUP, vec![self.member.id], ms);
            self.common.faults.get().push(rift);
            self.member.spawner.sleep(self.rng.below(ms)).await;
        } else if self.rng.chance(1, 3) {
            self.pause().await;
        }
        self.finish("COMMIT", &[]).await.map(drop)
    }

    /// Runs a statement that commits: `COMMIT`, or any statement outside of a block.
    pub(super) async fn finish(&mut self, text: &str, values: &[i64]) -> Result<Rows> {
        self.record(|transaction| transaction.outcome = Outcome::Unknown);
        let result = self.query(text, values).await;
        let outcome = match &result {
            Ok(_) => Outcome::Committed,
            Err(error) if error.code == code::STATEMENT_COMPLETION_UNKNOWN => Outcome::Unknown,
            Err(_) => Outcome::Aborted,
        };
        self.common.ledger.get().end(self.number, outcome);
        (self.common.tally).add("commits", u64::from(result.is_ok()));
        result
    }

    pub(super) async fn query(&mut self, text: &str, values: &[i64]) -> Result<Rows> {
        Ok(self.run(text, values).await?.rows)
    }

    pub(super) async fn explain(&mut self, text: &str) -> Result<String> {
        Ok(self.run(&format!("EXPLAIN {text}"), &[]).await?.text)
    }

    /// Runs statements by the simple protocol.
    pub(super) async fn script(&mut self, text: &str) -> Result<()> {
        self.session.simple(text, &mut Results::default()).await
    }

    async fn run(&mut self, text: &str, values: &[i64]) -> Result<Results> {
        let mut results = Results::default();
        self.tell(|| format!("{text} {values:?}"));
        let result = self.send(text, values, &mut results).await;
        self.tell(|| format!("-> {:?}", result.as_ref().map(|()| &results.rows)));
        result.map(|()| results)
    }

    async fn send(&mut self, text: &str, values: &[i64], results: &mut Results) -> Result<()> {
        let session = &mut self.session;
        if !self.prepares {
            let insert = |text: String, (value, n): (&i64, u32)| {
                text.replace(&format!("${n}"), &value.to_string())
            };
            let text = values.iter().zip(1..).fold(text.to_owned(), insert);
            return session.simple(&text, results).await;
        }
        if session.statement(text).is_err() {
            const INT4: u32 = 23;
            session.parse(text, text, &vec![INT4; values.len()]).await?;
        }
        session.bind("", text, values.iter().copied().map(Value::Int).collect())?;
        session.execute("", 0, true, results).await?;
        session.sync(results).await
    }

    /// Rolls back after an error, and panics unless the run allows that error.
    pub(super) async fn recover(&mut self, error: &Error) {
        let Common { is_calm, .. } = self.common;
        let is_conflict = error.message.starts_with("could not serialize");
        let kind = match error.code {
            code::DEADLOCK_DETECTED => "deadlocks",
            code::SERIALIZATION_FAILURE if !is_calm && error.message.contains("lost its locks") => {
                "transactions that lost their locks"
            }
            code::SERIALIZATION_FAILURE if is_conflict && self.level != Level::ReadCommitted => {
                "serialization failures"
            }
            code::SERIALIZATION_FAILURE if !is_conflict && !is_calm => {
                "transactions that reached no leader"
            }
            code::STATEMENT_COMPLETION_UNKNOWN if !is_calm => "commits with an unknown outcome",
            code::SNAPSHOT_TOO_OLD if self.common.history_ms < SECOND => "snapshots too old",
            code if Some(code) == self.timeout => "timeouts",
            code => panic!("transaction {} fails with {code}: {error}", self.number),
        };
        self.common.tally.count(kind);
        self.roll_back().await;
    }

    pub(super) async fn roll_back(&mut self) {
        self.session.fail().await;
        if self.session.status() != Status::Idle {
            let result = self.script("ROLLBACK").await;
            result.expect("a rollback does not fail");
        }
    }

    pub(super) fn tell(&self, story: impl FnOnce() -> String) {
        if self.common.tells {
            let seconds = self.common.clock.now() as f64 / SECOND as f64;
            let (member, number) = (self.member.id.0, self.number);
            eprintln!("{seconds:>8.3}s  n{member} sql {number}: {}", story());
        }
    }
}

#[derive(Default)]
pub(super) struct Results {
    pub(super) rows: Rows,
    /// All values of type text.
    text: String,
}

impl flotilla_sql::Client for Results {
    fn columns(&mut self, _: &[Column]) {}

    fn row(&mut self, _: &[Column], values: &[Value], _: &Context) -> Result<()> {
        self.text.extend(values.iter().filter_map(Value::as_str));
        let elements = (values.iter())
            .flat_map(|value| value.as_array().unwrap_or(std::slice::from_ref(value)));
        self.rows.push(elements.filter_map(Value::as_int).collect());
        Ok(())
    }

    fn complete(&mut self, _: &str) {}

    fn notice(&mut self, _: &Notice) {}

    fn is_full(&self) -> bool {
        false
    }

    fn flush(&mut self) -> Pending<'_, Result<()>> {
        unreachable!("the buffer is never full")
    }

    fn start_copy_in(&mut self, _: bool, _: usize) -> Result<()> {
        unreachable!("no workload uses COPY")
    }

    fn read_copy(&mut self) -> Pending<'_, Result<Option<Bytes>>> {
        unreachable!("no workload uses COPY")
    }

    fn start_copy_out(&mut self, _: bool, _: usize) -> Result<()> {
        unreachable!("no workload uses COPY")
    }

    fn write_copy(&mut self, _: &[u8]) {}

    fn end_copy_out(&mut self) {}
}
