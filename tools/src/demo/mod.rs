//! `flotilla demo`: three real members on this computer, load that is checked all the time, and things to break.
//!
//! ```text
//! demo ── orders, lines of JSON on stdin ──> member a    a server with a tap on its network, and a disk that can be slow
//!   terminal, page <── story, on stdout ──┘         b, c the same
//! ```
//!
//! All that is known is in one [`Picture`]; terminal, page and lessons show it, and send [`Command`]s. Faults exist in the demo's members
//! alone, the hidden subcommand `demo-member`.

mod accounts;
mod acts;
mod bank;
mod bytes;
mod command;
mod consistent;
mod home;
mod keys;
mod layout;
mod ledger;
mod lessons;
mod load;
mod member;
mod members;
mod page;
mod picture;
mod plain;
mod ports;
mod protocol;
mod running;
mod screen;
mod seen;
mod shown;
mod view;
mod watcher;

use std::io::IsTerminal;
use std::path::PathBuf;
use std::process::Stdio;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clap::Args;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio::task::{LocalSet, spawn_local};
use tokio::time::timeout;

use crate::failure::{Failure, print};
use crate::page::draw_key;
use command::Command;
use home::Home;
use lessons::{LESSONS, Wanted};
use load::Load;
use members::Members;
use picture::{Member, Picture};
use running::{Demo, lock, name_of};

pub(crate) use ports::Ports;

pub(crate) use member::{NAME as MEMBER, command as member_command, run as run_member};

/// Commands that wait.
const COMMANDS_MAX: usize = 64;
/// How long all that was saved is read back at the end.
const LAST_CHECK: Duration = Duration::from_secs(4);

/// Flags of `flotilla demo`.
#[derive(Args, Clone, Debug)]
pub(crate) struct DemoArgs {
    /// Number of members to start with, from 3 to 7
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(3..=7))]
    nodes: u8,
    /// Print plain lines instead of a full-screen view (the default without a terminal)
    #[arg(long)]
    plain: bool,
    /// Keep the members' data and logs in this new directory; by default they are deleted on exit
    #[arg(long, value_name = "DIR")]
    keep: Option<PathBuf>,
    /// Start with this lesson, from 1 to 11; `all` requires --check
    #[arg(long, value_name = "NUMBER", value_parser = lesson)]
    lesson: Option<Wanted>,
    /// Run lessons without pauses and exit; fail if the cluster does not behave as a lesson describes
    #[arg(long, requires = "lesson")]
    check: bool,
    /// Ports to use: one for the web page, then a client port and a peer port per member [default: 2378, and etcd's]
    #[arg(long, value_name = "PORTS", value_delimiter = ',')]
    ports: Vec<u16>,
}

fn lesson(text: &str) -> Result<Wanted, String> {
    match text.parse() {
        Ok(number) if (1..=LESSONS.len()).contains(&number) => Ok(Wanted::One(number - 1)),
        _ if text == "all" => Ok(Wanted::All),
        _ => Err(format!(
            "expected a number from 1 to {}, or all",
            LESSONS.len()
        )),
    }
}

