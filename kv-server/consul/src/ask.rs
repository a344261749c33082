//! The one way for all reads that a client may wait for: consistency, the index in the headers, and waiting for a change.
//!
//! A handler names the [`Subject`] of its answer and gives a function that reads it. The function may run several times: after each
//! change of the subject until there is news, and its answer may go to several clients that asked the same.

use std::cell::Cell;
use std::fmt::Write;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use flotilla_keyspace::consul::{Catalog, Kind, Subject};
use flotilla_keyspace::watch::KeyRange;
use http::header::AGE;
use http::{HeaderName, HeaderValue};
use tokio::time::timeout;

use crate::answer::{Outcome, Style};
use crate::parameters::Parameters;
use crate::permission::{Access, Caller, Resource};
use crate::relay::{Evaluate, Since, Waiting};
use crate::request::{Call, Consistency};
use crate::server::{Consul, Datacenter};

/// How long a query waits unless it says something else.
pub(crate) const WAIT: Duration = Duration::from_secs(300);
/// How long it may wait.
const WAIT_MAX: Duration = Duration::from_secs(600);
/// The part of it that is added at most, so that clients do not all come back at once. Patroni relies on no more.
const JITTER: u32 = 16;

const DEFAULT_POLICY: HeaderName = HeaderName::from_static("x-consul-default-acl-policy");
const CACHE: HeaderName = HeaderName::from_static("x-cache");

/// The catalog as of one moment, for one caller.
pub(crate) struct View<'a> {
    pub(crate) catalog: &'a Catalog,
    pub(crate) caller: &'a Caller,
    /// Its name.
    pub(crate) datacenter: &'a str,
    is_filtered: Cell<bool>,
}

impl View<'_> {
    /// Whether a list may show something. What it leaves out is told in a header.
    pub(crate) fn shows(&self, resource: Resource, name: &str) -> bool {
        let may = self.caller.may(resource, name, Access::Read);
        self.is_filtered.set(self.is_filtered.get() || !may);
        may
    }
}

/// Where a question is answered, and for whom.
pub(crate) struct Asked<'a> {
    pub(crate) server: &'a Arc<Consul>,
    pub(crate) datacenter: &'a Arc<Datacenter>,
    pub(crate) caller: &'a Caller,
    pub(crate) subject: &'a Subject,
}

/// Reads an answer. For what is in the catalog a function of a [`View`] will do; see [`Call::ask`].
pub(crate) trait Read: Send + Sync + 'static {
    /// Reads the answer as this member has it. It has an index.
    fn read(&self, asked: Asked<'_>) -> impl Future<Output = Outcome> + Send;
}

