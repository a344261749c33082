//! The terminal while the demo has it: every key at once, and a screen of its own. It gets back what it was, whatever happens.

use std::io::{self, Write};
use std::panic;
use std::rc::Rc;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use rustix::process::{Signal, kill_current_process_group};
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use tokio::time::sleep;

use super::running::Demo;
use super::view;

const DRAW_EVERY: Duration = Duration::from_millis(250);
/// A screen of its own, without a cursor, on which a line that is too long goes nowhere.
const BEGIN: &str = "\x1b[?1049h\x1b[?25l\x1b[?7l";
const END: &str = "\x1b[?7h\x1b[?25h\x1b[?1049l";

/// The terminal as it was, while the demo has it.
static BEFORE: Mutex<Option<Termios>> = Mutex::new(None);

/// See the module.
pub(super) struct Screen;

impl Screen {
    pub(super) fn open() -> io::Result<Self> {
        take()?;
        let told = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            // Before the text, which would go with the screen.
            give_back();
            told(panic);
        }));
        Ok(Self)
    }

    /// Stops the demo until the shell lets it go on, as Ctrl-Z does. Its members go on.
    pub(super) fn pause(&self) -> io::Result<()> {
        give_back();
        kill_current_process_group(Signal::TSTP)?;
        take()
    }

    /// Draws until nobody can see it.
    pub(super) async fn draw(&self, demo: &Rc<Demo>) {
        loop {
            let size = tcgetwinsize(io::stdout());
            // Some terminals do not know theirs.
            let size = size.ok().filter(|size| size.ws_col > 0 && size.ws_row > 0);
            let (width, height) = size.map_or((80, 24), |size| (size.ws_col, size.ws_row));
            // After a letter in the last column the cursor stays there, and erasing the rest of the line would erase the letter.
            let width = usize::from(width - 1);
            let mut picture = demo.picture().to_show();
            let lines = view::lines(&mut picture, &demo.page, width, height.into());
            let mut frame = "\x1b[?2026h\x1b[H".to_owned();
            for (at, line) in lines.iter().enumerate() {
                frame.push_str(if at == 0 { "" } else { "\r\n" });
                frame.push_str(line);
                frame.push_str("\x1b[0m\x1b[K");
            }
            frame.push_str("\x1b[J\x1b[?2026l");
            if write(&frame).is_err() {
                return;
            }
            sleep(DRAW_EVERY).await;
        }
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        give_back();
    }
}

fn write(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes())?;
    out.flush()
}

fn take() -> io::Result<()> {
    let terminal = io::stdin();
    let before = tcgetattr(&terminal)?;
    let mut raw = before.clone();
    raw.make_raw();
    *BEFORE.lock().unwrap_or_else(PoisonError::into_inner) = Some(before);
    tcsetattr(&terminal, OptionalActions::Flush, &raw)?;
    write(BEGIN)
}

fn give_back() {
    let before = BEFORE.lock().unwrap_or_else(PoisonError::into_inner).take();
    if let Some(before) = before {
        // A terminal that is gone needs nothing.
        let _ = write(END);
        let _ = tcsetattr(io::stdin(), OptionalActions::Flush, &before);
    }
}
