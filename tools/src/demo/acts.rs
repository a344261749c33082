//! What people and lessons do to the cluster: each act really happens, and says how to do the same by hand.

use std::time::{Duration, Instant};

use flotilla_etcd::ApiError;
use flotilla_etcd::pb::etcdserverpb::{MemberAddRequest, MemberListRequest, MemberRemoveRequest};
use serde::Deserialize;
use tokio::time::sleep;

use super::picture::{Cut, Member, Phase, Picture, SLOWER_MS};
use super::running::{Demo, MEMBERS_MAX, name_of};

/// How long anything may take that a cluster does by itself.
pub(super) const PATIENCE: Duration = Duration::from_secs(30);
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// A change of the members needs their votes.
const NOT_WELL: &str = "this needs all other members to be healthy: press H to heal them";

/// One of them. Those about a member act on the one that is chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Act {
    /// Or start it again.
    Kill,
    /// Or connect it again.
    Cut,
    CutOut,
    /// Or make it quick again.
    SlowDisk,
    LoseDisk,
    Heal,
    Add,
    Load,
    Transfer,
    Split,
}

impl Demo {
    /// Does it, and says why if it cannot be done. One at a time: a second one is refused meanwhile.
    pub(super) async fn act(&self, act: Act) {
        let Ok(_alone) = self.busy.try_lock() else {
            let mut picture = self.picture();
            let reason = match picture.lesson {
                Some(_) => "a lesson controls the cluster: leave it first",
                None => "the previous action is still running",
            };
            return picture.say(reason);
        };
        self.picture().is_touched = true;
        let done = match act {
            Act::Heal => self.heal().await.map(|()| {
                let mut picture = self.picture();
                if let Some(leader) = picture.leader().map(|leader| leader.name.clone()) {
                    picture.say(format!("all members follow {leader}"));
                }
            }),
            Act::Add => self.add().await.map(drop),
            Act::Load => {
                self.load.next_rate();
                Ok(())
            }
            Act::Transfer => self.transfer().await,
            Act::Split => self.split().await,
            _ => {
                let chosen = self.picture().chosen().map(|member| member.name.clone());
                match chosen {
                    None => Err("there is no leader right now; select a member".to_owned()),
                    Some(name) => self.act_on(act, &name).await,
                }
            }
        };
        if let Err(reason) = done {
            self.picture().say(reason);
        }
    }

    async fn act_on(&self, act: Act, name: &str) -> Result<(), String> {
        let (phase, cut, is_slow) = {
            let mut picture = self.picture();
            // The same key takes it back.
            picture.selected = Some(name.to_owned());
            let member = picture.member(name).ok_or("that member was removed")?;
            (member.phase, member.cut, member.is_slow)
        };
        match act {
            Act::Kill if phase == Phase::Down => {
                self.start_again(name)?;
                self.picture().selected = None;
            }
            Act::Kill => self.kill(name),
            Act::Cut | Act::CutOut if cut != Cut::None => {
                self.cut(name, Cut::None);
                self.picture().selected = None;
            }
            Act::Cut => self.cut(name, Cut::Both),
            Act::CutOut => self.cut(name, Cut::Out),
            Act::SlowDisk => self.slow_disk(name, !is_slow),
            Act::LoseDisk => self.lose_disk(name).await?,
            _ => unreachable!("it is about no member"),
        }
        Ok(())
    }

    /// Waits until something is true of the cluster.
    pub(super) async fn until(
        &self,
        what: &str,
        is_true: impl Fn(&Picture) -> bool,
    ) -> Result<(), String> {
        self.until_some(what, |picture| is_true(picture).then_some(()))
            .await
    }

    /// Waits until something can be found.
    pub(super) async fn until_some<T>(
        &self,
        what: &str,
        find: impl Fn(&Picture) -> Option<T>,
    ) -> Result<T, String> {
        let begun = Instant::now();
        loop {
            let found = find(&self.picture());
            match found {
                Some(found) => return Ok(found),
                None if begun.elapsed() > PATIENCE => {
                    return Err(format!(
                        "timed out after {} s waiting until {what}",
                        PATIENCE.as_secs()
                    ));
                }
                None => sleep(LOOK_EVERY).await,
            }
        }
    }

