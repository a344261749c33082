//! Carries out the orders of a lesson on the real cluster, waits for what should come of them, and notes names and numbers for its texts.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use flotilla_etcd::pb::etcdserverpb::{PutRequest, RangeRequest};
use multiraft::tap::{Event, Says};
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use super::orders::{Do, Until, Who};
use crate::demo::acts::PATIENCE;
use crate::demo::bytes::{self, Row};
use crate::demo::picture::{Cut, Member, Picture};
use crate::demo::protocol::{Cell, Order};
use crate::demo::running::Demo;
use crate::demo::view::grouped;
use flotilla_cli_data::sql::connection::Connection;

/// How long a read waits that should get no answer.
const NO_ANSWER: Duration = Duration::from_millis(1_500);
/// Writes until one is quick: the computer may have other work.
const QUICK_MAX: usize = 20;

/// A lesson that is played.
pub(super) struct Run<'a> {
    pub(super) demo: &'a Demo,
    pub(super) names: [String; 3],
    facts: BTreeMap<&'static str, String>,
    /// When the step began.
    since: Instant,
    took: Duration,
    /// What is on the disk, or the SQL statements of this step.
    pub(super) rows: Vec<Row>,
    /// The key that they are about.
    shown: &'static str,
    pub(super) session: Option<Connection>,
}

fn span(time: Duration) -> String {
    match time.as_millis() {
        ms @ 0..1_000 => format!("{ms} ms"),
        _ => format!("{:.1} s", time.as_secs_f64()),
    }
}

impl<'a> Run<'a> {
    /// Heals the cluster, and gives members their parts.
    pub(super) async fn begin(demo: &'a Demo) -> Result<Self, String> {
        let mut run = Self::cast(demo).await?;
        // A new member votes while the old list of members still counts, and that list may have no majority without the leader. The
        // entry that ends the change comes before the second of these writes, and a member that answers a fresh read has it.
        for _ in 0..2 {
            run.put(Who::Leader, "lesson", "1").await?;
        }
        for who in [Who::Second, Who::Third] {
            run.read(who, "lesson", false).await?;
        }
        Ok(run)
    }

    async fn cast(demo: &'a Demo) -> Result<Self, String> {
        demo.heal().await?;
        demo.shrink().await?;
        demo.until("all members follow one leader", Picture::is_whole)
            .await?;
        // More writes would push the interesting entries out of sight.
        demo.load.calm();
        let picture = demo.picture();
        let leader = picture.leader().ok_or("there is no leader")?.name.clone();
        let others = picture
            .members
            .iter()
            .filter(|member| member.name != leader);
        let mut others = others.map(|member| member.name.clone());
        let mut other = || others.next().ok_or("there are too few members");
        let names = [leader.clone(), other()?, other()?];
        drop(picture);
        let [first, second, third] = names.clone();
        Ok(Self {
            demo,
            names,
            facts: BTreeMap::from([("leader", first), ("second", second), ("third", third)]),
            since: Instant::now(),
            took: Duration::ZERO,
            rows: Vec::new(),
            shown: "",
            session: None,
        })
    }

    pub(super) fn name(&self, who: Who) -> Result<String, String> {
        Ok(match who {
            Who::Leader => self.names[0].clone(),
            Who::Second => self.names[1].clone(),
            Who::Third => self.names[2].clone(),
            Who::New => self
                .demo
                .picture()
                .leader()
                .ok_or("there is no leader")?
                .name
                .clone(),
        })
    }

    pub(super) fn note(&mut self, name: &'static str, value: impl ToString) {
        self.facts.insert(name, value.to_string());
    }

    /// A text with what is known by now.
    ///
    /// # Errors
    /// Something in it did not happen.
    pub(super) fn fill(&self, text: &str) -> Result<String, String> {
        let (mut filled, mut rest) = (String::new(), text);
        while let Some((before, after)) = rest.split_once('{') {
            let (name, after) = after.split_once('}').ok_or("a brace is not closed")?;
            let fact = self.facts.get(name);
            filled.push_str(before);
            filled.push_str(fact.ok_or_else(|| format!("{name:?} is not known"))?);
            rest = after;
        }
        filled.push_str(rest);
        Ok(filled)
    }