/// Boxed, so that all routes of the catalog share one copy of the code below.
type OfCatalog = Box<dyn Fn(&View<'_>) -> Outcome + Send + Sync>;

impl Read for OfCatalog {
    async fn read(&self, asked: Asked<'_>) -> Outcome {
        let catalog = asked.datacenter.keyspace.catalog();
        let view = View {
            catalog: &catalog,
            caller: asked.caller,
            datacenter: &asked.datacenter.name,
            is_filtered: Cell::new(false),
        };
        let mut answer = self(&view)?;
        if view.is_filtered.get() {
            answer = answer.filtered();
        }
        answer.index = answer
            .index
            .or(Some(catalog.index_in_any_case(asked.subject)));
        Ok(answer)
    }
}

impl Call {
    /// Answers with what a function finds in the catalog, now or after a change.
    ///
    /// # Errors
    /// Those of the parameters and of the function; 500 without a leader, unless the client wants any answer; 429 if too many wait.
    pub(crate) fn ask(
        self,
        subject: Subject,
        read: impl Fn(&View<'_>) -> Outcome + Send + Sync + 'static,
    ) -> impl Future<Output = Outcome> + Send {
        self.ask_with(subject, Box::new(read) as OfCatalog)
    }

    /// The same for answers that are not in the catalog alone.
    ///
    /// # Errors
    /// As [`Self::ask`].
    pub(crate) async fn ask_with(self, subject: Subject, read: impl Read) -> Outcome {
        let index = self.parameters.number("index", "Invalid index")?;
        let since = match (&subject, index.filter(|index| *index > 0)) {
            // Its clients compute the index from the newest event, so that it is no count.
            (Subject::Documents(Kind::Event), Some(index)) => Some(Since::Other(index)),
            (_, index) => index.map(Since::Above),
        };
        self.ask_since(subject, since, read).await
    }

    /// The same for answers that nobody waits for.
    ///
    /// # Errors
    /// Those of the parameters and of the function; 500 without a leader, unless the client wants any answer.
    pub(crate) async fn ask_now(self, subject: Subject, read: impl Read) -> Outcome {
        self.ask_since(subject, None, read).await
    }

    /// The same for answers whose clients compare [a hash](crate::answer::Answer::hash) in place of an index.
    ///
    /// # Errors
    /// As [`Self::ask`].
    pub(crate) async fn ask_hashed(self, subject: Subject, read: impl Read) -> Outcome {
        let hash = self.parameters.get("hash").filter(|hash| !hash.is_empty());
        let since = hash.map(|hash| Since::Hash(hash.into_owned()));
        self.ask_since(subject, since, read).await
    }

    async fn ask_since(self, subject: Subject, since: Option<Since>, read: impl Read) -> Outcome {
        let wait = self.parameters.duration("wait", "Invalid wait time")?;
        // The cache of an agent is this member's own state, where changes come by themselves.
        let is_cached = matches!(subject, Subject::Service(_)) && self.parameters.has("cached");
        let consistency = match self.consistency()? {
            Consistency::Default if is_cached => Consistency::Stale,
            asked => asked,
        };
        // Parameters are seldom, and needed by those alone that wait.
        let key = since.as_ref().map(|_| {
            key(
                &self.parameters,
                &self.caller,
                self.style,
                &self.owner().node,
            )
        });
        let question = Question {
            server: self.server,
            datacenter: self.datacenter,
            caller: self.caller,
            subject,
            consistency,
            style: self.style,
            is_cached,
            read,
        };
        // They refer to the buffer of the connection, and may else be kept for minutes.
        drop((self.headers, self.parameters, self.name, self.body));
        let (Some(since), Some(key)) = (since, key) else {
            question.datacenter.settle(consistency).await?;
            return question.answer(&question.caller).await;
        };
        let wait = wait.filter(|wait| !wait.is_zero()).unwrap_or(WAIT);
        // In a box, so that those that do not wait are small.
        Box::pin(news(Arc::new(question), key, since, wait.min(WAIT_MAX))).await
    }
}

/// Names a query: equal ones have equal answers.
fn key(parameters: &Parameters, caller: &Caller, style: Style, node: &str) -> String {
    let mut key = parameters.0.path().to_owned();
    // The agents of all nodes share every other query.
    if key.starts_with("/v1/agent/") || key.starts_with("/v1/event/") || parameters.has("near") {
        let _ = write!(key, "\n{}:{node}", node.len());
    }
    for (name, value) in parameters.iter() {
        if !matches!(&*name, "index" | "wait" | "token" | "hash") {
            // With lengths, so that no value looks like another parameter.
            let _ = write!(key, "&{}:{name}={}:{value}", name.len(), value.len());
        }
    }
    let _ = write!(key, "\n{}{}{}", style.gzip, style.is_head, caller.secret);
    key
}

/// What a client wants to know.
struct Question<R> {
    server: Arc<Consul>,
    datacenter: Arc<Datacenter>,
    caller: Caller,
    subject: Subject,
    consistency: Consistency,
    style: Style,
    is_cached: bool,
    read: R,
}

impl<R: Read> Question<R> {
    /// The answer as this member has it, in the form that the client wants.
    async fn answer(&self, caller: &Caller) -> Outcome {
        let asked = Asked {
            server: &self.server,
            datacenter: &self.datacenter,
            caller,
            subject: &self.subject,
        };
        let answer = self.read.read(asked).await?;
        let mut answer = self.datacenter.vouch(answer, self.consistency);
        if let Some(authority) = &self.server.authority {
            let allows = authority.options().allows_by_default;
            let policy = if allows { "allow" } else { "deny" };
            answer = answer.with(DEFAULT_POLICY, HeaderValue::from_static(policy));
        }
        if self.is_cached && self.consistency == Consistency::Stale {
            let seconds = self.datacenter.contact().millis / 1_000;
            answer = answer
                .with(CACHE, HeaderValue::from_static("HIT"))
                .with(AGE, seconds.into());
        }
        answer.dressed(self.style).await
    }

    /// Whether an index is from another cluster, so that it may never be reached. One that this member lags behind will be.
    fn is_foreign(&self, since: &Since) -> bool {
        let Since::Above(index) = since else {
            return false;
        };
        let keyspace = &self.datacenter.keyspace;
        let newest = keyspace.catalog().index().max(keyspace.changes().newest());
        *index > newest && self.consistency != Consistency::Stale
    }

    /// Whether the subject may have changed, so that it is worth a look.
    fn may_have_changed(&self, since: &Since) -> bool {
        let Since::Above(index) = since else {
            return true;
        };
        let changes = self.datacenter.keyspace.changes();
        changes.changed_since(&self.subject, *index) != Some(false)
    }
}

impl<R: Read> Evaluate for Question<R> {
    fn evaluate(self: Arc<Self>) -> Pin<Box<dyn Future<Output = Outcome> + Send>> {
        Box::pin(async move {
            crate::quarantine::check(&self.server, &self.datacenter)?;
            // Its permissions may have changed while it waited.
            let secret = Arc::clone(&self.caller.secret);
            let caller = self.server.caller(secret, &self.datacenter.name).await?;
            self.answer(&caller).await
        })
    }

    fn topics(&self) -> KeyRange {
        self.subject.topics()
    }

    fn needs_leader(&self) -> bool {
        self.consistency != Consistency::Stale
    }
}

/// Answers once there is news, or when the time is over.
async fn news<R: Read>(
    question: Arc<Question<R>>,
    key: String,
    since: Since,
    wait: Duration,
) -> Outcome {
    question.datacenter.settle(question.consistency).await?;
    let _room = Waiting::begin(&question.server)?;
    // Before it looks: what changes afterwards is told.
    let ticket = question.datacenter.relays.join(
        (&question.server, &question.datacenter),
        &key,
        Arc::clone(&question) as Arc<dyn Evaluate>,
        &since,
    );
    drop(key);
    let is_foreign = question.is_foreign(&since);
    if is_foreign || question.may_have_changed(&since) {
        let answer = question.answer(&question.caller).await?;
        if is_foreign || since.is_news(&answer) {
            return Ok(answer);
        }
    }
    let jitter = getrandom::u32().map_or(0, |random| random % (1 << 16));
    let wait = wait + wait * jitter / (JITTER << 16);
    match timeout(wait, ticket.answer()).await {
        Ok(Some(outcome)) => outcome,
        _ => question.evaluate().await,
    }
}