    pub(super) fn kill(&self, name: &str) {
        let led = self
            .picture()
            .leader()
            .is_some_and(|leader| leader.name == name);
        if let Some(pid) = self.members.kill(name) {
            let led = if led { " (the leader)" } else { "" };
            let text = format!("you killed {name}{led}");
            self.picture().say_with(text, format!("kill -9 {pid}"));
        }
    }

    pub(super) fn start_again(&self, name: &str) -> Result<(), String> {
        self.members.start(name)?;
        let mut picture = self.picture();
        let by_hand = picture.member(name).map_or(String::new(), |member| {
            let flags = self.members.flags(member, &picture.members);
            format!("flotilla server {}", flags.join(" "))
        });
        picture.say_with(format!("you started {name} again"), by_hand);
        Ok(())
    }

    pub(super) fn cut(&self, name: &str, cut: Cut) {
        {
            let mut picture = self.picture();
            if let Some(member) = picture.member_mut(name) {
                (member.cut, member.since) = (cut, Instant::now());
            }
            let (text, by_hand) = match cut {
                Cut::None => (format!("you reconnected {name}"), "ip link set eth0 up"),
                Cut::Both => (format!("you cut {name} off"), "ip link set eth0 down"),
                Cut::Out => (
                    format!(
                        "you cut {name} off in one direction: it receives messages, but the ones it sends are lost"
                    ),
                    "iptables -A OUTPUT -o eth0 -j DROP",
                ),
            };
            picture.say_with(text, format!("{by_hand}    # on the machine of {name}"));
        }
        self.members.order_all_faults(name);
    }

    pub(super) fn slow_disk(&self, name: &str, is_slow: bool) {
        {
            let mut picture = self.picture();
            if let Some(member) = picture.member_mut(name) {
                member.is_slow = is_slow;
            }
            let (text, ms) = match is_slow {
                true => (
                    format!(
                        "you made the disk of {name} slow: each sync takes {SLOWER_MS} ms longer"
                    ),
                    SLOWER_MS,
                ),
                false => (format!("the disk of {name} is back to normal speed"), 0),
            };
            let table = format!("0 $(blockdev --getsz /dev/sdb) delay /dev/sdb 0 {ms}");
            picture.say_with(text, format!("dmsetup reload disk --table \"{table}\""));
        }
        self.members.order_all_faults(name);
    }

    /// Messages take so many milliseconds longer from now on.
    pub(super) fn slow_network(&self, ms: u64) {
        self.picture().late_ms = ms;
        self.members.order_all_faults("");
    }

    /// Ends all faults, starts all members, and waits until all is well.
    pub(super) async fn heal(&self) -> Result<(), String> {
        let (down, lost): (Vec<_>, Vec<_>) = {
            let mut picture = self.picture();
            picture.selected = None;
            let mut had_faults = std::mem::take(&mut picture.late_ms) > 0;
            for member in &mut picture.members {
                had_faults |= member.cut != Cut::None || member.is_slow;
                (member.cut, member.is_slow) = (Cut::None, false);
            }
            if had_faults {
                picture.say("you cleared all faults");
            }
            let away = picture.members.iter();
            let away = away.filter(|member| !member.runs() || member.has_lost_disk);
            away.map(|member| (member.name.clone(), member.has_lost_disk))
                .partition(|(_, has_lost_disk)| !has_lost_disk)
        };
        self.members.order_all_faults("");
        for (name, _) in &down {
            self.start_again(name)?;
        }
        for (name, _) in &lost {
            self.replace(name).await?;
        }
        self.until("all members follow one leader", Picture::is_whole)
            .await
    }

    /// Removes the data of a member, lets the others refuse it, and gives it a new place in the cluster.
    pub(super) async fn lose_disk(&self, name: &str) -> Result<(), String> {
        if !self.picture().are_well_but(name) {
            return Err(NOT_WELL.to_owned());
        }
        let pid = self.members.kill(name).unwrap_or_default();
        self.members.lose_disk(name)?;
        if let Some(member) = self.picture().member_mut(name) {
            member.has_lost_disk = true;
        }
        let dir = self.members.data_dir(name);
        self.picture().say_with(
            format!("you wiped the disk of {name}"),
            format!("kill -9 {pid}; rm -r {}", dir.display()),
        );
        self.members.start(name)?;
        let what = format!("the others refuse {name} without its disk");
        let refusal = self.until_some(&what, |picture| {
            picture.member(name)?.status.refusal.clone()
        });
        let refusal = refusal.await?;
        self.picture().say(format!(
            "{name} restarts with an empty disk and is refused: {refusal}"
        ));
        self.replace(name).await
    }