    /// Plays a step.
    pub(super) async fn step(&mut self, orders: &[Do], until: Until) -> Result<(), String> {
        self.since = Instant::now();
        for order in orders {
            self.carry_out(*order).await?;
        }
        self.wait(until).await?;
        let (saved, lost) = {
            let picture = self.demo.picture();
            (picture.seen.saved, picture.seen.lost)
        };
        self.note("step", span(self.since.elapsed()));
        self.note("saved", saved);
        self.note("lost", lost);
        Ok(())
    }

    async fn carry_out(&mut self, order: Do) -> Result<(), String> {
        let demo = self.demo;
        match order {
            Do::Kill(who) => demo.kill(&self.name(who)?),
            Do::Cut(who) => {
                demo.cut(&self.name(who)?, Cut::Both);
                self.obeyed().await?;
            }
            Do::SlowDisk(who) => {
                demo.slow_disk(&self.name(who)?, true);
                self.obeyed().await?;
            }
            Do::SlowNetwork(ms) => {
                demo.slow_network(ms);
                self.obeyed().await?;
            }
            Do::LoseDisk(who) => demo.lose_disk(&self.name(who)?).await?,
            Do::Heal => {
                demo.load.calm();
                demo.heal().await?;
                // The next text says so, and its question holds the picture.
                demo.until("the logs agree", Picture::logs_agree).await?;
            }
            Do::SplitVote => self.split_vote().await?,
            Do::Add => {
                let fourth = demo.add().await?;
                self.note("fourth", fourth);
                let voters = demo
                    .picture()
                    .leader()
                    .map_or(0, |leader| leader.status.voters.len());
                self.note("voters", crate::demo::plain::word(voters));
            }
            Do::Put(who, key) => self.put(who, key, "1").await?,
            Do::PutValue(who, key, value) => self.put(who, key, value).await?,
            Do::Send(who, keys) => {
                let client = demo.load.client_of(self.port(who)?);
                // All at once: a leader that is cut off steps down within a second.
                for key in keys {
                    let mut client = client.clone();
                    // Nobody waits for an answer that cannot come.
                    spawn_local(async move { drop(client.put(put(key, key)).await) });
                }
                demo.load.pause();
                for key in keys {
                    let name = self.name(who)?;
                    let what = format!("{name} has {key} in its log");
                    demo.until(&what, |picture| cell(picture, &name, key).is_some())
                        .await?;
                }
            }
            Do::ChangeLeader => {
                self.new_leader().await?;
                let new = self.name(Who::New)?;
                let other = self.names[1..].iter().find(|name| **name != new);
                let other = other.ok_or("there are too few members")?.clone();
                self.hand_over("", &other).await?;
            }
            Do::ReadStale(who, key) => {
                let found = self.read(who, key, true).await?;
                self.note("stale", found);
            }
            Do::ReadFresh(who, key) => {
                let found = self.read(who, key, false).await?;
                self.note("fresh", found);
            }
            Do::Fill(who, keys, bytes) => {
                let name = self.name(who)?;
                let saved = self.outrun(&name, keys, bytes).await?;
                self.note("filled", grouped(saved));
            }
            Do::FillAll(keys) => self.fill_all(keys).await?,
            Do::Keyspaces => self.spread().await?,
            Do::ShowBytes(who, key) => {
                let dir = demo.members.data_dir(&self.name(who)?);
                let found = self.found_on_disk(&dir, key).await?;
                self.shown = key;
                self.note("bytes", found.len);
                self.note("file", found.file());
                self.rows = found.rows;
            }
            Do::FlipBit(who) => {
                let dir = demo.members.data_dir(&self.name(who)?);
                let begun = Instant::now();
                let verdict = loop {
                    if let Some(verdict) = bytes::flip(&dir, self.shown)? {
                        break verdict;
                    }
                    // It counts as damage once later writes have proved that it was synced.
                    if begun.elapsed() > PATIENCE {
                        return Err("no check detected the flipped bit".to_owned());
                    }
                    sleep(Duration::from_millis(200)).await;
                };
                self.note("verdict", verdict);
            }
            Do::CreateDatabase(who) => self.create_database(who).await?,
            Do::Connect(who) => self.connect(who).await?,
            Do::Sql(statement, expected) => self.show_sql(statement, expected).await?,
            Do::LeadAccounts(leaders) => self.lead_accounts(leaders).await?,
        }
        Ok(())
    }

