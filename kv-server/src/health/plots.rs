//! The past of some numbers, for plots: 15 minutes by the second, and 24 hours by the minute. A few hundred kilobytes.

use std::collections::{BTreeMap, VecDeque};

use serde_json::{Value, json};

use super::json::{seconds, short};
use flotilla_node::health::{Health, Role};

const SECONDS: usize = 900;
const MINUTES: usize = 1_440;
/// Of the cluster. The first two are rates; of a minute that is their mean, and the worst of the others.
const NAMES: [&str; 4] = ["reads", "writes", "put_p50_ms", "put_p99_ms"];
const RATES: usize = 2;
/// Of each member.
const OF_MEMBERS: [&str; 2] = ["sync_p99_ms", "behind"];

type List = VecDeque<f32>;

/// The numbers of a moment; what is not known is no number.
#[derive(Clone, Debug, Default)]
pub(super) struct Point {
    end: u64,
    all: [f32; NAMES.len()],
    members: BTreeMap<String, [f32; OF_MEMBERS.len()]>,
}

impl Point {
    fn of(health: &Health) -> Self {
        let millis = |time: Option<std::time::Duration>| {
            time.map_or(f32::NAN, |time| time.as_secs_f32() * 1e3)
        };
        let all = &health.performance;
        let members = health.members.iter().map(|member| {
            let behind = member.behind.map_or(f32::NAN, |behind| behind as f32);
            let id = format!("{:x}", member.id.0);
            // The last report of an unreachable member says nothing about this moment.
            let sync_p99 = member.sync_p99.filter(|_| member.role != Role::Silent);
            (id, [millis(sync_p99), behind])
        });
        Self {
            end: seconds(health.as_of) as u64,
            all: [
                all.reads_per_second as f32,
                all.writes_per_second as f32,
                millis(all.put_p50),
                millis(all.put_p99),
            ],
            members: members.collect(),
        }
    }

    pub(super) fn json(&self) -> Value {
        let mut point = json!({"end": self.end});
        for (name, value) in NAMES.iter().zip(self.all) {
            point[name] = short(f64::from(value));
        }
        let members = self.members.iter().map(|(id, values)| {
            let values = OF_MEMBERS.iter().zip(values);
            let values = values.map(|(name, value)| ((*name).to_owned(), short(f64::from(*value))));
            (id.clone(), Value::Object(values.collect()))
        });
        point["members"] = Value::Object(members.collect());
        point
    }
}

/// A minute, as far as it has gone.
#[derive(Debug, Default)]
struct Minute {
    worst: Point,
    sums: [f32; RATES],
    count: f32,
}

impl Minute {
    fn add(&mut self, point: &Point) {
        let worst = |known: &mut f32, value: f32| *known = known.max(value);
        if self.count == 0.0 {
            self.worst.all = [f32::NAN; NAMES.len()];
        }
        self.worst.end = point.end;
        for (known, value) in self.worst.all.iter_mut().zip(point.all) {
            worst(known, value);
        }
        for (id, values) in &point.members {
            let known = self.worst.members.entry(id.clone());
            let known = known.or_insert([f32::NAN; OF_MEMBERS.len()]);
            for (known, value) in known.iter_mut().zip(values) {
                worst(known, *value);
            }
        }
        for (sum, value) in self.sums.iter_mut().zip(point.all) {
            *sum += value;
        }
        self.count += 1.0;
    }

    fn end(self) -> Point {
        let mut point = self.worst;
        for (value, sum) in point.all.iter_mut().zip(self.sums) {
            *value = sum / self.count;
        }
        point
    }
}

/// Points of equal distance.
#[derive(Debug, Default)]
struct Series {
    end: u64,
    all: [List; NAMES.len()],
    /// Those that came later have shorter lists.
    members: BTreeMap<String, [List; OF_MEMBERS.len()]>,
}

fn push(list: &mut List, value: f32, max: usize) {
    if list.len() == max {
        list.pop_front();
    }
    list.push_back(value);
}

impl Series {
    fn push(&mut self, point: &Point, max: usize) {
        self.end = point.end;
        for (list, value) in self.all.iter_mut().zip(point.all) {
            push(list, value, max);
        }
        self.members.retain(|id, _| point.members.contains_key(id));
        for (id, values) in &point.members {
            let lists = self.members.entry(id.clone()).or_default();
            for (list, value) in lists.iter_mut().zip(values) {
                push(list, *value, max);
            }
        }
    }

    fn json(&self) -> Value {
        let list =
            |list: &List| -> Value { list.iter().map(|value| short(f64::from(*value))).collect() };
        let mut series = json!({"end": self.end});
        for (name, values) in NAMES.iter().zip(&self.all) {
            series[name] = list(values);
        }
        let members = self.members.iter().map(|(id, lists)| {
            let lists = OF_MEMBERS.iter().zip(lists);
            let lists = lists.map(|(name, values)| ((*name).to_owned(), list(values)));
            (id.clone(), Value::Object(lists.collect()))
        });
        series["members"] = Value::Object(members.collect());
        series
    }
}

/// All of them.
#[derive(Debug, Default)]
pub(super) struct Plots {
    seconds: Series,
    minutes: Series,
    minute: Minute,
}

impl Plots {
    /// Takes what is known now. Gives the point, and that of a minute which has just ended.
    pub(super) fn note(&mut self, health: &Health) -> (Point, Option<Point>) {
        let point = Point::of(health);
        let is_new = self.minute.count > 0.0 && point.end / 60 != self.minute.worst.end / 60;
        let ended = is_new.then(|| std::mem::take(&mut self.minute).end());
        if let Some(ended) = &ended {
            self.minutes.push(ended, MINUTES);
        }
        self.minute.add(&point);
        self.seconds.push(&point, SECONDS);
        (point, ended)
    }

    pub(super) fn json(&self) -> Value {
        json!({"seconds": self.seconds.json(), "minutes": self.minutes.json()})
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn point(end: u64, reads: f32, p99: f32) -> Point {
        Point {
            end,
            all: [reads, 1.0, f32::NAN, p99],
            members: [("a".to_owned(), [p99, 2.0])].into(),
        }
    }

    #[test]
    fn minute_has_the_mean_of_rates_and_the_worst_of_times() {
        let mut minute = Minute::default();
        for (end, reads, p99) in [(60, 100.0, 3.0), (61, 200.0, f32::NAN), (62, 600.0, 9.0)] {
            minute.add(&point(end, reads, p99));
        }
        let told = minute.end().json();
        let expected = json!({"end": 62, "reads": 300, "writes": 1.0, "put_p50_ms": null, "put_p99_ms": 9.0,
            "members": {"a": {"sync_p99_ms": 9.0, "behind": 2.0}}});
        assert_eq!(told, expected);
    }

    #[test]
    fn series_forgets_the_oldest_and_members_that_left() {
        let mut series = Series::default();
        for end in 0..2_000 {
            series.push(&point(end, end as f32, 1.0), SECONDS);
        }
        let told = series.json();
        assert_eq!(told["reads"].as_array().unwrap().len(), SECONDS);
        assert_eq!(
            (&told["reads"][0], &told["end"]),
            (&json!(1_100), &json!(1_999))
        );
        assert!(told.to_string().len() < 30_000);
        series.push(&Point::default(), SECONDS);
        assert_eq!(series.json()["members"], json!({}));
    }
}
