//! One run: requests, elections, splits and a past that is given up, in the order of a seed; then rest, and the verdict.

use std::sync::Arc;

use multiraft::ranged::{Ground, Leader, Timestamp};

use super::check;
use super::ranges::Ranges;
use super::schedule::Schedule;
use super::store::{Client, Range, STORES};
use super::workload::{begin, key, look};

const STEPS_MAX: u64 = 3_000_000;

/// Runs one seed, and judges it.
pub(super) fn run(seed: u64) {
    let schedule = Schedule::new(seed);
    let ranges = Ranges::new(&schedule);
    let (stores, map) = (&ranges.stores, &ranges.map);
    let heard = check::Ears::default();
    let client = || Client {
        store: stores[schedule.below(STORES as u64) as usize].clone(),
        pauses_max: 3 + schedule.below(100),
    };

    let mut left = 4 + schedule.below(28) as usize;
    // All at once, or one after the other while leaders change.
    let pace = [3, 10, 40][schedule.below(3) as usize];
    // A leader needs some time before it serves, and a deposed one must have served to do harm.
    let elections = [3, 10, 60][schedule.below(3) as usize];
    let splits = [0, 4, 20][schedule.below(3) as usize];
    // Faults go on for so long after the last request has begun.
    let mut rest = [0, 3_000, 20_000][schedule.below(3) as usize];
    let mut is_over = false;
    schedule.run(STEPS_MAX, || {
        if left > 0 && schedule.below(1_000) < pace {
            left -= 1;
            begin(&schedule, left, &client, &heard);
        }
        let (group, leaders) = &*ranges.any();
        let leader = &leaders[schedule.below(STORES as u64) as usize];
        if schedule.has_faults() {
            match schedule.below(10_000) {
                at if at < elections => group.elect(),
                at if (100..100 + elections / 2).contains(&at) => map.elect(),
                200..240 => trim(&schedule, leader),
                300..350 => leader.rest(),
                400..410 => tidy(&schedule, leader),
                at if (500..500 + splits).contains(&at) => ranges.split(leader, key(&schedule)),
                _ => {}
            }
        }
        ranges.step();
        rest -= i64::from(left == 0);
        if left == 0 && rest <= 0 && schedule.now() > 3_000 && schedule.has_faults() {
            schedule.end_faults();
        }
        if left == 0 && !schedule.has_faults() && !is_over && ranges.are_quiet() {
            if !ranges.are_clean() {
                if schedule.below(500) == 0 {
                    tidy(&schedule, leader);
                }
                return false;
            }
            // Requests may still be under way; the last look comes behind them.
            is_over = heard.expected() == 0;
            if is_over {
                let (client, heard) = (client(), heard.clone());
                heard.expect();
                schedule.spawn(async move { look(&client, &heard).await });
            }
        }
        is_over
    });
    check::judge(&heard, &ranges.history());
}

/// Gives up a part of the past.
fn trim(schedule: &Schedule, leader: &Arc<Leader<Range>>) {
    let (leader, schedule) = (Arc::clone(leader), schedule.clone());
    schedule.clone().spawn(async move {
        let Some(now) = leader.ground().draw().await else {
            return;
        };
        let back = |most| Timestamp(now.0.saturating_sub(schedule.below(most)));
        let (floor, forgotten) = (back(40), back(40));
        leader.trim(floor, forgotten).await;
    });
}

/// Ends what coordinators left.
fn tidy(schedule: &Schedule, leader: &Arc<Leader<Range>>) {
    let leader = Arc::clone(leader);
    schedule.spawn(async move {
        if let Some(now) = leader.ground().draw().await {
            leader.tidy(now).await;
        }
    });
}
