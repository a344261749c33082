use flotilla_effort::pick;

use super::*;

/// Routers that exchange one beat per round. Members count from 0.
#[derive(Default)]
struct Mesh {
    routers: Vec<Router>,
    /// Directions that lose frames, and directions that hold them back.
    cut: Vec<(usize, usize)>,
    held: Vec<(usize, usize)>,
    in_flight: Vec<(usize, usize, Vec<Advert>)>,
    paused: Option<usize>,
    /// A member that sends no adverts.
    old: Option<usize>,
    frame_bytes: usize,
    adverts_sent: usize,
}

fn id(member: usize) -> NodeId {
    NodeId(member as u64)
}

fn router(me: usize, members: usize) -> Router {
    let mut router = Router::new(id(me));
    let peers: Vec<_> = (0..members).filter(|peer| *peer != me).map(id).collect();
    router.set_peers(&peers);
    router
}

impl Mesh {
    fn new(members: usize) -> Self {
        Self {
            routers: (0..members).map(|me| router(me, members)).collect(),
            ..Self::default()
        }
    }

    fn carries(&self, from: usize, hops: &[NodeId]) -> bool {
        let hops = || hops.iter().map(|hop| hop.0 as usize);
        let mut links = std::iter::once(from).chain(hops()).zip(hops());
        links.all(|link| !self.cut.contains(&link) && !self.held.contains(&link))
    }

    fn run(&mut self, rounds: u32) {
        let (members, paused) = (self.routers.len(), self.paused);
        let running = || (0..members).filter(|member| Some(*member) != paused);
        for _ in 0..rounds {
            for from in running() {
                (0..members).for_each(|to| self.beat(from, to));
            }
            let arrives = |(from, to, _): &mut (usize, usize, _)| {
                !self.held.contains(&(*from, *to)) && Some(*to) != paused
            };
            for (from, to, adverts) in self.in_flight.extract_if(.., arrives) {
                let router = &mut self.routers[to];
                router.received(id(from), self.frame_bytes, Some(1));
                adverts.into_iter().for_each(|advert| router.learn(advert));
            }
            running().for_each(|member| self.routers[member].tick());
        }
    }

    fn beat(&mut self, from: usize, to: usize) {
        let is_new = self.old != Some(from);
        let detour = self.routers[from].detour(id(to));
        if is_new && detour.is_some_and(|hops| self.carries(from, hops)) {
            self.routers[to].received_relayed(id(from));
        }
        if !self.cut.contains(&(from, to)) {
            let mut adverts = self.routers[from].take_adverts(id(to));
            adverts.retain(|_| is_new);
            self.adverts_sent += adverts.len();
            self.in_flight.push((from, to, adverts));
        }
    }

    fn stall(&mut self, links: &[(usize, usize)], times: u32) {
        for _ in 0..times {
            self.held = links.to_vec();
            self.run(3);
            self.held.clear();
            self.run(10);
        }
    }

    fn reported(&self, at: usize) -> Vec<(usize, usize)> {
        let ends = |link: BadLink| (link.ends[0].0 as usize, link.ends[1].0 as usize);
        self.routers[at].bad_links().map(ends).collect()
    }

    fn assert_healthy(&self) {
        for router in &self.routers {
            assert_eq!(router.bad_links().next(), None);
            assert!(router.peers.values().all(|peer| peer.detour.is_none()));
            assert_eq!(router.graph.better_connected, []);
        }
    }
}

#[test]
fn any_cut_of_five_members_leaves_paths_between_the_connected_ones_and_is_reported() {
    let pairs: Vec<_> = (0..5)
        .flat_map(|a| (a + 1..5).map(move |b| (a, b)))
        .collect();
    for mask in (0..1_usize << pairs.len()).step_by(pick(37, 7, 1)) {
        let (mut mesh, mut cut, mut side) = (Mesh::new(5), Vec::new(), [0, 1, 2, 3, 4]);
        mesh.run(5);
        for (bit, &(a, b)) in pairs.iter().enumerate() {
            if (mask >> bit) & 1 == 0 {
                side = side.map(|one| if one == side[a] { side[b] } else { one });
                continue;
            }
            cut.push((a, b));
            let ways: [&[_]; 3] = [&[(a, b)], &[(b, a)], &[(a, b), (b, a)]];
            mesh.cut.extend(ways[(mask + bit) % 3]);
        }
        mesh.run(12);
        for (from, to) in pairs.iter().flat_map(|&(a, b)| [(a, b), (b, a)]) {
            let detour = mesh.routers[from].confirmed_detour(id(to));
            let arrives = mesh.carries(from, detour.unwrap_or(&[id(to)]));
            assert!(arrives || side[from] != side[to], "{mask}: {from} to {to}");
        }
        mesh.run(REPORT_ROUNDS + 5);
        for (a, b) in cut.into_iter().filter(|(a, b)| side[*a] == side[*b]) {
            for at in (0..5).filter(|at| side[*at] == side[a]) {
                assert!(mesh.reported(at).contains(&(a, b)), "{mask}: at {at}");
            }
        }
        mesh.cut.clear();
        mesh.run(90);
        mesh.assert_healthy();
    }
}

