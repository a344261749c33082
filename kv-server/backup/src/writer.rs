//! Writes an archive: `flotilla backup save` and `follow`.
//!
//! The writer reads all tails each second, reads the bases that are due one after the other, and stores a moment at each interval. It
//! resumes from the newest moment, whoever wrote that. If another writer stores the next moment first, it discards its work and starts again.

use std::sync::mpsc::RecvTimeoutError;
use std::thread::Scope;
use std::time::{Duration, Instant};

use crate::archive::{Archive, Stored};
use crate::bases::{Job, Step};
use crate::objects::{Packed, Packer};
use crate::pb::request::Op;
use crate::pb::{
    Base, Cut, Keyspace, Kind, Moment, Object, Position, Report, SavedKeyspace, Span, TailRequest,
};
use crate::plan::{Plan, label};
use crate::tails::{Tails, Track};
use crate::{CallError, Cluster, Error, News, Observer, Result, cut_in, now, random, sleep};

const TAIL_EVERY: Duration = Duration::from_secs(1);
/// The writer of an idle cluster stores a moment this often.
const IDLE_EVERY: Duration = Duration::from_secs(600);
/// After failing for this long, `save` gives up, and `follow` stores partial moments.
const PATIENCE: Duration = Duration::from_secs(10);
/// `save` gives up after this many failed bases in a row, or lost races with other writers.
const FAILURES_MAX: u32 = 5;
/// The time between two searches for moments that are too old.
const PRUNE_EVERY: Duration = Duration::from_secs(3_600);
/// A moment lists this many spans. Beyond that the oldest are joined.
const SPANS_MAX: usize = 1_000;

/// The settings of a writer.
#[derive(Clone, Copy, Debug)]
pub struct WriteOptions {
    /// Continue after the first complete moment.
    pub follows: bool,
    /// The time between two moments. Default 10 s.
    pub every: Duration,
    /// The age at which a base is replaced. Default a day.
    pub base_every: Duration,
    /// Older moments are removed. Default none.
    pub keep: Option<Duration>,
    /// Start with new bases, whatever their age.
    pub new_base: bool,
}

impl Default for WriteOptions {
    fn default() -> Self {
        Self {
            follows: false,
            every: Duration::from_secs(10),
            base_every: Duration::from_secs(24 * 3_600),
            keep: None,
            new_base: false,
        }
    }
}

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Writes until a moment is complete or, if the options say so, until `is_stopped`. Returns the newest moment.
///
/// # Errors
/// Of the storage; the archive belongs to another cluster; the cluster refuses, or is unavailable and the writer does not follow.
pub fn write(
    archive: &Archive,
    cluster: &dyn Cluster,
    options: WriteOptions,
    is_stopped: &dyn Fn() -> bool,
    observer: Observer<'_>,
) -> Result<Option<Stored>> {
    let mut head = archive.newest(0)?;
    archive.probe()?;
    if let Some(head) = &mut head {
        match Plan::of_all(archive, head.clone()).and_then(|plan| plan.check_listing()) {
            // New moments must not build on the damage.
            Err(Error::Damaged(text)) => {
                observer(News::Warning(&format!("{text}; saving new bases")));
                head.moment.keyspaces.clear();
            }
            checked => checked?,
        }
    }
    let (id, mut first_cut, mut losses) = (random()?, Vec::new(), 0);
    let result = loop {
        let mut session = Session::new((archive, cluster, observer), options, id, head);
        let ended = std::thread::scope(|scope| {
            let ended = session.run(scope, is_stopped);
            session.job = None;
            ended
        });
        if first_cut.is_empty() {
            first_cut = std::mem::take(&mut session.first_cut);
        }
        match ended {
            Ok(End::Overtaken) => {}
            ended => break ended.map(|_| session.head),
        }
        // The winner or a later prune removes the objects if this fails.
        drop(
            archive.delete(
                &session
                    .objects
                    .into_iter()
                    .map(|object| object.name)
                    .collect::<Vec<_>>(),
            ),
        );
        head = archive.newest(0)?;
        losses += 1;
        if options.follows {
            stand_by(archive, &mut head, options.every, is_stopped, observer)?;
        }
        let is_done = !options.follows
            && !options.new_base
            && head.as_ref().is_some_and(|head| covers(head, &first_cut));
        if is_done || is_stopped() {
            break Ok(head);
        }
        if !options.follows && losses >= FAILURES_MAX {
            break Err(Error::Refused(format!(
                "another writer keeps adding moments to {}; stop it, or use another archive",
                archive.location()
            )));
        }
    };
    if !options.follows {
        // A pin that stays only keeps history for an hour longer.
        drop(cluster.ask(Op::Release(id)));
    }
    result
}

