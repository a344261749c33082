//! A new member of a cluster that is there: which one it is, told by the others.
//!
//! It was added before it starts (MemberAdd), with its peer URLs, which say which member it is. A server's flags name all members with
//! their URLs, as etcd's do, and have to fit to what the others know; a program names one member. It begins with an empty log, under
//! the first configuration without itself, so that it decides nothing before its log says that it may.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use multiraft::tls::ClientTls;
use multiraft::transport::{ClusterView, ListedMember, PeerAccess, ask_members};
use raft_log::sort::ColdSort;
use raft_log::vfs::SharedVfs;
use raft_log::{NodeId, StoreId};
use tracing::{info, warn};

use crate::net::book::MemberBook;
use crate::startup::config::NodeConfig;
use flotilla_local::error::NodeError;
use flotilla_local::files::identity::Identity;
use flotilla_local::membership::initial::InitialCluster;
use flotilla_local::membership::peers::PeerBook;
use flotilla_local::support::random::random_u64;

/// How long the others are asked, again and again: they may be about to start, and whoever answers may not have heard of
/// this member yet.
const PATIENCE: Duration = Duration::from_secs(10);
/// How long one answer may take.
const ONE_ANSWER: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(200);

/// The id of a new member, and the cluster that it joins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Joining {
    pub(crate) me: NodeId,
    pub(crate) view: ClusterView,
}

/// Why one of the others did not say who this is.
#[derive(Debug)]
pub(super) enum Why {
    /// It cannot say, or is not there.
    Silent(String),
    /// It can, and this is no member of its cluster.
    Refused(String),
}

/// A new data directory for a member that was added to a cluster. `config.join` may have the URL of one that is there; without it, the first
/// configuration names all of them. The directory is the new member's once its identity is written; until then a start asks anew.
pub(crate) fn join(
    vfs: &SharedVfs,
    config: &NodeConfig,
) -> Result<(Identity, PeerBook), NodeError> {
    let mine = config.initial.check_mine(&config.name, &config.peer_urls);
    let mine = mine.map_err(NodeError::Initial)?;
    let asked = match config.join.as_deref() {
        Some(member) => Asked {
            initial: None,
            others: vec![member],
        },
        None => Asked {
            initial: Some(&config.initial),
            others: (config.initial.urls())
                .filter(|url| !mine.contains(url))
                .map(String::as_str)
                .collect(),
        },
    };
    let joining = asked.ask(mine, config.peer_tls.as_ref(), &config.peer_access)?;
    join_as(vfs, config, &joining)
}

/// The directory of a member that was told who it is.
pub(super) fn join_as(
    vfs: &SharedVfs,
    config: &NodeConfig,
    joining: &Joining,
) -> Result<(Identity, PeerBook), NodeError> {
    let peers = PeerBook::join(vfs, &config.data_dir, joining)?;
    let identity = Identity {
        store: StoreId(random_u64()?),
        cluster: joining.view.cluster,
        member: joining.me,
        name: config.name.clone(),
        boot: 0,
    };
    identity.write(vfs.as_ref(), &config.data_dir)?;
    Ok((identity, peers))
}

/// The members that are asked.
struct Asked<'a> {
    others: Vec<&'a str>,
    /// All members, if they were named, as a server's flags do.
    initial: Option<&'a InitialCluster>,
}

impl Asked<'_> {
    /// A text for the user, in whose words the members were named.
    fn say(&self, text: String) -> String {
        match self.initial {
            Some(_) => format!("--initial-cluster-state existing: {text}"),
            None => text,
        }
    }

    /// Asks until one of them knows the member with the URLs `mine`.
    ///
    /// # Errors
    /// [`NodeError::Initial`] where one of them says that this is no member of its cluster, and why; [`NodeError::NoAnswer`] where none
    /// can say.
    #[expect(
        clippy::disallowed_methods,
        reason = "a start that waits for others has to end some time"
    )]
    fn ask(
        &self,
        mine: &[String],
        tls: Option<&ClientTls>,
        access: &PeerAccess,
    ) -> Result<Joining, NodeError> {
        if self.others.is_empty() {
            let named = self.initial.map(ToString::to_string).unwrap_or_default();
            return Err(NodeError::Initial(self.say(format!(
                "--initial-cluster={named} lists only this member, so there is no peer to contact; list all members of the cluster, as \
                 `member add` prints them"
            ))));
        }
        info!(
            urls = self.others.join(","),
            seconds = PATIENCE.as_secs(),
            "contacting the cluster's members until one of them recognizes this member"
        );
        let until = Instant::now() + PATIENCE;
        let mut told = BTreeMap::new();
        // One that refused once and cannot be asked now still refused.
        let mut refusals = BTreeMap::new();
        loop {
            for url in &self.others {
                let asked = ask_members(url, tls, access, ONE_ANSWER).map_err(Why::Silent);
                let reason = match asked.and_then(|view| judge(self.initial, mine, view)) {
                    Ok(joining) => {
                        info!(url, member = %joining.me, "the cluster recognizes this member");
                        return Ok(joining);
                    }
                    Err(Why::Silent(reason)) => reason,
                    Err(Why::Refused(reason)) => {
                        refusals.insert(*url, reason.clone());
                        reason
                    }
                };
                let left = until.saturating_duration_since(Instant::now());
                if told.insert(*url, reason.clone()).as_ref() != Some(&reason) && !left.is_zero() {
                    let seconds_left = left.as_secs();
                    warn!(
                        url,
                        reason, seconds_left, "a peer refused to let this member join; retrying"
                    );
                }
            }
            if Instant::now() >= until {
                return Err(self.refused(&told, &refusals));
            }
            std::thread::park_timeout(PAUSE);
        }
    }

    fn refused(
        &self,
        told: &BTreeMap<&str, String>,
        refusals: &BTreeMap<&str, String>,
    ) -> NodeError {
        if !refusals.is_empty() {
            let all = all(refusals);
            let text = format!("every peer refused to let this member join: {all}");
            return NodeError::Initial(self.say(text));
        }
        let (seconds, all) = (PATIENCE.as_secs(), all(told));
        let correct = match self.initial {
            Some(_) => "--initial-cluster",
            None => "its URL",
        };
        NodeError::NoAnswer(self.say(format!(
            "could not reach any member of the cluster in {seconds} s: {all}; start them, or correct {correct}"
        )))
    }
}