#[test]
fn steady_cluster_sends_no_adverts() {
    let mut mesh = Mesh::new(3);
    for cut in [vec![], vec![(0, 1), (1, 0)]] {
        mesh.cut = cut;
        mesh.run(20);
        mesh.adverts_sent = 0;
        mesh.run(200);
        assert_eq!(mesh.adverts_sent, 0);
    }
}

#[test]
fn link_that_keeps_stalling_is_avoided_until_it_recovers() {
    let mut mesh = Mesh::new(3);
    mesh.run(5);
    mesh.stall(&[(0, 1)], 2);
    mesh.assert_healthy();
    mesh.stall(&[(0, 1)], 4);
    let (router, detour) = (&mesh.routers[0], [id(2), id(1)]);
    assert_eq!(router.confirmed_detour(id(1)), Some(&detour[..]));
    assert!(router.should_leave(&[id(1)]) && !router.should_leave(&detour));
    assert_eq!(router.graph.better_connected, []);
    assert_eq!(mesh.reported(2), [(0, 1)]);
    mesh.run(180);
    mesh.assert_healthy();
}

#[test]
fn without_a_sound_path_a_recovered_link_wins_over_one_that_still_stalls() {
    for (recovered, stalling, detour) in [
        ((0, 2), (0, 1), Some(&[id(2), id(1)][..])),
        ((1, 2), (1, 0), Some(&[id(2), id(1)][..])),
        ((0, 1), (0, 2), None),
    ] {
        let mut mesh = Mesh::new(3);
        mesh.run(5);
        mesh.stall(&[recovered, stalling], 4);
        assert_eq!(mesh.routers[0].detour(id(1)), None);
        mesh.stall(&[stalling], 2);
        assert_eq!(mesh.routers[0].confirmed_detour(id(1)), detour);
        assert_eq!(mesh.reported(0).len(), 2);
    }
}

#[test]
fn rare_stalls_are_reported_only_within_their_window() {
    for (pause, reported) in [(100, 1), (200, 0)] {
        let mut mesh = Mesh::new(3);
        for _ in 0..3 {
            mesh.run(pause);
            mesh.stall(&[(0, 1)], 1);
        }
        mesh.run(REPORT_ROUNDS);
        assert_eq!(mesh.reported(2).len(), reported);
    }
}

#[test]
fn link_that_is_busy_with_large_frames_is_not_lossy() {
    let mut mesh = Mesh::new(3);
    mesh.frame_bytes = 1 << 20;
    mesh.stall(&[(0, 1), (0, 2)], 8);
    mesh.assert_healthy();
}

#[test]
fn member_with_only_lossy_links_yields_to_the_majority() {
    let mut mesh = Mesh::new(3);
    mesh.run(5);
    mesh.stall(&[(0, 1), (0, 2)], 3);
    assert_eq!(mesh.routers[0].graph.better_connected, [id(1), id(2)]);
    assert_eq!(mesh.routers[1].graph.better_connected, []);
    assert_eq!(mesh.routers[0].detour(id(1)), None);
}

#[test]
fn lossy_links_are_reported_while_all_of_a_member_stall() {
    let mut mesh = Mesh::new(3);
    mesh.run(5);
    mesh.stall(&[(0, 1), (0, 2)], 3);
    mesh.cut = vec![(0, 1), (0, 2)];
    mesh.run(40);
    assert_eq!(mesh.routers[1].bad_links().count(), 2);
    mesh.run(200);
    assert_eq!(mesh.routers[1].bad_links().count(), 0);
}

#[test]
fn paused_member_is_not_mistaken_for_bad_links() {
    let mut mesh = Mesh::new(3);
    mesh.run(5);
    for rounds in [2, 3, 4, 5, 8, 100, 3, 3, 3] {
        mesh.paused = Some(0);
        for _ in 0..rounds {
            mesh.run(1);
            assert_eq!(mesh.routers[1].confirmed_detour(id(0)), None);
        }
        mesh.paused = None;
        mesh.run(4);
        mesh.assert_healthy();
    }
}

#[test]
fn restarted_member_replaces_the_adverts_of_its_earlier_process() {
    let mut mesh = Mesh::new(3);
    for cut in [vec![], vec![(2, 0)], vec![], vec![(2, 0)]] {
        mesh.cut = cut;
        mesh.run(10);
    }
    (mesh.routers[0], mesh.cut) = (router(0, 3), vec![(0, 1), (1, 0)]);
    mesh.routers[2].resend(id(0));
    mesh.run(12);
    assert!(mesh.routers[1].confirmed_detour(id(0)).is_some());
}

#[test]
fn member_that_is_added_behind_a_cut_link_is_reached() {
    let mut mesh = Mesh::new(3);
    (mesh.routers[0], mesh.cut) = (router(0, 2), vec![(0, 2), (2, 0)]);
    mesh.run(20);
    mesh.routers[0].set_peers(&[id(1), id(2)]);
    mesh.run(8);
    assert!(mesh.routers[0].confirmed_detour(id(2)).is_some());
}

#[test]
fn older_member_is_on_no_detour_and_its_cut_link_is_reported() {
    for old in [1, 2] {
        let mut mesh = Mesh::new(3);
        (mesh.old, mesh.cut) = (Some(old), vec![(0, 1), (1, 0)]);
        mesh.run(50);
        assert_eq!(mesh.routers[0].detour(id(1)), None);
        assert!(old == 2 || mesh.reported(2) == [(0, 1)]);
    }
}
