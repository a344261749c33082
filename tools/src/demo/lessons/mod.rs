//! Eleven lessons: what a member does when something goes wrong, shown by the cluster itself.
//!
//! `texts` has them as data, and `run` plays a step. Here they are shown step by step, with questions before the answers; or all at once
//! by [`check`], which fails when something does not go as the text says.

mod groups;
mod orders;
mod run;
mod sql;
mod texts;
mod votes;

use std::cell::Cell;
use std::rc::Rc;

use tokio::sync::Notify;
use tokio::task::spawn_local;

use super::bytes::Row;
use super::command::Steer;
use super::picture::Picture;
use super::plain::Teller;
use super::running::Demo;
use super::shown::{Question, Shown};
use crate::failure::print;
use run::Run;
use texts::{Ask, Lesson, Step};

pub(super) use texts::LESSONS;

/// The lessons to play, by their place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wanted {
    One(usize),
    All,
}

impl Question {
    fn new(ask: &Ask, run: &Run<'_>) -> Result<Self, String> {
        Ok(Self {
            question: run.fill(ask.question)?,
            choices: ask
                .choices
                .iter()
                .map(|text| run.fill(text))
                .collect::<Result<_, _>>()?,
            chosen: None,
            answer: None,
            right: (ask.right, run.fill(ask.why)?),
        })
    }
}

/// The lesson that is played, if one is.
#[derive(Default)]
pub(super) struct Steering {
    playing: Option<Rc<Playing>>,
}

/// The way from the learner to a lesson.
#[derive(Default)]
struct Playing {
    go_on: Notify,
    /// The learner has left. What the lesson has begun to do is done nevertheless, and undone.
    is_left: Cell<bool>,
}

impl Playing {
    /// Shows a step, and waits until the learner goes on.
    async fn show(&self, demo: &Demo, shown: &Shown) {
        if !self.is_left.get() {
            {
                let mut picture = demo.picture();
                picture.lesson = Some(shown.clone());
                if shown.ask.is_some() {
                    picture.hold();
                }
            }
            self.go_on.notified().await;
        }
    }
}

impl Steering {
    /// Begins a lesson, in the place of another one.
    pub(super) fn begin(&mut self, demo: &Rc<Demo>, number: usize) {
        let Some(lesson) = LESSONS.get(number) else {
            return;
        };
        self.leave(demo);
        let shown = Shown {
            number: number + 1,
            title: lesson.title,
            steps: lesson.steps.len(),
            text: "Waiting until all members are healthy.".to_owned(),
            closer: lesson.closer,
            ..Shown::default()
        };
        demo.picture().lesson = Some(shown.clone());
        let playing: Rc<Playing> = Rc::default();
        self.playing = Some(Rc::clone(&playing));
        let demo = Rc::clone(demo);
        spawn_local(async move {
            let _alone = demo.busy.lock().await;
            let played = play(&demo, lesson, shown, &playing).await;
            if !playing.is_left.get() {
                demo.picture().lesson = None;
            }
            demo.load.calm();
            if let Err(reason) = played.and(demo.heal().await) {
                demo.picture().say(reason);
            }
        });
    }

    fn leave(&mut self, demo: &Demo) {
        if let Some(playing) = self.playing.take() {
            playing.is_left.set(true);
            playing.go_on.notify_one();
        }
        demo.picture().lesson = None;
    }

    /// Does what a key means at this moment: for the lesson, or without one for the choice of a member.
    pub(super) fn steer(&mut self, demo: &Rc<Demo>, steer: Steer) {
        let mut picture = demo.picture();
        if steer == Steer::Leave && picture.lesson.is_some() {
            drop(picture);
            return self.leave(demo);
        }
        let Some(lesson) = &mut picture.lesson else {
            match steer {
                Steer::Up => choose(&mut picture, -1),
                Steer::Down => choose(&mut picture, 1),
                Steer::Leave => picture.selected = None,
                Steer::Choose(_) | Steer::Next => {}
            }
            return;
        };
        let open = lesson.ask.as_mut().filter(|ask| ask.answer.is_none());
        match (steer, open) {
            (Steer::Up, Some(ask)) => {
                ask.chosen = Some(
                    ask.chosen
                        .map_or(ask.choices.len() - 1, |at| at.saturating_sub(1)),
                );
            }
            (Steer::Down, Some(ask)) => {
                let last = ask.choices.len() - 1;
                ask.chosen = Some(ask.chosen.map_or(0, |at| (at + 1).min(last)));
            }
            (Steer::Choose(at), Some(ask)) => ask.chosen = Some(at.min(ask.choices.len() - 1)),
            (Steer::Next, Some(ask)) if ask.chosen.is_some() => {
                ask.answer = Some(ask.right.clone())
            }
            (Steer::Next, None) if lesson.next.take().is_some() => {
                self.playing
                    .iter()
                    .for_each(|playing| playing.go_on.notify_one());
            }
            _ => {}
        }
    }
}