    /// Waits until the last faults are in effect: the next order relies on them.
    async fn obeyed(&self) -> Result<(), String> {
        let number = rand::random();
        let names: Vec<_> = {
            let picture = self.demo.picture();
            let running = picture.members.iter().filter(|member| member.runs());
            running.map(|member| member.name.clone()).collect()
        };
        for name in &names {
            self.demo.members.order(name, &Order::Answer(number));
        }
        let what = "the members apply the faults";
        let has_obeyed = |picture: &Picture| {
            let mut asked = names.iter().filter_map(|name| picture.member(name));
            asked.all(|member| member.obeyed == number)
        };
        self.demo.until(what, has_obeyed).await
    }

    async fn wait(&mut self, until: Until) -> Result<(), String> {
        let demo = self.demo;
        match until {
            Until::Now => Ok(()),
            Until::NewLeader => self.new_leader().await,
            Until::Has(who, key) => {
                let name = self.name(who)?;
                let what = format!("{name} has {key} in its log");
                demo.until(&what, |picture| cell(picture, &name, key).is_some())
                    .await
            }
            Until::OtherEntry(key) => {
                self.new_leader().await?;
                let old = self.names[0].clone();
                let other = demo.until_some("the new leader appends entries", |picture| {
                    let own = cell(picture, &old, key)?;
                    let leader = picture.leader()?;
                    // The leader's entry may have left the end of its log. An entry of this term there would still be wrong.
                    let new = leader.tail.iter().find(|cell| cell.index >= own.index)?;
                    (new.term != own.term).then_some(own.index)
                });
                let index = other.await?;
                demo.load.pause();
                self.note("entry", grouped(index));
                Ok(())
            }
            Until::Absent(key) => {
                let found = self.read(Who::New, key, false).await?;
                match found.as_str() {
                    "nothing" => Ok(()),
                    _ => Err(format!("{key} should be gone, and is {found}")),
                }
            }
            Until::Lacked(who) => {
                let (name, since) = (self.name(who)?, self.since);
                let what = format!("{name} reports missing entries");
                let lacked = demo.until_some(&what, |picture| {
                    picture.find(since, |event| match event {
                        Event::Message(message) if message.from == name => match message.says {
                            Says::Lacks { index, .. } => Some(index),
                            _ => None,
                        },
                        _ => None,
                    })
                });
                self.note("lacked", grouped(lacked.await?));
                Ok(())
            }
            Until::TookState(who) => {
                let (name, since) = (self.name(who)?, self.since);
                let what = format!("{name} installs a snapshot");
                let taken = demo.until_some(&what, |picture| {
                    picture.find(since, |event| match event {
                        Event::TakesState {
                            member,
                            index,
                            pieces,
                            ..
                        } if *member == name => Some((*index, *pieces)),
                        _ => None,
                    })
                });
                let (index, pieces) = taken.await?;
                self.note("index", grouped(index));
                self.note("pieces", grouped(pieces));
                Ok(())
            }
            Until::TookAtLeast(ms) => match self.took >= Duration::from_millis(ms) {
                true => Ok(()),
                false => Err(format!("the write took only {}", span(self.took))),
            },
            Until::TookLessThan(ms) => {
                for _ in 0..QUICK_MAX {
                    if self.took < Duration::from_millis(ms) {
                        return Ok(());
                    }
                    self.put(Who::New, "lesson", "1").await?;
                }
                Err(format!("writes take {}", span(self.took)))
            }
            Until::Found(stale, fresh) => {
                let found = [&self.facts["stale"], &self.facts["fresh"]];
                match found == [stale, fresh] {
                    true => Ok(()),
                    false => Err(format!(
                        "the reads returned {found:?}, not {stale} and {fresh}"
                    )),
                }
            }
        }
    }

