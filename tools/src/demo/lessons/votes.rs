//! A split vote on the real cluster. It is rare, because the first request for votes arrives before a second member's time is up; on a
//! network that is slow enough it is the rule.

use multiraft::tap::{Event, Says};

use super::orders::Who;
use super::run::Run;
use crate::demo::picture::{Cut, Member, Picture};

/// More than the second by which the waiting times of members can differ.
const LATE_MS: u64 = 1_500;

impl Run<'_> {
    /// Cuts the leader off, and waits for a term in which each other member has voted for itself. The members get their parts anew.
    pub(super) async fn split_vote(&mut self) -> Result<(), String> {
        let demo = self.demo;
        *self = Self::begin(demo).await?;
        // A member with a shorter log would not stand. A fresh read is answered once the member has all that was saved.
        demo.load.pause();
        demo.until("no write is in flight", |_| demo.load.is_idle())
            .await?;
        for who in [Who::Second, Who::Third] {
            self.read(who, "lesson", false).await?;
        }
        demo.until("all logs are equal", Picture::is_whole).await?;
        let since = std::time::Instant::now();
        demo.picture().late_ms = LATE_MS;
        demo.cut(&self.names[0], Cut::Both);
        let split = demo.until_some("the others ask for votes in the same term", |picture| {
            let asked = |member: &Member| {
                picture.find(since, |event| match event {
                    Event::Message(message) if message.from == member.name => match message.says {
                        Says::AsksForVote { term } => Some(term),
                        _ => None,
                    },
                    _ => None,
                })
            };
            let mut terms = picture.serving().map(asked);
            let first = terms.next()?;
            first.filter(|_| terms.all(|term| term == first))
        });
        self.note("split", split.await?);
        Ok(())
    }
}
