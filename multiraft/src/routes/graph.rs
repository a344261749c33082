//! Computes paths and bad links from the adverts.
//!
//! The advert of an unreachable member is outdated. That is harmless, because a link is up only if its reachable end agrees.

use std::collections::BTreeMap;

use raft_log::NodeId;

use super::{Advert, BadLink, Grade};

type Adverts = BTreeMap<NodeId, Advert>;

#[derive(Clone, Debug, Default)]
pub(super) struct Path {
    /// The number of its unsteady links.
    unsteady: usize,
    /// The number of its lossy links.
    pub(super) lossy: usize,
    /// The members after the first one.
    pub(super) hops: Vec<NodeId>,
}

impl Path {
    fn cost(&self) -> (usize, usize, usize) {
        (self.unsteady, self.lossy, self.hops.len())
    }
}

#[derive(Debug, Default)]
pub(super) struct Graph {
    /// The cheapest path to each reachable member.
    pub(super) paths: BTreeMap<NodeId, Path>,
    /// The bad links between reachable members, and their lossy links to the others.
    pub(super) bad: Vec<BadLink>,
    pub(super) better_connected: Vec<NodeId>,
}

impl Graph {
    pub(super) fn new(me: NodeId, adverts: &Adverts) -> Self {
        let peers = adverts[&me].links.keys().copied();
        let members: Vec<_> = peers.chain([me]).collect();
        let paths = paths_from(me, &members, adverts);
        let mut bad = Vec::new();
        for a in paths.keys() {
            for b in paths.keys().filter(|b| a < *b) {
                let Some(link) = link(adverts, *a, *b) else {
                    continue;
                };
                // Silence at one end proves nothing: a joining member sends no beats to learners yet.
                if link.is_lossy || grades(adverts, *a, *b).all(|grade| !grade.is_up) {
                    let (ends, is_down) = ([*a, *b], !link.is_up);
                    bad.push(BadLink { ends, is_down });
                }
            }
            // A member whose links are all lossy is unreachable for much of the time.
            for (b, grade) in adverts.get(a).into_iter().flat_map(|advert| &advert.links) {
                if grade.is_lossy && members.contains(b) && !paths.contains_key(b) {
                    let (ends, is_down) = (pair(*a, *b), false);
                    bad.push(BadLink { ends, is_down });
                }
            }
        }
        let has_majority = |id: &NodeId| {
            let paths = paths_from(*id, &members, adverts);
            paths.values().filter(|path| path.lossy == 0).count() > members.len() / 2
        };
        let behind_loss = paths.iter().filter(|(_, path)| path.lossy > 0);
        let better_connected = behind_loss
            .map(|(id, _)| *id)
            .filter(has_majority)
            .collect();
        Self {
            paths,
            bad,
            better_connected,
        }
    }
}

pub(super) fn pair(a: NodeId, b: NodeId) -> [NodeId; 2] {
    [a.min(b), a.max(b)]
}

/// The grades of a link at those of its ends that send adverts.
fn grades(adverts: &Adverts, a: NodeId, b: NodeId) -> impl Iterator<Item = Grade> {
    [(a, b), (b, a)].into_iter().filter_map(|(at, of)| {
        let grade = adverts.get(&at)?.links.get(&of);
        Some(grade.copied().unwrap_or_default())
    })
}

fn link(adverts: &Adverts, a: NodeId, b: NodeId) -> Option<Grade> {
    grades(adverts, a, b).reduce(|one, other| Grade {
        is_up: one.is_up && other.is_up,
        is_lossy: one.is_lossy || other.is_lossy,
        is_unsteady: one.is_unsteady || other.is_unsteady,
    })
}

/// Dijkstra's algorithm. Of equal paths it keeps the one through the lowest id.
fn paths_from(start: NodeId, members: &[NodeId], adverts: &Adverts) -> BTreeMap<NodeId, Path> {
    let mut done = BTreeMap::new();
    let mut open = BTreeMap::new();
    open.insert(start, Path::default());
    while let Some((&at, _)) = open.iter().min_by_key(|(_, path)| path.cost()) {
        let path = open.remove(&at).expect("it was just found");
        let relays = at == start || adverts.contains_key(&at);
        for next in members {
            if !relays || *next == at || done.contains_key(next) {
                continue;
            }
            let Some(link) = link(adverts, at, *next).filter(|link| link.is_up) else {
                continue;
            };
            let mut longer = path.clone();
            longer.unsteady += usize::from(link.is_unsteady);
            longer.lossy += usize::from(link.is_lossy);
            longer.hops.push(*next);
            if open
                .get(next)
                .is_none_or(|known| longer.cost() < known.cost())
            {
                open.insert(*next, longer);
            }
        }
        done.insert(at, path);
    }
    done
}