/// The answers of all others.
fn all(reasons: &BTreeMap<&str, String>) -> String {
    let one = |(url, reason): (&&str, &String)| format!("{url}: {reason}");
    reasons.iter().map(one).collect::<Vec<_>>().join("; ")
}

/// The member with the URLs `mine` in a cluster, if the members that were named are those of the cluster.
pub(super) fn judge(
    initial: Option<&InitialCluster>,
    mine: &[String],
    view: ClusterView,
) -> Result<Joining, Why> {
    if view.members.is_empty() {
        return Err(Why::Silent("it is still catching up".to_owned()));
    }
    let same = |member: &ListedMember, urls: &[String]| {
        let mut listed = member.peer_urls.clone();
        listed.cold_sort();
        listed == urls
    };
    let me = view.members.iter().find(|member| same(member, mine));
    let Some(me) = me else {
        let listed = view.members.iter().map(|member| member.peer_urls.join(","));
        return Err(Why::Refused(format!(
            "no member has the peer URLs {}; add it first (the members have {})",
            mine.join(","),
            listed.collect::<Vec<_>>().join(" ")
        )));
    };
    if let Some(initial) = initial {
        if initial.len() != view.members.len() {
            return Err(Why::Refused(format!(
                "member count is unequal: --initial-cluster={initial} names {}, the cluster has {}",
                initial.len(),
                view.members.len()
            )));
        }
        for urls in initial.members() {
            if !view.members.iter().any(|member| same(member, urls)) {
                return Err(Why::Refused(format!(
                    "unmatched member while checking PeerURLs: no member has {}",
                    urls.join(",")
                )));
            }
        }
    }
    if let Some(store) = me.store {
        return Err(Why::Refused(format!(
            "member {:x} previously ran with data directory {store}, but this directory is empty: its votes and the entries that it \
             acknowledged are lost; remove the member and add it again",
            me.id.0
        )));
    }
    let me = me.id;
    Ok(Joining { me, view })
}

#[cfg(test)]
mod tests {
    use raft_log::{Index, StoreId};

    use super::*;

    fn member(id: u64, url: &str, store: Option<u64>) -> ListedMember {
        ListedMember {
            id: NodeId(id),
            peer_urls: vec![url.to_owned()],
            store: store.map(StoreId),
            ..ListedMember::default()
        }
    }

    fn judge_with(initial: &str, members: Vec<ListedMember>) -> Result<NodeId, String> {
        let initial = InitialCluster::parse(initial).unwrap();
        let view = ClusterView {
            cluster: 9,
            creation: 9,
            index: Index(1),
            members,
        };
        let mine = ["http://b:1".to_owned()];
        let judged = judge(Some(&initial), &mine, view).map(|joining| joining.me);
        judged.map_err(|why| match why {
            Why::Silent(reason) => format!("silent: {reason}"),
            Why::Refused(reason) => format!("refused: {reason}"),
        })
    }

    #[test]
    fn member_is_the_one_with_its_urls() {
        let members = vec![
            member(1, "http://a:1", Some(10)),
            member(2, "http://b:1", None),
        ];
        let found = judge_with("a=http://a:1,b=http://b:1", members);
        assert_eq!(found, Ok(NodeId(2)));
    }

    #[test]
    fn flags_that_do_not_fit_and_members_that_ran_are_refused() {
        let a = || member(1, "http://a:1", Some(10));
        let both = "a=http://a:1,b=http://b:1";
        let cases = [
            (both, vec![a()], "no member has the peer URLs http://b:1"),
            (
                "b=http://b:1",
                vec![a(), member(2, "http://b:1", None)],
                "member count is unequal",
            ),
            (
                "x=http://x:1,b=http://b:1",
                vec![a(), member(2, "http://b:1", None)],
                "unmatched member while checking PeerURLs: no member has http://x:1",
            ),
            (
                both,
                vec![a(), member(2, "http://b:1", Some(20))],
                "remove the member and add it again",
            ),
        ];
        for (initial, members, reason) in cases {
            let error = judge_with(initial, members).unwrap_err();
            assert!(
                error.starts_with("refused: ") && error.contains(reason),
                "{error}"
            );
        }
        let behind = judge_with(both, Vec::new());
        assert_eq!(behind, Err("silent: it is still catching up".to_owned()));
    }
}
