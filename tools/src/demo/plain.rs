//! The demo as lines: for terminals that can do no more, for pipes, and for its first and last words.

use std::fmt::Write;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;

use super::accounts::TOTAL;
use super::home::Home;
use super::picture::{Member, Picture};
use super::running::{Demo, name_of};
use crate::failure::print;
use crate::text::shell_word;

const LOOK_EVERY: Duration = Duration::from_millis(50);
/// When the keys are named.
const KEYS_AFTER: Duration = Duration::from_secs(5);
const KEYS: &str = "press a key, then Enter: K kill the leader, C cut it off, S slow its disk, L lose its disk, H heal, A add a member, \
                    W load, T transfer, R split a range, Q quit";

/// Numbers up to seven as words.
pub(super) fn word(number: usize) -> String {
    let words = ["no", "one", "two", "three", "four", "five", "six", "seven"];
    words
        .get(number)
        .map_or_else(|| number.to_string(), |word| (*word).to_owned())
}

/// What is there.
pub(super) fn title(picture: &Picture) -> String {
    format!(
        "{} real servers on this computer",
        word(picture.members.len())
    )
}

/// What is there, and where.
pub(super) fn greeting(demo: &Demo) -> String {
    let picture = demo.picture();
    let urls: Vec<_> = picture.members.iter().map(Member::client_url).collect();
    format!(
        "{}\npage     {}\nclients  {}\n",
        title(&picture),
        demo.page,
        urls.join(" ")
    )
}

/// Tells what happened, each line once.
#[derive(Debug, Default)]
pub(super) struct Teller {
    told: u64,
}

impl Teller {
    pub(super) fn tell(&mut self, picture: &Picture) -> String {
        let new = usize::try_from(picture.told - self.told).unwrap_or(usize::MAX);
        self.told = picture.told;
        let known = picture.news.len().saturating_sub(new);
        let mut text = String::new();
        for news in picture.news.range(known..) {
            let at = news.at.saturating_duration_since(picture.begun);
            let by_hand = match news.by_hand.as_str() {
                "" => String::new(),
                by_hand => format!("    $ {by_hand}"),
            };
            let at = at.as_secs_f64();
            writeln!(text, "{at:6.1} s  {}{by_hand}", news.text)
                .expect("writing to a string does not fail");
        }
        text
    }
}

/// Prints what happens from now on.
pub(super) async fn print_news(demo: Rc<Demo>) {
    let (mut teller, mut keys_told) = (Teller::default(), false);
    loop {
        let mut text = teller.tell(&demo.picture());
        if !keys_told && demo.picture().begun.elapsed() > KEYS_AFTER {
            keys_told = true;
            text.push_str(KEYS);
            text.push('\n');
        }
        // A reader that is gone hears nothing; the demo goes on for those that have the page.
        drop(print(&text));
        sleep(LOOK_EVERY).await;
    }
}

/// What came of it. `checked` says how many keys were read back at the end, and how many there are.
pub(super) fn farewell(demo: &Demo, checked: Option<(usize, usize)>, home: &Home) -> String {
    let picture = demo.picture();
    let seen = &picture.seen;
    let mut text = format!(
        "{} writes were saved: {} lost, {} stale reads; the longest wait was {:.1} s\n",
        seen.saved,
        seen.lost,
        seen.stale,
        seen.longest.as_secs_f64()
    );
    if let Some(sum) = seen.wrong_sum {
        text += &format!("a read of the accounts found a sum of {sum}, not {TOTAL}\n");
    }
    match checked {
        Some((read, all)) if read == all => {}
        _ => {
            text.push_str("the final check did not read back all writes\n");
        }
    }
    if home.stays() {
        let first = demo.members.data_dir(&name_of(0));
        writeln!(
            text,
            "to inspect the data: flotilla log show {}",
            shell_word(&first.to_string_lossy())
        )
        .expect("writing to a string does not fail");
    }
    text
}