/// Runs until it is told to end, or the lessons are played.
pub(crate) fn run(args: &DemoArgs) -> Result<(), Failure> {
    if args.lesson == Some(Wanted::All) && !args.check {
        return Err(Failure::Usage(
            "--lesson all runs without pauses and requires --check; to take the lessons, start with --lesson 1".to_owned(),
        ));
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime = runtime.map_err(|error| Failure::failed("starting a runtime", error))?;
    LocalSet::new().block_on(&runtime, play(args))
}

async fn play(args: &DemoArgs) -> Result<(), Failure> {
    let mut signals = Vec::new();
    for kind in [
        SignalKind::interrupt(),
        SignalKind::terminate(),
        SignalKind::hangup(),
    ] {
        let caught = signal(kind);
        signals
            .push(caught.map_err(|error| Failure::failed("installing a signal handler", error))?);
    }
    let home = match &args.keep {
        Some(dir) => Home::kept(dir)?,
        None => Home::temporary()?,
    };
    let nodes = usize::from(args.nodes);
    home.check_room(nodes)?;
    let picture = Arc::new(Mutex::new(Picture::new()));
    let mut ports = Ports::new(&args.ports);
    let page = ports.page().map_err(Failure::Failed)?;
    for number in 0..nodes {
        let ports = ports.member(number).map_err(Failure::Failed)?;
        lock(&picture)
            .members
            .push(Member::new(name_of(number), ports, false));
    }
    let key = draw_key();
    let token = format!("flotilla-demo-{:08x}", rand::random::<u32>());
    let demo = Rc::new(Demo {
        members: Arc::new(Members::new(&home.path, token, nodes, &picture)),
        load: Load::new(&picture),
        picture,
        ports: Mutex::new(ports),
        nodes,
        busy: tokio::sync::Mutex::new(()),
        page: format!("http://127.0.0.1:{page}/#key={key}"),
    });
    for (usual, other) in &demo.ports().replaced {
        let text = format!("port {usual} is taken; using port {other} instead");
        demo.picture().say(text);
    }
    let is_plain = args.plain || args.check || !has_screen();
    let (commands, received) = mpsc::channel(COMMANDS_MAX);
    let shown = page::Page::start(page, &key, commands.clone());
    let shown = shown.map_err(|error| Failure::failed("serving the page", error))?;
    // Before the members start, within a tenth of a second. The address that it names is served by now.
    if is_plain {
        print(&plain::greeting(&demo))?;
    }
    for number in 0..nodes {
        demo.members
            .start(&name_of(number))
            .map_err(Failure::Failed)?;
    }
    spawn_local(shown.draw(Rc::clone(&demo)));
    spawn_local(bank::watch(Rc::clone(&demo)));
    let played = {
        let ended = signals.iter_mut().map(|signal| Box::pin(signal.recv()));
        tokio::select! {
            played = conduct(&demo, args, is_plain, (commands, received)) => played,
            _ = first_of(ended) => Ok(()),
        }
    };
    let checked = {
        // People who ask twice want no more checks.
        let ended = signals.iter_mut().map(|signal| Box::pin(signal.recv()));
        tokio::select! {
            checked = timeout(LAST_CHECK, demo.load.finish()) => checked.ok(),
            _ = first_of(ended) => None,
        }
    };
    demo.members.end();
    let last = plain::farewell(&demo, checked, &home);
    drop(home);
    print(&last)?;
    let wrong = {
        let picture = demo.picture();
        picture.seen.lost + picture.seen.stale + u64::from(picture.seen.wrong_sum.is_some())
    };
    match (played, wrong) {
        (Ok(()), 0) => Ok(()),
        (Ok(()), _) => Err(Failure::Told),
        (Err(failure), _) => Err(failure),
    }
}

/// A terminal on which text can have a place.
fn has_screen() -> bool {
    let can_place = std::env::var_os("TERM").is_some_and(|term| !term.is_empty() && term != "dumb");
    can_place && std::io::stdin().is_terminal() && std::io::stdout().is_terminal()
}

/// The first of several signals.
async fn first_of<F: Future + Unpin>(signals: impl Iterator<Item = F>) -> F::Output {
    let mut signals: Vec<_> = signals.collect();
    std::future::poll_fn(|context| {
        let ready =
            signals
                .iter_mut()
                .find_map(|signal| match std::pin::Pin::new(signal).poll(context) {
                    std::task::Poll::Ready(done) => Some(done),
                    std::task::Poll::Pending => None,
                });
        ready.map_or(std::task::Poll::Pending, std::task::Poll::Ready)
    })
    .await
}

/// Opens the page as the desktop opens addresses.
fn browse(demo: &Demo) {
    let mut open = std::process::Command::new(if cfg!(target_os = "macos") {
        "open"
    } else {
        "xdg-open"
    });
    open.arg(&demo.page)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let (picture, page) = (Arc::clone(&demo.picture), demo.page.clone());
    // Some browsers end only when they are closed.
    std::thread::spawn(move || {
        if !open.status().is_ok_and(|status| status.success()) {
            let text = format!("cannot open a browser; the page is at {page}");
            lock(&picture).say(text);
        }
    });
}

/// Waits for the first leader, and lets the load begin.
async fn begin(demo: &Demo) -> Result<(), String> {
    let elected = demo.until("the members elect a leader", |picture| {
        let leader = picture.leader();
        leader.is_some_and(|leader| leader.phase == picture::Phase::Serves)
    });
    elected.await?;
    demo.load.start();
    Ok(())
}

/// Lets the cluster begin, and does what people ask for until they have enough.
async fn conduct(
    demo: &Rc<Demo>,
    args: &DemoArgs,
    is_plain: bool,
    (commands, mut received): (Sender<Command>, Receiver<Command>),
) -> Result<(), Failure> {
    if is_plain && !args.check {
        spawn_local(plain::print_news(Rc::clone(demo)));
    }
    let screen = match is_plain {
        true => None,
        false => Some(
            screen::Screen::open().map_err(|error| Failure::failed("using the terminal", error))?,
        ),
    };
    if !args.check {
        keys::listen(commands);
    }
    let began = begin(demo);
    if args.check {
        began.await.map_err(Failure::Failed)?;
        let played = lessons::check(demo, args.lesson).await;
        return played.map_err(Failure::Failed);
    }
    let drawing = async {
        match &screen {
            Some(screen) => screen.draw(demo).await,
            None => std::future::pending().await,
        }
    };
    let mut steering = lessons::Steering::default();
    if let Some(Wanted::One(number)) = args.lesson {
        steering.begin(demo, number);
    }
    let obeying = async {
        while let Some(command) = received.recv().await {
            match command {
                Command::Do(act) => {
                    // The user wants to see the effect.
                    demo.picture().held = None;
                    let demo = Rc::clone(demo);
                    spawn_local(async move { demo.act(act).await });
                }
                Command::Select(name) => demo.picture().selected = name,
                Command::Lesson(number) => steering.begin(demo, number),
                Command::Steer(steer) => steering.steer(demo, steer),
                Command::Browse => browse(demo),
                Command::Pause => {
                    let paused = screen.as_ref().map_or(Ok(()), screen::Screen::pause);
                    paused.map_err(|error| Failure::failed("using the terminal", error))?;
                }
                Command::Quit => break,
            }
        }
        Ok(())
    };
    tokio::select! {
        Err(error) = began => Err(Failure::Failed(error)),
        () = drawing => Ok(()),
        done = obeying => done,
    }
}