    /// Gives a member that has lost its disk a new place in the cluster.
    async fn replace(&self, name: &str) -> Result<(), String> {
        // A member that is refused takes its time to end.
        self.members.kill(name);
        self.members.lose_disk(name)?;
        let id = self.remove_member(name).await?;
        self.picture().say_with(
            format!("{name} was removed and will be added again"),
            format!("etcdctl member remove {id:x}"),
        );
        self.join(name).await
    }

    /// Adds one more member. Returns its name.
    pub(super) async fn add(&self) -> Result<String, String> {
        let name = {
            let mut picture = self.picture();
            if !picture.are_well_but("") {
                return Err(NOT_WELL.to_owned());
            }
            let number = picture.members.len();
            if number == MEMBERS_MAX {
                return Err(format!("the demo runs at most {MEMBERS_MAX} members"));
            }
            let name = name_of(number);
            let ports = self.ports().member(number)?;
            picture.members.push(Member::new(name.clone(), ports, true));
            name
        };
        if let Err(reason) = self.join(&name).await {
            // A member that is not there would count for majorities.
            self.dismiss(&name).await?;
            return Err(reason);
        }
        Ok(name)
    }

    /// Adds a member of the demo to the cluster, starts it, and waits until it votes.
    async fn join(&self, name: &str) -> Result<(), String> {
        let url = {
            let mut picture = self.picture();
            let member = picture.member_mut(name).ok_or("that member was removed")?;
            member.joined = true;
            member.peer_url()
        };
        let by_hand = format!("etcdctl member add {name} --peer-urls={url}");
        self.picture()
            .say_with(format!("you are adding {name}"), by_hand);
        let urls = vec![url];
        let what = format!("the cluster adds {name}");
        self.ask_members(&what, async |mut client| {
            let request = MemberAddRequest {
                peer_ur_ls: urls.clone(),
                is_learner: false,
            };
            match client.member_add(request).await {
                // An earlier attempt has done it.
                Err(status) if ApiError::of(&status) == ApiError::PeerUrlExists => Ok(()),
                added => added.map(drop),
            }
        })
        .await?;
        {
            let mut picture = self.picture();
            if let Some(member) = picture.member_mut(name) {
                member.has_lost_disk = false;
            }
            picture.say(format!("{name} is now a member and is starting"));
        }
        self.members.start(name)?;
        self.until(&format!("{name} votes"), Picture::is_whole)
            .await?;
        self.picture()
            .say(format!("{name} has caught up and is a voter"));
        Ok(())
    }

    /// Takes a member out of the cluster. Returns the id that it had.
    async fn remove_member(&self, name: &str) -> Result<u64, String> {
        // A member that has never been there has no name yet.
        let url = self
            .picture()
            .member(name)
            .map_or(String::new(), Member::peer_url);
        let what = format!("the cluster removes {name}");
        self.ask_members(&what, async |mut client| {
            let list = client
                .member_list(MemberListRequest { linearizable: true })
                .await?;
            let members = list.into_inner().members;
            let found = members
                .into_iter()
                .find(|one| one.peer_ur_ls.contains(&url));
            let Some(id) = found.map(|one| one.id) else {
                return Ok(0); // an earlier attempt has done it
            };
            client
                .member_remove(MemberRemoveRequest { id })
                .await
                .map(|_| id)
        })
        .await
    }

    /// Takes out the members that came later than the cluster began.
    pub(super) async fn shrink(&self) -> Result<(), String> {
        loop {
            let last = {
                let picture = self.picture();
                let extra = picture.members.get(self.nodes);
                extra.map(|member| member.name.clone())
            };
            let Some(name) = last else {
                return Ok(());
            };
            self.dismiss(&name).await?;
            self.picture().say(format!("{name} was removed"));
        }
    }

    /// Takes a member out for good.
    async fn dismiss(&self, name: &str) -> Result<(), String> {
        self.remove_member(name).await?;
        self.members.kill(name);
        self.members.lose_disk(name)?;
        self.picture().members.retain(|member| member.name != name);
        Ok(())
    }
}
