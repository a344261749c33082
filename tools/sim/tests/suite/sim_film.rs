//! Runs as films, and what becomes of them when one thing is different: see `flotilla_sim::world::film`.

use flotilla_sim::run::each_seed;
use flotilla_sim::world::fault::{Fault, SECOND};
use flotilla_sim::world::film::{Film, Kind, Phase};
use flotilla_sim::world::run::{film, run};
use flotilla_sim::world::what_if::{Change, Deed};
use flotilla_sim::world::{Plan, World};
use multiraft::tap::{Message, Says};

const SECONDS: u64 = 12;

/// What happened before a tick, but for what becomes of the messages that were under way then.
fn story(film: &Film, before: u64) -> String {
    let lines = film.lines.iter().take_while(|line| line.at < before);
    let lines = lines.map(|line| format!("{} {:?} {}\n", line.at, line.kind, line.text));
    let messages = film.messages.iter().take_while(|sent| sent.at < before);
    let messages = messages.map(|sent| {
        let Message { from, to, says, .. } = &sent.message;
        format!("{} {} {from} {to} {says:?}\n", sent.at, sent.nth)
    });
    lines.chain(messages).collect()
}

#[test]
fn run_is_the_same_with_and_without_a_film_and_each_film_of_it() {
    each_seed(1, flotilla_effort::pick(1, 3, 4), |seed| {
        let plan = Plan::new(seed, if seed % 3 == 0 { 5 } else { 3 }, SECONDS);
        let report = run(&plan, false).unwrap_or_else(|failure| panic!("{failure}"));
        let (first, second) = (film(&plan), film(&plan));
        assert_eq!(first.finding, None);
        assert_eq!(first.hash, report.trace_hash);
        assert_eq!(story(&first, u64::MAX), story(&second, u64::MAX));
        assert!(format!("{first:?}") == format!("{second:?}"), "seed {seed}");
        let elected = first.lines.iter().filter(|line| line.kind == Kind::Elected);
        let elected = elected.count() as u64;
        assert_eq!(
            elected,
            report.coverage["elections won"],
            "{}",
            story(&first, 0)
        );
        assert_eq!(
            first.saved.len() as u64,
            report.coverage["commands acknowledged"]
        );
        for track in &first.members {
            assert!(track.states.is_sorted_by(|one, next| one.at < next.at));
        }
    });
}

#[test]
fn change_of_a_run_leaves_everything_before_it_as_it_was() {
    each_seed(10, flotilla_effort::pick(1, 1, 3), |seed| {
        let plan = Plan::new(seed, 3, SECONDS);
        let before = film(&plan);
        let at = 7 * SECOND + seed;
        let others = [Deed::Kill(0), Deed::CutOff(1)].map(|deed| Change::Do(deed, at));
        for change in others {
            let other = plan.clone().what_if(&[change]);
            let hash = |plan: &Plan| {
                let mut world = World::new(plan.clone(), false, None);
                world.run_until(at - 1);
                world.trace_hash()
            };
            assert_eq!(hash(&plan), hash(&other));
            let after = film(&other);
            assert_eq!(story(&before, at), story(&after, at));
            assert_ne!(before.hash, after.hash);
            assert!(
                after
                    .faults
                    .iter()
                    .any(|fault| fault.is_asked_for && fault.at == at)
            );
            assert_eq!(other.changes(), [change]);
            let options = format!(" --what-if {change}");
            assert!(other.options().ends_with(&options), "{}", other.options());
        }
    });
}

#[test]
fn message_that_is_taken_is_lost_and_no_other_one_of_its_tick() {
    let plan = Plan::new(1, 3, SECONDS).only(&[]);
    let before = film(&plan);
    let is_entry = |says| matches!(says, Says::Entries { .. });
    let mut entries = before.messages.iter().enumerate();
    let (place, sent) = entries
        .find(|(_, sent)| sent.at > 5 * SECOND && is_entry(sent.message.says))
        .expect("clients write");
    let member = |name: &str| name[1..].parse::<usize>().expect("a number") - 1;
    let deed = Deed::Lose {
        from: member(&sent.message.from),
        to: member(&sent.message.to),
        nth: sent.nth,
    };
    let after = film(&plan.what_if(&[Change::Do(deed, sent.at)]));
    assert_eq!(after.finding, None);
    let lost = |film: &Film| {
        let lost = film.messages.iter().enumerate();
        let lost = lost.filter(|(_, sent)| sent.message.lost);
        lost.map(|(place, _)| place).collect::<Vec<_>>()
    };
    assert!(lost(&before).is_empty());
    assert_eq!(lost(&after), [place]);
}

#[test]
fn member_whose_crash_is_spared_lives() {
    // It is the only fault, so that nothing else ends the process.
    let plan = Plan::new(45, 3, 60);
    let is_crash = |fault: &Fault| matches!(fault, Fault::Crash { node: 0..3, .. });
    let mut faults = plan.faults.iter();
    let crash = faults.find(|scheduled| is_crash(&scheduled.fault));
    let number = crash.expect("seed 45 has one").number;
    let plan = plan.only(&[number]);
    let ends = |film: &Film| {
        let states = film.members.iter().flat_map(|track| &track.states);
        states.filter(|state| state.phase == Phase::Down).count()
    };
    assert_eq!(ends(&film(&plan)), 1);
    let spared = plan.what_if(&[Change::Spare(number)]);
    assert_eq!(ends(&film(&spared)), 0);
}
