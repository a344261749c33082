//! Orders of a lesson that are about whole Raft groups: who leads them, and many writes at once.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::orders::Who;
use super::run::Run;
use crate::demo::acts::PATIENCE;
use crate::demo::picture::{Member, Picture};
use crate::demo::protocol::Order;

/// The keyspaces of the tenth lesson, which the second and the third member lead.
const KEYSPACES: [(&str, Who); 2] = [("orders", Who::Second), ("stock", Who::Third)];
const ASK_EVERY: Duration = Duration::from_millis(500);
/// Keys of each further round of [`Run::outrun`].
const MORE_KEYS: u64 = 250;

impl Run<'_> {
    /// Writes keys until no running member has the first of them in its log. Returns how many it took: a member drops entries only from
    /// time to time, and only after its engine has flushed them.
    pub(super) async fn outrun(&self, name: &str, keys: u64, bytes: usize) -> Result<u64, String> {
        let mut saved = self.fill_keyspace(name, "", keys, bytes).await?;
        let is_cut = |picture: &Picture| {
            let stopped = picture.members.iter().filter(|member| !member.runs());
            // A member may have got a few entries after its last report.
            let had = stopped.map(|member| member.status.last).max().unwrap_or(0) + MORE_KEYS;
            picture.serving().all(|member| member.status.base > had)
        };
        let begun = Instant::now();
        while !is_cut(&self.demo.picture()) {
            if begun.elapsed() > PATIENCE {
                return Err(format!(
                    "the logs are still not truncated after {saved} writes"
                ));
            }
            saved += self.fill_keyspace(name, "", MORE_KEYS, bytes).await?;
            sleep(ASK_EVERY).await;
        }
        Ok(saved)
    }

    /// Lets a member write into a keyspace. Returns how many keys were saved: all of them.
    async fn fill_keyspace(
        &self,
        name: &str,
        keyspace: &str,
        keys: u64,
        bytes: usize,
    ) -> Result<u64, String> {
        if let Some(member) = self.demo.picture().member_mut(name) {
            member.filled = None;
        }
        let order = Order::Fill {
            keyspace: keyspace.to_owned(),
            keys,
            bytes,
        };
        self.demo.members.order(name, &order);
        let what = format!("{name} writes {keys} keys");
        let saved = self
            .demo
            .until_some(&what, |picture| picture.member(name)?.filled)
            .await?;
        match saved == keys {
            true => Ok(saved),
            false => Err(format!("only {saved} of {keys} keys were written")),
        }
    }

    /// Registers two keyspaces, and lets each member lead one.
    pub(super) async fn spread(&self) -> Result<(), String> {
        let leader = self.name(Who::Leader)?;
        for (keyspace, _) in KEYSPACES {
            let order = Order::Keyspace(keyspace.to_owned());
            self.demo.members.order(&leader, &order);
        }
        for (keyspace, who) in KEYSPACES {
            self.hand_over(keyspace, &self.name(who)?).await?;
        }
        Ok(())
    }

    /// Lets a member lead a keyspace. The default one has no name.
    pub(super) async fn hand_over(&self, keyspace: &str, to: &str) -> Result<(), String> {
        let what = format!("{to} leads {keyspace}");
        let (begun, mut asked) = (Instant::now(), None);
        // Asked again: a leader refuses while the other one lags.
        while begun.elapsed() < PATIENCE {
            let leader = self
                .demo
                .until_some(&what, |picture| leader_of(picture, keyspace))
                .await?;
            if leader == to {
                return Ok(());
            }
            if asked.is_none_or(|at: Instant| at.elapsed() > ASK_EVERY) {
                asked = Some(Instant::now());
                let (keyspace, to) = (keyspace.to_owned(), to.to_owned());
                self.demo
                    .members
                    .order(&leader, &Order::HandOver { keyspace, to });
            }
            sleep(Duration::from_millis(20)).await;
        }
        Err(format!("gave up waiting until {what}"))
    }

    pub(super) async fn fill_all(&mut self, keys: u64) -> Result<(), String> {
        let leader = self.name(Who::Leader)?;
        let count = |picture: &Picture| {
            let status = picture.member(&leader).map(|member| member.status.clone());
            status.map_or((0, 0), |status| (status.entries, status.syncs))
        };
        let before = count(&self.demo.picture());
        let [first, second, third] = &self.names;
        let (one, other, third) = tokio::join!(
            self.fill_keyspace(first, "", keys, 64),
            self.fill_keyspace(second, KEYSPACES[0].0, keys, 64),
            self.fill_keyspace(third, KEYSPACES[1].0, keys, 64),
        );
        one.and(other).and(third)?;
        let all = before.0 + 3 * keys;
        self.demo
            .until("all entries are on its disk", |picture| {
                count(picture).0 >= all
            })
            .await?;
        let now = count(&self.demo.picture());
        let each = (now.0 - before.0) as f64 / (now.1 - before.1).max(1) as f64;
        self.note("each", format!("{each:.1}"));
        Ok(())
    }
}

/// The member that leads a keyspace, as the member itself says.
fn leader_of(picture: &Picture, keyspace: &str) -> Option<String> {
    if keyspace.is_empty() {
        return picture.leader().map(|leader| leader.name.clone());
    }
    let leads = |member: &&Member| {
        let known = member.status.keyspaces.get(keyspace);
        known.and_then(Option::as_ref) == Some(&member.name)
    };
    let mut members = picture.members.iter();
    members.find(leads).map(|member| member.name.clone())
}
