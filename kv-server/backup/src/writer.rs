//! Writes an archive: `flotilla backup save` and `follow`.
//!
//! The writer reads all tails each second, reads the bases that are due one after the other, and stores a moment at each interval. It
//! resumes from the newest moment, whoever wrote that. If another writer stores the next moment first, it discards its work and starts again.
//! It also starts again after it has found damage in the objects that it builds on, and after it has pruned a full archive.

use std::sync::mpsc::RecvTimeoutError;
use std::thread::Scope;
use std::time::{Duration, Instant};

use crate::archive::{Archive, Start, Stored};
use crate::bases::{Job, Step};
use crate::dates::{self, JITTER_MS, SKEW_MAX_MS};
use crate::inventory::{Patrol, resume};
use crate::objects::{Packed, Packer};
use crate::pb::request::Op;
use crate::pb::{
    Base, Cut, Keyspace, Kind, Moment, Object, Position, Report, SavedKeyspace, TailRequest,
};
use crate::plan::label;
use crate::retention::{free_space, intact_start, newest_of_age};
use crate::tails::{Tails, Track};
use crate::{CallError, Cluster, Error, News, Observer, Result, cut_in, ms, now, random, sleep};

const TAIL_EVERY: Duration = Duration::from_secs(1);
/// The writer of an idle cluster stores a moment this often.
const IDLE_EVERY: Duration = Duration::from_secs(600);
/// After failing for this long, `save` gives up, and `follow` stores partial moments.
const PATIENCE: Duration = Duration::from_secs(10);
/// `save` gives up after this many failed bases in a row, or lost races with other writers.
const FAILURES_MAX: u32 = 5;
/// The time between two searches for moments that are too old.
const PRUNE_EVERY: Duration = Duration::from_secs(3_600);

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
    /// The size of a data object. The writer holds up to eight times as much. Default 16 MiB, or less under a limit on memory.
    pub object_bytes: usize,
}

impl Default for WriteOptions {
    fn default() -> Self {
        Self {
            follows: false,
            every: Duration::from_secs(10),
            base_every: Duration::from_secs(24 * 3_600),
            keep: None,
            new_base: false,
            object_bytes: crate::share_of_memory(256, 16 << 20) as usize,
        }
    }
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
    let id = random()?;
    let result = loop {
        match write_as(id, (archive, cluster, observer), options, is_stopped) {
            // Each round removes objects, so the loop ends when no more have expired.
            Err(error) if error.is_full() => {
                if let Err(error) = free_space(archive, options.keep, error, observer) {
                    break Err(error);
                }
            }
            result => break result,
        }
    };
    if !options.follows {
        // A pin that stays only keeps history for an hour longer.
        drop(cluster.ask(Op::Release(id)));
    }
    result
}