    pub(super) fn port(&self, who: Who) -> Result<u16, String> {
        let name = self.name(who)?;
        let picture = self.demo.picture();
        Ok(picture
            .member(&name)
            .ok_or("that member was removed")?
            .ports
            .0)
    }

    /// Waits for another leader, and for the first write that it saves.
    async fn new_leader(&mut self) -> Result<(), String> {
        let old = self.names[0].clone();
        let elected = self
            .demo
            .until_some("the others elect a leader", |picture| {
                let leader = picture.leader().filter(|leader| leader.name != old)?;
                let votes = picture.find(picture.begun, |event| match event {
                    Event::Leads { term, votes, .. } if *term == leader.status.term => {
                        Some(votes.clone())
                    }
                    _ => None,
                });
                Some((leader.name.clone(), leader.status.term, votes?))
            });
        let (new, term, votes) = elected.await?;
        self.demo.load.calm();
        let saved = self.demo.picture().seen.saved;
        let again = self.demo.until("writes are acknowledged again", |picture| {
            picture.seen.saved > saved
        });
        again.await?;
        let gap = self.demo.picture().seen.gap;
        self.note(
            "gap",
            gap.map_or("no time".to_owned(), |(gap, _)| span(gap)),
        );
        self.note("new", new);
        self.note("term", term);
        self.note("votes", votes.join(" and "));
        Ok(())
    }

    async fn put(&mut self, who: Who, key: &str, value: &str) -> Result<(), String> {
        let mut client = self.demo.load.client_of(self.port(who)?);
        let begun = Instant::now();
        client
            .put(put(key, value))
            .await
            .map_err(|status| status.message().to_owned())?;
        self.took = begun.elapsed();
        self.note("took", span(self.took));
        Ok(())
    }

    pub(super) async fn read(
        &self,
        who: Who,
        key: &str,
        serializable: bool,
    ) -> Result<String, String> {
        let mut client = self.demo.load.client_of(self.port(who)?);
        let range = RangeRequest {
            key: key.as_bytes().to_vec().into(),
            serializable,
            ..RangeRequest::default()
        };
        let is_cut = {
            let name = self.name(who)?;
            let picture = self.demo.picture();
            let member = picture.member(&name);
            member.is_some_and(|member| member.cut != Cut::None)
        };
        let patience = match is_cut && !serializable {
            true => NO_ANSWER,
            false => PATIENCE,
        };
        Ok(match timeout(patience, client.range(range)).await {
            Ok(Ok(answer)) => match answer.into_inner().kvs.first() {
                Some(kv) => kv.value.escape_ascii().to_string(),
                None => "nothing".to_owned(),
            },
            _ => "no response".to_owned(),
        })
    }

    /// The newest write of a key in the log of a member, once it is there.
    async fn found_on_disk(
        &self,
        dir: &std::path::Path,
        key: &str,
    ) -> Result<bytes::Found, String> {
        let begun = Instant::now();
        loop {
            match bytes::find(dir, key)? {
                Some(found) => return Ok(found),
                None if begun.elapsed() > PATIENCE => {
                    return Err(format!("{key} is not in the log in {}", dir.display()));
                }
                None => sleep(Duration::from_millis(20)).await,
            }
        }
    }
}

fn put(key: &str, value: &str) -> PutRequest {
    PutRequest {
        key: key.as_bytes().to_vec().into(),
        value: value.as_bytes().to_vec().into(),
        ..PutRequest::default()
    }
}

/// The newest write of a key at the end of a member's log.
fn cell<'a>(picture: &'a Picture, name: &str, key: &str) -> Option<&'a Cell> {
    let member: &Member = picture.member(name)?;
    member.tail.iter().rev().find(|cell| cell.text == key)
}
