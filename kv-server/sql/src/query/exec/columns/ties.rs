//! The quicksort of Bentley and McIlroy ("Engineering a Sort Function", 1993), which skips sorted parts.
//!
//! SQL leaves the order of tied rows open, but it shows in the values of `row_number`, `lag` and `first_value`. PostgreSQL sorts by this
//! algorithm, so the same input gives the same values there. It can take quadratic time, and is only for few rows.

/// The rank of a row's key, and the row.
type Entry = (u32, u32);

fn median(all: &[Entry], [a, b, c]: [usize; 3]) -> usize {
    let [x, y, z] = [a, b, c].map(|at| all[at].0);
    match (x < y, x < z) {
        (true, _) if y < z => b,
        (false, _) if y > z => b,
        (true, true) | (false, false) => c,
        _ => a,
    }
}

fn pivot(all: &[Entry]) -> usize {
    let (middle, last, step) = (all.len() / 2, all.len() - 1, all.len() / 8);
    match all.len() {
        ..=7 => middle,
        8..=40 => median(all, [0, middle, last]),
        _ => median(
            all,
            [step, middle, last - step].map(|at| median(all, [at - step, at, at + step])),
        ),
    }
}

/// Moves the entries that equal the pivot to the middle. Returns the numbers of the lesser and the greater ones.
fn partition(all: &mut [Entry]) -> (usize, usize) {
    all.swap(0, pivot(all));
    // Equal entries gather before `start` and from `end` on. Those from `low` to `high` are unseen.
    let (key, len) = (all[0].0, all.len());
    let (mut start, mut low, mut high, mut end) = (1, 1, len, len);
    while low < high {
        if all[low].0 <= key {
            if all[low].0 == key {
                all.swap(start, low);
                start += 1;
            }
            low += 1;
            continue;
        }
        high -= 1;
        if all[high].0 == key {
            end -= 1;
            all.swap(high, end);
        } else if all[high].0 < key {
            all.swap(low, high);
            low += 1;
        }
    }
    let (lesser, greater) = (low - start, end - high);
    for (from, to, count) in [
        (0, low, start.min(lesser)),
        (low, len, greater.min(len - end)),
    ] {
        (0..count).for_each(|at| all.swap(from + at, to - count + at));
    }
    (lesser, greater)
}

pub(super) fn sort(all: &mut [Entry]) {
    let mut parts = vec![all];
    while let Some(part) = parts.pop() {
        if part.len() < 7 {
            for next in 1..part.len() {
                let place = part[..next].partition_point(|it| it.0 <= part[next].0);
                part[place..=next].rotate_right(1);
            }
        } else if !part.is_sorted_by_key(|it| it.0) {
            let (lesser, greater) = partition(part);
            let (left, right) = part.split_at_mut(part.len() - greater);
            parts.extend([&mut left[..lesser], right]);
        }
    }
}