/// Whether a complete moment has everything that a cut has.
fn covers(moment: &Moment, cut: &[Keyspace]) -> bool {
    let index = |keyspace: &Keyspace| keyspace.at.unwrap_or_default().index;
    let is_covered = |wanted: &Keyspace| {
        let mut saved = moment
            .keyspaces
            .iter()
            .filter_map(|saved| saved.keyspace.as_ref());
        saved.any(|saved| saved.id == wanted.id && index(saved) >= index(wanted))
    };
    moment.defect.is_empty() && !cut.is_empty() && cut.iter().all(is_covered)
}

/// Waits for as long as another follower adds moments.
fn stand_by(
    archive: &Archive,
    head: &mut Option<Stored>,
    every: Duration,
    is_stopped: &dyn Fn() -> bool,
    observer: Observer<'_>,
) -> Result<()> {
    let Some(head) = head.as_mut().filter(|head| head.is_followed) else {
        return Ok(());
    };
    observer(News::Warning(
        "another `backup follow` writes to this archive; standing by",
    ));
    let mut heard = now();
    while now() - heard < every + every.min(Duration::from_secs(4)) && !is_stopped() {
        sleep(every.min(TAIL_EVERY));
        if let Some(newer) = archive.newest(head.number)? {
            (*head, heard) = (newer, now());
        }
    }
    Ok(())
}

enum End {
    Done,
    /// Another writer has stored the next moment.
    Overtaken,
}

/// The work of a writer from one moment on, for as long as it writes all following ones.
struct Session<'a> {
    archive: &'a Archive,
    cluster: &'a dyn Cluster,
    observer: Observer<'a>,
    options: WriteOptions,
    id: u64,
    head: Option<Stored>,
    tails: Tails,
    packer: Packer,
    /// Stored for the next moment.
    objects: Vec<Object>,
    job: Option<Job>,
    /// The newest cut, without its keyspaces, and when it was made.
    cut: Option<(Cut, Instant)>,
    first_cut: Vec<Keyspace>,
    /// The time of the first cut.
    began_ms: u64,
    /// The time of the newest complete cut that is stored, or equal to a stored one.
    covered_ms: u64,
    stored_at: Instant,
    has_stored: bool,
    pruned_at: Option<Instant>,
    reported_at: Option<Instant>,
    failing_since: Option<Instant>,
    failed_bases: u32,
    warning: String,
}

impl<'a> Session<'a> {
    fn new(
        (archive, cluster, observer): (&'a Archive, &'a dyn Cluster, Observer<'a>),
        options: WriteOptions,
        id: u64,
        head: Option<Stored>,
    ) -> Self {
        Self {
            archive,
            cluster,
            observer,
            options,
            id,
            tails: head
                .as_ref()
                .map(|head| Tails::resume(head, options.new_base))
                .unwrap_or_default(),
            covered_ms: head.as_ref().map_or(0, Stored::time_ms),
            head,
            packer: Packer::default(),
            objects: Vec::new(),
            job: None,
            cut: None,
            first_cut: Vec::new(),
            began_ms: 0,
            stored_at: now(),
            has_stored: false,
            pruned_at: None,
            reported_at: None,
            failing_since: None,
            failed_bases: 0,
            warning: String::new(),
        }
    }

    fn number(&self) -> u64 {
        self.head.as_ref().map_or(1, |head| head.number + 1)
    }

    /// The cluster's time.
    fn time_ms(&self) -> u64 {
        self.cut
            .as_ref()
            .map_or(0, |(cut, at)| cut.time_ms + ms(now() - *at))
    }

    fn warn(&mut self, text: String) {
        if self.options.follows && text != self.warning {
            (self.observer)(News::Warning(&text));
            self.warning = text;
        }
    }

    fn run<'scope>(
        &mut self,
        scope: &'scope Scope<'scope, '_>,
        is_stopped: &dyn Fn() -> bool,
    ) -> Result<End>
    where
        'a: 'scope,
    {
        let (pause, mut cut_at) = (self.options.every.min(TAIL_EVERY), now());
        loop {
            let (began, is_last) = (now(), is_stopped());
            if began >= cut_at || is_last {
                let (end, is_settled) = self.take_moment(is_last)?;
                if let Some(end) = end.or(is_last.then_some(End::Done)) {
                    return Ok(end);
                }
                cut_at = began
                    + if is_settled {
                        self.options.every
                    } else {
                        pause
                    };
            } else if let Err(error) = self.read_tails() {
                // The next cut reports it if it lasts.
                retried(error)?;
            }
            if self.read_bases(scope, cut_at.min(began + pause))?
                || self.tails.0.iter().any(|track| track.stream == 0)
            {
                cut_at = now();
            }
        }
    }