fn write_as(
    id: u64,
    (archive, cluster, observer): (&Archive, &dyn Cluster, Observer<'_>),
    options: WriteOptions,
    is_stopped: &dyn Fn() -> bool,
) -> Result<Option<Stored>> {
    let (mut head, mut needed) = resume(archive, observer)?;
    archive.probe()?;
    let (mut first_cut, mut losses) = (Vec::new(), 0);
    loop {
        let mut session = Session::new((archive, cluster, observer), options, id, head, needed);
        let ended = std::thread::scope(|scope| {
            let ended = session.run(scope, is_stopped);
            session.job = None;
            ended
        });
        if first_cut.is_empty() {
            first_cut = std::mem::take(&mut session.first_cut);
        }
        match ended {
            Ok(End::Done) => return Ok(session.head),
            Ok(End::Overtaken) => {
                session.discard();
                if options.follows {
                    stand_by(
                        archive,
                        session.number() - 1,
                        options.every,
                        is_stopped,
                        observer,
                    )?;
                }
            }
            Err(Error::Damaged(text))
                if !is_stopped() && (options.follows || losses + 1 < FAILURES_MAX) =>
            {
                observer(News::Warning(&format!(
                    "{text}; checking the archive again"
                )));
                session.discard();
                sleep(options.every.min(TAIL_EVERY));
            }
            Err(error) => {
                if error.is_full() {
                    session.discard();
                }
                return Err(error);
            }
        }
        (head, needed) = resume(archive, observer)?;
        losses += 1;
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
    }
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
    after: u64,
    every: Duration,
    is_stopped: &dyn Fn() -> bool,
    observer: Observer<'_>,
) -> Result<()> {
    let head = archive.tip(after)?.and_then(|tip| tip.head);
    let Some(mut newest) = head.filter(|head| head.is_followed).map(|head| head.number) else {
        return Ok(());
    };
    observer(News::Warning(
        "another `backup follow` writes to this archive; standing by",
    ));
    let mut heard = now();
    while now() - heard < every + every.min(Duration::from_secs(4)) && !is_stopped() {
        sleep(every.min(TAIL_EVERY));
        if let Some(newer) = archive.tip(newest)? {
            (newest, heard) = (newer.number, now());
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
    patrol: Patrol,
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
    /// The number of the newest moment when this session began.
    resumed_from: u64,
    pruned_at: Option<Instant>,
    reported_at: Option<Instant>,
    failing_since: Option<Instant>,
    failed_bases: u32,
    warning: String,
    /// The clocks disagreed at the newest cut.
    is_skewed: bool,
}

impl<'a> Session<'a> {
    fn new(
        (archive, cluster, observer): (&'a Archive, &'a dyn Cluster, Observer<'a>),
        options: WriteOptions,
        id: u64,
        head: Option<Stored>,
        needed: Vec<Object>,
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
            resumed_from: head.as_ref().map_or(0, |head| head.number),
            covered_ms: head.as_ref().map_or(0, Stored::time_ms),
            head,
            packer: Packer::new(options.object_bytes),
            objects: Vec::new(),
            patrol: Patrol::new(needed),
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
            is_skewed: false,
        }
    }

    fn number(&self) -> u64 {
        self.head.as_ref().map_or(1, |head| head.number + 1)
    }

    /// Removes the objects of the next moment, unless a write of that moment has succeeded despite its error.
    fn discard(&mut self) {
        let is_unlisted = match self.archive.moment(self.number()) {
            Ok(stored) => stored.objects != self.objects,
            Err(_) => matches!(self.archive.has_moment(self.number()), Ok(false)),
        };
        if is_unlisted {
            let names: Vec<_> = self.objects.drain(..).map(|object| object.name).collect();
            // The writer of that moment or a later prune removes the objects if this fails.
            drop(self.archive.delete(&names));
        }
    }

    /// The date, as counted from the newest cut.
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
        let known = known.or_else(|| self.head.as_ref()?.cut.clone());
        if let Some(known) = &known {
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
        cut.time_ms = self.date(cut.time_ms, known.map(|known| known.time_ms));
        self.began_ms = self.began_ms.min(cut.time_ms);
        if self.first_cut.is_empty() {
            (self.first_cut, self.began_ms) = (cut.keyspaces.clone(), cut.time_ms);
        }
        self.tails.follow(&mut cut)?;
        self.cut = Some((cut, now()));
        Ok(())
    }

    /// Chooses the date of a cut, and warns about clocks that look wrong.
    fn date(&mut self, server_ms: u64, previous_ms: Option<u64>) -> u64 {
        let (local_ms, observer) = (self.archive.now_ms(), self.observer);
        let (date, skew) = (
            dates::choose(server_ms, local_ms, previous_ms),
            server_ms.abs_diff(local_ms),
        );
        let was_skewed = std::mem::replace(&mut self.is_skewed, skew > SKEW_MAX_MS);
        if self.is_skewed && !was_skewed {
            let side = if server_ms > local_ms {
                "ahead of"
            } else {
                "behind"
            };
            let whose = if date == local_ms {
                "this machine"
            } else {
                "the server"
            };
            observer(News::Warning(&format!(
                "the server's clock is {} s {side} this machine's; moments get the date of {whose} until you correct the wrong one",
                skew / 1_000
            )));
        }
        let previous_ms = previous_ms.unwrap_or(date);
        let (step, is_back) = (date.abs_diff(previous_ms), date < previous_ms);
        if step > SKEW_MAX_MS && (is_back || self.options.keep.is_some_and(|keep| step > ms(keep)))
        {
            let side = if is_back { "before" } else { "after" };
            observer(News::Warning(&format!(
                "the date is {} s {side} that of the previous backup; a clock may have jumped, so old moments may stay longer",
                step / 1_000
            )));
        }
        date
    }

    /// Whether a date follows that of the newest complete cut without a gap or a jump.
    fn is_close(&self, time_ms: u64) -> bool {
        let latest = self
            .covered_ms
            .saturating_add(ms(2 * self.options.every + PATIENCE));
        (self.covered_ms.saturating_sub(JITTER_MS)..=latest).contains(&time_ms)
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
                let packer = Packer::new(self.options.object_bytes);
                self.job = Some(Job::start(
                    scope,
                    self.cluster,
                    (stream, keyspace),
                    base,
                    packer,
                )?);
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
        let older_than = (self.time_ms() + 1).saturating_sub(ms(self.options.base_every));
        // One `save` reads each base once, however short the interval is.
        let older_than = match self.options.follows {
            true => older_than,
            false => older_than.min(self.began_ms),
        };
        let recent = older_than..self.time_ms().saturating_add(SKEW_MAX_MS);
        let due = self
            .tails
            .0
            .iter()
            .filter(|track| track.stream != 0 && track.needs_base(&recent));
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
        if let Some(head) = &self.head
            && self.has_stored
            && (is_last || self.patrol.is_due())
        {
            self.patrol.check(self.archive, head)?;
        }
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
            if self.cut.is_none() && is_last || !self.options.follows && now() - since >= PATIENCE {
                return Err(Error::Unavailable(failure));
            }
            if now() - since < PATIENCE && !is_last {
                return Ok((None, false));
            }
            if self.cut.is_none() {
                self.warn(format!("waiting for the cluster: {failure}"));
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
        let cut_ms = self.cut.as_ref().map_or(0, |(cut, _)| cut.time_ms);
        let is_wanted = match is_complete && self.options.follows {
            true => {
                !self.has_stored
                    || self.has_news(true)
                    || !self.is_close(cut_ms)
                    || now() - self.stored_at >= IDLE_EVERY
            }
            false => is_done || is_due && self.has_news(is_complete),
        };
        if is_wanted && !self.store_moment(defect)? {
            return Ok((Some(End::Overtaken), true));
        }
        if is_complete && (is_wanted || self.options.follows) {
            self.covered_ms = cut_ms;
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
        cut.time_ms = match head.map_or(0, |head| head.time_ms() + 1) {
            next if next.saturating_sub(time_ms) <= JITTER_MS => next.max(time_ms),
            _ => time_ms,
        };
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
            dates::extend(
                &mut moment.spans,
                moment.number,
                cut.time_ms,
                self.is_close(time_ms),
            );
        }
        let is_pruned = is_complete && self.prune(&mut moment, cut.time_ms)?;
        moment.cut = Some(cut);
        let Some(stored) = self.archive.put_moment(moment)? else {
            return Ok(false);
        };
        self.objects.clear();
        self.patrol.add(&stored);
        self.tails.mark_stored();
        (self.observer)(News::Stored(&stored));
        if !self.has_stored {
            self.archive.remove_orphans(&stored)?;
        }
        if is_pruned || !self.has_stored && stored.first > 1 {
            self.archive.remove_before(stored.first)?;
            self.archive.remove_starts(&stored)?;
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
        // `backup prune` may have run beside this writer.
        let current = self.archive.tip(0)?.and_then(|tip| tip.head);
        let head = current.as_ref().unwrap_or(head);
        let oldest = newest_of_age(self.archive, head, time_ms, keep)?;
        let Some(oldest) = oldest.filter(|oldest| oldest.needs_from() > moment.first) else {
            return Ok(false);
        };
        // Bases of an earlier writer may have been damaged since, and then only the expired ones restore.
        let mut bases = moment.keyspaces.iter().filter_map(|saved| saved.base);
        if bases.all(|base| base.first > self.resumed_from) {
            return Ok(Start::at(&oldest).apply(moment));
        }
        match intact_start(self.archive, head, &oldest, self.observer) {
            Err(Error::Damaged(text)) => {
                (self.observer)(News::Warning(&text));
                Ok(false)
            }
            start => Ok(start?.apply(moment)),
        }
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
