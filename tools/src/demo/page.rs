//! The page of a demo: the picture as JSON ten times a second, and buttons.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flotilla_http::{Received, Server, Service};
use http::{Method, Request, StatusCode};
use serde_json::{Value, json};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use super::accounts::TOTAL;
use super::command::Command;
use super::lessons::LESSONS;
use super::picture::{Member, Picture};
use super::running::Demo;
use crate::page::{self, Answer};

const FRAME_EVERY: Duration = Duration::from_millis(100);
/// How long a question for the next frame waits.
const FRAME_MAX: Duration = Duration::from_secs(2);
/// Lines of what happened.
const NEWS: usize = 30;

/// The page, while it is served.
pub(super) struct Page {
    frames: Arc<watch::Sender<Bytes>>,
    _server: Server,
}

struct Pages {
    key: String,
    frames: Arc<watch::Sender<Bytes>>,
    commands: mpsc::Sender<Command>,
}

impl Service for Pages {
    type Body = Received; // there are no streams

    async fn call(&self, request: Request<Received>) -> Answer {
        let path = request.uri().path();
        match (request.method(), path) {
            (&Method::GET, "/picture") => {
                let mut frames = self.frames.subscribe();
                // After a while the newest one is as good.
                let _ = timeout(FRAME_MAX, frames.changed()).await;
                let frame = frames.borrow().clone();
                page::json(frame)
            }
            (&Method::POST, "/do") => match page::order(request, &self.key).await {
                // Those that wait for a cluster at work are enough.
                Ok(command) => match self.commands.try_send(command) {
                    Ok(()) => page::json("{}"),
                    Err(_) => {
                        let status = StatusCode::SERVICE_UNAVAILABLE;
                        page::refusal(status, "too many commands are queued")
                    }
                },
                Err(refusal) => refusal,
            },
            (&Method::GET, path) => {
                page::file(flotilla_page::find_for_demo(path.trim_start_matches('/')))
            }
            _ => page::only_get(),
        }
    }
}

impl Page {
    pub(super) fn start(port: u16, key: &str, commands: mpsc::Sender<Command>) -> io::Result<Self> {
        let frames = Arc::new(watch::Sender::new(Bytes::from_static(b"{}")));
        let pages = Pages {
            key: key.to_owned(),
            frames: Arc::clone(&frames),
            commands,
        };
        Ok(Self {
            frames,
            _server: page::serve(port, pages)?,
        })
    }

    /// Draws frames for as long as somebody asks for them.
    pub(super) async fn draw(self, demo: Rc<Demo>) {
        loop {
            {
                let mut picture = demo.picture();
                if self.frames.receiver_count() > 0 {
                    let frame = frame(&mut picture.to_show()).to_string();
                    self.frames.send_replace(frame.into());
                }
                picture.messages.clear();
            }
            sleep(FRAME_EVERY).await;
        }
    }
}

fn ago(at: Instant, now: Instant) -> f64 {
    // A tenth of a second is as exact as anybody reads.
    (now.saturating_duration_since(at).as_secs_f64() * 10.0).round() / 10.0
}

fn frame(picture: &mut Picture) -> Value {
    let now = picture.now();
    let rows = picture.news.iter().rev().take(NEWS);
    let news: Vec<_> = rows
        .map(|news| json!({ "ago": ago(news.at, now), "text": news.text, "by_hand": news.by_hand }))
        .collect();
    picture.seen.bar(now);
    let seen = &picture.seen;
    let bars: Vec<_> = seen
        .bars
        .iter()
        .map(|bar| (bar.saved, bar.read, u8::from(bar.waits), bar.gap_ms))
        .collect();
    json!({
        "up": ago(picture.begun, now),
        "held": picture.stopped.is_some(),
        "members": picture.members.iter().map(|one| member(one, now)).collect::<Vec<_>>(),
        "leader": picture.leader().map(|leader| &leader.name),
        "chosen": picture.chosen().map(|member| &member.name),
        "hint": picture.is_hint_due(),
        "late_ms": picture.late_ms,
        "messages": picture.messages,
        "news": news,
        "clients": {
            "rate": seen.rate,
            "saved": seen.saved,
            "lost": seen.lost,
            "stale": seen.stale,
            "unanswered": seen.unanswered,
            "longest": seen.longest.as_secs_f64(),
            "bars": bars,
        },
        "bank": bank(picture),
        "lesson": picture.lesson,
        "lessons": LESSONS.iter().map(|lesson| lesson.title).collect::<Vec<_>>(),
    })
}

fn bank(picture: &Picture) -> Option<Value> {
    let accounts = picture.seen.accounts.as_ref()?;
    let ranges = accounts.ranges.iter().map(|range| {
        let leader = picture.name_of(range.leader);
        json!({ "number": range.number, "leader": leader, "accounts": range.accounts })
    });
    Some(json!({ "sum": accounts.sum(), "total": TOTAL, "ranges": Vec::from_iter(ranges) }))
}

fn member(member: &Member, now: Instant) -> Value {
    let status = &member.status;
    let patience = member
        .patience(now)
        .map(|(left, all)| (left.as_secs_f64(), all.as_secs_f64()));
    json!({
        "name": member.name,
        "url": member.client_url(),
        "phase": member.phase,
        "since": ago(member.since, now),
        "cut": member.cut,
        "slow": member.is_slow,
        "leads": member.leads(),
        "term": status.term,
        "last": status.last,
        "commit": status.commit,
        "sync_ms": status.sync_us as f64 / 1e3,
        "patience": patience,
        "log": member.tail.iter().map(|cell| (cell.index, cell.term, &cell.text)).collect::<Vec<_>>(),
    })
}