    fn cut(&mut self) -> Result<()> {
        let mut cut = cut_in(self.cluster.ask(Op::Cut(true))?)?;
        if cut.unfinished.is_some() {
            let text = "the cluster lacks the ranged keyspaces of its own restore; run `flotilla backup restore --finish` first";
            return Err(Error::Refused(text.to_owned()));
        }
        let known = self.cut.as_ref().map(|(cut, _)| cut.clone());
        if let Some(known) = known.or_else(|| self.head.as_ref().map(Stored::cluster)) {
            // Cluster ids repeat with URLs and token, and store ids do not.
            let is_known =
                |store| store != 0 && known.members.iter().any(|member| member.store == store);
            if cut.cluster != known.cluster
                || !cut.members.iter().any(|member| is_known(member.store))
            {
                return Err(Error::Refused(format!(
                    "{} has the backups of another cluster; a new or restored cluster needs an archive of its own",
                    self.archive.location()
                )));
            }
        }
        if self.first_cut.is_empty() {
            (self.first_cut, self.began_ms) = (cut.keyspaces.clone(), cut.time_ms);
        }
        self.tails.follow(&mut cut)?;
        self.cut = Some((cut, now()));
        Ok(())
    }

    fn store(&mut self, packed: Packed) -> Result<()> {
        let object = self.archive.put_data(self.number(), packed)?;
        self.objects.push(object);
        Ok(())
    }

    fn read_tails(&mut self) -> Result<()> {
        let of_base = self
            .job
            .as_ref()
            .filter(|job| job.keyspace.kind() == Kind::Ranged);
        let of_base = of_base.and_then(|job| Some(job.keyspace.at?.index));
        let request = TailRequest {
            tails: self.tails.requests(),
            writer: self.id,
            pin: self
                .tails
                .pin()
                .into_iter()
                .chain(of_base)
                .min()
                .unwrap_or(0),
        };
        let (cluster, mut losses, mut stored) = (self.cluster, Vec::new(), Ok(()));
        let called = cluster.call(Op::Tail(request), &mut |record| {
            if stored.is_ok()
                && self.tails.take(&record, &mut losses)
                && let Some(full) = self.packer.push(&record)
            {
                stored = self.store(full);
            }
            stored
                .as_ref()
                .map(drop)
                .map_err(|error| CallError::Refused(error.to_string()))
        });
        losses.into_iter().for_each(|loss| self.warn(loss));
        stored.and(called.map_err(Error::from))
    }