/// Chooses the member before or after the one that is chosen.
fn choose(picture: &mut Picture, by: isize) {
    let count = picture.members.len();
    let now = picture.chosen().map(|member| member.name.clone());
    let at = picture
        .members
        .iter()
        .position(|member| Some(&member.name) == now.as_ref());
    let next = at.map_or(0, |at| (at + count).wrapping_add_signed(by) % count);
    picture.selected = picture.members.get(next).map(|member| member.name.clone());
}

/// Plays a lesson, at the pace of the learner.
async fn play(
    demo: &Demo,
    lesson: &'static Lesson,
    mut shown: Shown,
    playing: &Playing,
) -> Result<(), String> {
    let played = async {
        let mut run = Run::begin(demo).await?;
        for (at, step) in lesson.steps.iter().enumerate() {
            if playing.is_left.get() {
                break;
            }
            run.step(step.orders, step.until).await?;
            shown.step = at + 1;
            show(step, &mut run, &mut shown)?;
            playing.show(demo, &shown).await;
        }
        Ok(())
    };
    let played: Result<(), String> = played.await;
    if let Err(reason) = &played {
        let failed = Shown {
            text: format!("The lesson did not go as expected: {reason}."),
            ask: None,
            next: Some("Clear all faults".to_owned()),
            ..shown
        };
        playing.show(demo, &failed).await;
    }
    played
}

fn show(step: &Step, run: &mut Run<'_>, shown: &mut Shown) -> Result<(), String> {
    shown.text = run.fill(step.text)?;
    let ask = step.ask.as_ref();
    shown.ask = ask.map(|ask| Question::new(ask, run)).transpose()?;
    shown.next = Some(run.fill(step.next)?);
    shown.rows = std::mem::take(&mut run.rows);
    Ok(())
}

/// Plays lessons without pauses, and prints them with what happened meanwhile.
///
/// # Errors
/// Something did not happen as a text says.
pub(super) async fn check(demo: &Demo, wanted: Option<Wanted>) -> Result<(), String> {
    let mut teller = Teller::default();
    let mut say = |text: &str| {
        let news = teller.tell(&demo.picture());
        // A reader that is gone hears nothing, and the check goes on.
        drop(print(&format!("{news}{text}")));
    };
    for (at, lesson) in LESSONS.iter().enumerate() {
        if matches!(wanted, Some(Wanted::One(one)) if one != at) {
            continue;
        }
        let number = at + 1;
        say(&format!("\n{number}. {}\n", lesson.title));
        let played = play_through(demo, lesson, &mut say).await;
        say("");
        played.map_err(|reason| format!("lesson {number}: {reason}"))?;
    }
    demo.heal().await
}

async fn play_through(
    demo: &Demo,
    lesson: &'static Lesson,
    say: &mut impl FnMut(&str),
) -> Result<(), String> {
    let mut run = Run::begin(demo).await?;
    let mut shown = Shown::default();
    for step in lesson.steps {
        run.step(step.orders, step.until).await?;
        show(step, &mut run, &mut shown)?;
        say(&format!("   {}\n", shown.text));
        for Row { name, hex, value } in &shown.rows {
            say(&format!("   {name:>24}  {value}  {hex}\n"));
        }
        if let Some(ask) = &shown.ask {
            let (right, why) = &ask.right;
            let answer = &ask.choices[*right];
            say(&format!("   {} {answer} {why}\n", ask.question));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_step_has_a_text_and_each_question_one_right_answer() {
        for lesson in &LESSONS {
            assert!(lesson.title.ends_with('?') && !lesson.steps.is_empty());
            for step in lesson.steps {
                assert!(!step.text.is_empty() && !step.next.is_empty());
                let asks = step.ask.iter();
                assert!(asks.clone().all(|ask| ask.right < ask.choices.len()));
                assert!(asks.clone().all(|ask| ask.question.ends_with('?')));
            }
        }
    }
}
