//! The fields of `/health?detail` and of the lines that the overview page follows. Fields are added, never changed: `null` is what is not
//! known, times are seconds since 1970.

use std::time::{Duration, SystemTime};

use serde_json::{Map, Value, json};

use flotilla_node::health::{Alert, Event, Health, Keyspace, Member, Performance, RULES};

pub(super) type Fields = Map<String, Value>;

/// With as many digits as people read.
pub(super) fn short(number: f64) -> Value {
    match number {
        _ if !number.is_finite() => Value::Null,
        100.0.. => json!(number.round() as u64),
        _ => json!((number * 100.0).round() / 100.0),
    }
}

pub(super) fn millis(time: Option<Duration>) -> Value {
    time.map_or(Value::Null, |time| short(time.as_secs_f64() * 1e3))
}

pub(super) fn seconds(at: SystemTime) -> f64 {
    let since = at.duration_since(SystemTime::UNIX_EPOCH);
    (since.unwrap_or_default().as_secs_f64() * 1e3).round() / 1e3
}

/// All that a health says.
pub(super) fn fields(health: &Health) -> Fields {
    let fields = json!({
        "overall": health.overall.name(),
        "verdict": health.verdict,
        "effect": health.effect,
        "may_fail": health.may_fail,
        "voters": health.voters,
        "rules": RULES.len(),
        "active_alerts": health.active_alerts.iter().map(alert).collect::<Vec<_>>(),
        "performance": performance(&health.performance),
        "members": health.members.iter().map(member).collect::<Vec<_>>(),
        "keyspaces": health.keyspaces.iter().map(keyspace).collect::<Vec<_>>(),
        "seen_from": health.members.iter().find(|member| member.here).map(|member| &member.name),
        "now": seconds(health.as_of).floor() as u64,
    });
    match fields {
        Value::Object(fields) => fields,
        _ => unreachable!("it was made as an object"),
    }
}

fn alert(alert: &Alert) -> Value {
    json!({
        "name": alert.name,
        "title": alert.title,
        "level": alert.severity.name(),
        "since": seconds(alert.since).floor() as u64,
        "subject": alert.subject,
        "what": alert.what,
        "effect": alert.effect,
        "advice": alert.advice,
        "command": alert.command,
    })
}

fn performance(all: &Performance) -> Value {
    json!({
        "current_leader": all.current_leader,
        "term": all.term,
        "writes_per_second": short(all.writes_per_second),
        "reads_per_second": short(all.reads_per_second),
        "put_p50_ms": millis(all.put_p50),
        "put_p99_ms": millis(all.put_p99),
    })
}

fn member(member: &Member) -> Value {
    json!({
        "id": format!("{:x}", member.id.0),
        "name": member.name,
        "here": member.here,
        "role": member.role.name(),
        "age": member.age.map(|age| age.as_secs()),
        "behind": member.behind,
        "sync_p99_ms": millis(member.sync_p99),
        "round_trip_ms": millis(member.round_trip),
        "disk_free_bytes": member.disk_free,
        "memory_bytes": member.memory.filter(|bytes| *bytes > 0),
        "version": member.version,
        "up_seconds": member.up.map(|up| up.as_secs()),
        "endpoint": member.endpoint,
        "trouble": member.trouble,
    })
}

fn keyspace(keyspace: &Keyspace) -> Value {
    json!({
        "name": keyspace.name,
        "leader": keyspace.leader,
        "size_bytes": keyspace.bytes,
        "quota_bytes": keyspace.quota_bytes,
        "requests_per_second": short(keyspace.requests_per_second),
    })
}

pub(super) fn event(event: &Event) -> Value {
    json!({"at": seconds(event.at), "kind": event.kind, "text": event.text})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_as_many_digits_as_people_read() {
        let told = [0.0, 1.2345, 99.999, 1_060.4, f64::NAN].map(|number| short(number).to_string());
        assert_eq!(told, ["0.0", "1.23", "100.0", "1060", "null"]);
        assert_eq!(millis(Some(Duration::from_micros(900))), json!(0.9));
        assert_eq!(
            seconds(SystemTime::UNIX_EPOCH + Duration::from_micros(1_500_600)),
            1.501
        );
    }
}
