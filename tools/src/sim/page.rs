//! The page of `flotilla sim --page`, which asks for runs and shows them as films.

use std::panic;
use std::sync::Arc;
use std::thread;

use bytes::Bytes;
use flotilla_http::{Received, Service};
use flotilla_sim::world::Plan;
use flotilla_sim::world::run::film;
use http::{Method, Request, StatusCode};
use tokio::sync::{Mutex, Semaphore, oneshot};

use super::{Wanted, reel};
use crate::demo::Ports;
use crate::failure::{Failure, print};
use crate::page::{self, Answer};

/// Simulated seconds that a film is long at most.
const SECONDS_MAX: u64 = 600;
/// Runs that wait for the one under way.
const WAITING_MAX: usize = 8;
/// The thread of a run.
const FILM: &str = "film";

struct Pages {
    key: String,
    places: Arc<Semaphore>,
    /// Held by a run, also when nobody waits for it any more.
    stage: Arc<Mutex<()>>,
}

impl Service for Pages {
    type Body = Received; // there are no streams

    async fn call(&self, request: Request<Received>) -> Answer {
        let path = request.uri().path();
        match (request.method(), path) {
            (&Method::POST, "/film") => match page::order(request, &self.key).await {
                Ok(wanted) => self.film(&wanted).await,
                Err(refusal) => refusal,
            },
            (&Method::GET, path) => {
                page::file(flotilla_page::find_for_replay(path.trim_start_matches('/')))
            }
            _ => page::only_get(),
        }
    }
}

impl Pages {
    async fn film(&self, wanted: &Wanted) -> Answer {
        let plan = match plan(wanted) {
            Ok(plan) => plan,
            Err(text) => return page::refusal(StatusCode::BAD_REQUEST, &text),
        };
        let Ok(place) = Arc::clone(&self.places).try_acquire_owned() else {
            let status = StatusCode::SERVICE_UNAVAILABLE;
            return page::refusal(status, "too many runs are queued");
        };
        let stage = Arc::clone(&self.stage).lock_owned().await;
        let (told, done) = oneshot::channel::<Bytes>();
        let work = move || {
            let film = reel::of(&plan, &film(&plan));
            drop((place, stage));
            // The browser may have lost its patience.
            let _ = told.send(film);
        };
        let begun = thread::Builder::new().name(FILM.to_owned()).spawn(work);
        match (begun, done.await) {
            (Ok(_), Ok(film)) => page::json(film),
            _ => page::refusal(
                StatusCode::INTERNAL_SERVER_ERROR,
                "the run could not be recorded",
            ),
        }
    }
}

fn plan(wanted: &Wanted) -> Result<Plan, String> {
    if !(1..=SECONDS_MAX).contains(&wanted.seconds) {
        return Err(format!("a replay must be 1 to {SECONDS_MAX} seconds long"));
    }
    wanted.plan(wanted.seed)
}

/// The address of a run; the page writes it in the same way.
fn address(port: u16, key: &str, wanted: &Wanted) -> String {
    let Wanted {
        seed,
        nodes,
        seconds,
        ..
    } = wanted;
    let mut address =
        format!("http://127.0.0.1:{port}/#key={key}&seed={seed}&nodes={nodes}&seconds={seconds}");
    let mut add = |name: &str, values: Vec<String>| {
        if !values.is_empty() {
            address += &format!("&{name}={}", values.join(","));
        }
    };
    add(
        "consul",
        wanted
            .consul
            .then(|| "yes".to_owned())
            .into_iter()
            .collect(),
    );
    let faults = wanted.faults.iter().flatten();
    add("faults", faults.map(ToString::to_string).collect());
    add("bug", wanted.bug.iter().cloned().collect());
    add(
        "what-if",
        wanted.what_if.iter().map(ToString::to_string).collect(),
    );
    address
}

/// Serves the page until the process is ended.
pub(super) fn run(wanted: &Wanted, port: Option<u16>) -> Result<(), Failure> {
    plan(wanted).map_err(Failure::Usage)?;
    // What a run fails with is in its film.
    let usual = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        if thread::current().name() != Some(FILM) {
            usual(info);
        }
    }));
    let mut ports = Ports::new(port.as_slice());
    let port = ports.page().map_err(Failure::Failed)?;
    for (usual, other) in &ports.replaced {
        print(&format!(
            "port {usual} is taken; using port {other} instead\n"
        ))?;
    }
    let key = page::draw_key();
    let address = address(port, &key, wanted);
    let pages = Pages {
        key,
        places: Arc::new(Semaphore::new(WAITING_MAX)),
        stage: Arc::default(),
    };
    let served = page::serve(port, pages);
    let _server = served.map_err(|error| Failure::failed("serving the page", error))?;
    print(&format!("page     {address}\npress Ctrl-C to stop\n"))?;
    loop {
        thread::park();
    }
}