    /// Works on the bases that are due until a deadline. True, and sooner, when the last of them is complete.
    fn read_bases<'scope>(
        &mut self,
        scope: &'scope Scope<'scope, '_>,
        until: Instant,
    ) -> Result<bool>
    where
        'a: 'scope,
    {
        loop {
            let left = until.saturating_duration_since(now());
            if self.job.is_none() {
                let Some((stream, keyspace)) = self.due_base() else {
                    sleep(left);
                    return Ok(false);
                };
                let base = Base {
                    stream: random()?,
                    first: self.number(),
                    time_ms: self.time_ms(),
                    ..Base::default()
                };
                self.job = Some(Job::start(scope, self.cluster, (stream, keyspace), base)?);
            }
            let job = self.job.as_mut().expect("it was just started");
            match job.steps.recv_timeout(left) {
                Ok(Step::Object(packed)) => {
                    job.base.bytes += packed.object.bytes;
                    let task = format!("saving {}", label(&job.keyspace));
                    (self.observer)(News::Progress(&task, job.base.bytes, None));
                    self.store(packed)?;
                }
                Ok(Step::End(end)) => match self.end_base(end)? {
                    true if self.due_base().is_none() => return Ok(true),
                    true => {}
                    false => {
                        sleep(left);
                        return Ok(false);
                    }
                },
                Err(RecvTimeoutError::Timeout) => return Ok(false),
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(Error::Refused("the reader of a base failed".to_owned()));
                }
            }
            if left.is_zero() {
                return Ok(false);
            }
        }
    }

    /// Keyspaces without a base go first, and a failing one does not block the others.
    fn due_base(&self) -> Option<(u64, Keyspace)> {
        self.cut.as_ref()?;
        let older_than = self.time_ms().saturating_sub(ms(self.options.base_every));
        // One `save` reads each base once, however short the interval is.
        let older_than = match self.options.follows {
            true => older_than,
            false => older_than.min(self.began_ms.saturating_sub(1)),
        };
        let due = self
            .tails
            .0
            .iter()
            .filter(|track| track.stream != 0 && track.needs_base(older_than));
        let track = due.min_by_key(|track| (track.problem.is_some(), track.base.is_some()))?;
        let at = Some(track.end);
        Some((
            track.stream,
            Keyspace {
                at,
                ..track.keyspace.clone()
            },
        ))
    }

    /// False if the base has failed.
    fn end_base(&mut self, end: Result<Position>) -> Result<bool> {
        let job = self.job.take().expect("it has just ended");
        let Some(track) = self.tails.get(job.tail) else {
            return Ok(true);
        };
        match end {
            Ok(at) => {
                track.end.revision = track.end.revision.max(at.revision);
                track.base = Some(Base {
                    at: Some(at),
                    ..job.base
                });
                (track.wants_base, track.problem, self.failed_bases) = (false, None, 0);
                Ok(true)
            }
            Err(error) => {
                let why = retried(error)?;
                track.problem = Some(why.clone());
                self.failed_bases += 1;
                if !self.options.follows && self.failed_bases >= FAILURES_MAX {
                    return Err(Error::Unavailable(why));
                }
                self.warn(format!("a base failed, and starts again: {why}"));
                Ok(false)
            }
        }
    }

    /// Cuts, and stores the moment if it is worth storing. The flag is false if the writer should try again soon.
    fn take_moment(&mut self, is_last: bool) -> Result<(Option<End>, bool)> {
        let mut failure = self.cut().err().map(retried).transpose()?;
        if self.cut.is_some() {
            let tracks = self.tails.0.iter_mut().filter(|track| track.base.is_some());
            tracks.for_each(|track| track.problem = None);
            failure = failure.or(self.read_tails().err().map(retried).transpose()?);
        }
        let defect = failure.clone().or_else(|| self.tails.defect());
        let is_stuck = |track: &&Track| track.base.is_some() && track.problem.is_some();
        let failure = failure.or_else(|| {
            defect
                .as_ref()
                .and(self.tails.0.iter().find(is_stuck)?.problem.clone())
        });
        self.failing_since = failure
            .as_ref()
            .map(|_| self.failing_since.unwrap_or_else(now));
        if let Some((failure, since)) = failure.zip(self.failing_since) {
            if self.cut.is_none() && (is_last || now() - since >= PATIENCE)
                || !self.options.follows && now() - since >= PATIENCE
            {
                return Err(Error::Unavailable(failure));
            }
            if now() - since < PATIENCE && !is_last {
                return Ok((None, false));
            }
            self.warn(format!(
                "the moments are partial until this is over: {failure}"
            ));
        }
        let is_complete = defect.is_none();
        let is_done =
            is_complete && !self.options.follows && self.job.is_none() && self.due_base().is_none();
        let is_due = now() - self.stored_at >= self.options.every || is_last;
        let is_wanted = match is_complete && self.options.follows {
            true => !self.has_stored || self.has_news(true) || now() - self.stored_at >= IDLE_EVERY,
            false => is_done || is_due && self.has_news(is_complete),
        };
        if is_wanted && !self.store_moment(defect)? {
            return Ok((Some(End::Overtaken), true));
        }
        if is_complete && (is_wanted || self.options.follows) {
            self.covered_ms = self.cut.as_ref().map_or(0, |(cut, _)| cut.time_ms);
            self.warning.clear();
            self.report();
        }
        Ok((
            is_done.then_some(End::Done),
            is_complete || self.job.is_some() && is_due,
        ))
    }

    /// Whether the next moment would differ from the newest one in more than its time.
    fn has_news(&self, is_complete: bool) -> bool {
        let Some(head) = self
            .head
            .as_ref()
            .filter(|_| self.packer.is_empty() && self.objects.is_empty())
        else {
            return true;
        };
        let essence = |mut saved: SavedKeyspace| {
            let keyspace = saved.keyspace.as_mut();
            keyspace
                .filter(|one| one.kind() == Kind::Ranged)
                .into_iter()
                .for_each(|one| one.at = None);
            (saved.keyspace, saved.base)
        };
        // The newest moment may have changes after its own cut.
        head.defect.is_empty() != is_complete
            || !head.objects.is_empty()
            || !head.keyspaces.iter().cloned().map(essence).eq(self
                .tails
                .saved(is_complete)
                .into_iter()
                .map(essence))
    }

    /// False if another writer was first.
    fn store_moment(&mut self, defect: Option<String>) -> Result<bool> {
        if let Some(packed) = self.packer.take() {
            self.store(packed)?;
        }
        let (is_complete, head) = (defect.is_none(), self.head.as_ref());
        let mut cut = self
            .cut
            .as_ref()
            .map(|(cut, _)| cut.clone())
            .unwrap_or_default();
        let time_ms = if is_complete {
            cut.time_ms
        } else {
            self.time_ms()
        };
        cut.time_ms = time_ms.max(head.map_or(0, |head| head.time_ms() + 1));
        let mut moment = Moment {
            number: self.number(),
            previous: head.map(|head| head.sha256.clone()).unwrap_or_default(),
            keyspaces: self.tails.saved(is_complete),
            objects: self.objects.clone(),
            defect: defect.unwrap_or_default(),
            spans: head.map(|head| head.spans.clone()).unwrap_or_default(),
            first: head.map_or(1, |head| head.first),
            is_followed: self.options.follows,
            cut: None,
        };
        if is_complete {
            let is_close = cut.time_ms.saturating_sub(self.covered_ms)
                <= ms(2 * self.options.every + PATIENCE);
            extend(&mut moment.spans, moment.number, cut.time_ms, is_close);
        }
        let is_pruned = is_complete && self.prune(&mut moment, cut.time_ms)?;
        moment.cut = Some(cut);
        let Some(stored) = self.archive.put_moment(moment)? else {
            return Ok(false);
        };
        self.objects.clear();
        self.tails.mark_stored();
        (self.observer)(News::Stored(&stored));
        if !self.has_stored {
            self.archive.remove_orphans(&stored)?;
        }
        if is_pruned || !self.has_stored && stored.first > 1 {
            self.archive.remove_before(stored.first)?;
        }
        (self.head, self.stored_at, self.has_stored) = (Some(stored), now(), true);
        Ok(true)
    }

    /// Raises the moment's `first` as far as the newest complete moment of the age `keep` allows. True if it has changed.
    fn prune(&mut self, moment: &mut Moment, time_ms: u64) -> Result<bool> {
        let Some((keep, head)) = self.options.keep.zip(self.head.as_ref()) else {
            return Ok(false);
        };
        if self
            .pruned_at
            .is_some_and(|at| now() - at < PRUNE_EVERY.min(keep / 4))
        {
            return Ok(false);
        }
        self.pruned_at = Some(now());
        let old = self.archive.search(head, &|old| {
            old.time_ms().saturating_add(ms(keep)) <= time_ms
        })?;
        let Some(old) = old
            .map(|old| self.archive.complete_at(old))
            .transpose()?
            .flatten()
        else {
            return Ok(false);
        };
        let first = old
            .keyspaces
            .iter()
            .filter_map(|saved| Some(saved.base?.first))
            .min();
        let Some(first) = first.filter(|first| *first > moment.first) else {
            return Ok(false);
        };
        moment.first = first;
        moment.spans.retain(|span| span.last >= old.number);
        (moment.spans[0].first, moment.spans[0].first_ms) = (old.number, old.time_ms());
        Ok(true)
    }

    /// A follower adds an event to the cluster's list once an hour.
    fn report(&mut self) {
        let is_quiet = self.reported_at.is_some_and(|at| now() - at < PRUNE_EVERY);
        let keyspaces = self
            .tails
            .0
            .iter()
            .map(|track| track.keyspace.clone())
            .collect();
        match self.cluster.ask(Op::Report(Report {
            keyspaces,
            is_quiet,
        })) {
            Ok(_) if is_quiet => {}
            Ok(_) => self.reported_at = Some(now()),
            Err(error) => (self.observer)(News::Warning(&format!(
                "the alert backup-old does not count this backup: {error}"
            ))),
        }
    }
}

/// The text of an error that may pass. Any other error ends the writer.
fn retried(error: Error) -> Result<String> {
    match error {
        Error::Unavailable(why) => Ok(why),
        error => Err(error),
    }
}

/// Adds a complete moment to the spans.
fn extend(spans: &mut Vec<Span>, number: u64, time_ms: u64, is_close: bool) {
    match spans.last_mut() {
        Some(span) if is_close && span.last + 1 == number => {
            (span.last, span.last_ms) = (number, time_ms)
        }
        _ => spans.push(Span {
            first: number,
            last: number,
            first_ms: time_ms,
            last_ms: time_ms,
        }),
    }
    if spans.len() > SPANS_MAX {
        let oldest = spans.remove(0);
        (spans[0].first, spans[0].first_ms) = (oldest.first, oldest.first_ms);
    }
}
