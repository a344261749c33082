//! `flotilla compact`, `defrag`, `alarm`, `hash`, `lease` and `move-leader`: the upkeep of an etcd keyspace.

use clap::{Args, Subcommand};
use flotilla_cli_common::connect::{Connection, Connector};
use flotilla_cli_common::members::{self, name_of, resolve};
use flotilla_cli_common::table::size;
use flotilla_etcd::ApiError;
use flotilla_etcd::pb::etcdserverpb as pb;
use pb::alarm_request::AlarmAction;
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use pb::maintenance_client::MaintenanceClient;
use serde_json::{Value, json};
use tonic::{Response, Status};

use crate::admin::{Report, ServerArgs};
use crate::failure::{Failure, print};
use crate::text::escaped;

fn answer<T>(at: &Connection, response: Result<Response<T>, Status>) -> Result<T, Failure> {
    response
        .map(Response::into_inner)
        .map_err(|status| at.failed(&status))
}

async fn status(at: &Connection) -> Result<pb::StatusResponse, Failure> {
    answer(
        at,
        MaintenanceClient::new(at.caller())
            .status(pb::StatusRequest {})
            .await,
    )
}

/// Connects to one member, for a request that takes as long as its data needs.
async fn connect_to(
    member: &pb::Member,
    connector: &Connector,
    first: &Connection,
) -> Result<Connection, Failure> {
    // The endpoint may be a tunnel to this member.
    let is_first = status(first)
        .await?
        .header
        .is_some_and(|header| header.member_id == member.id);
    let urls = match is_first {
        true => vec![first.url.clone()],
        false => member.client_ur_ls.clone(),
    };
    if urls.is_empty() {
        return Err(Failure::Failed("it has never started".to_owned()));
    }
    let connector = Connector {
        urls,
        call_timeout: None,
        ..connector.clone()
    };
    connector.connect().await
}

/// The flags of `flotilla compact`.
#[derive(Args, Debug)]
pub(crate) struct CompactArgs {
    /// The oldest revision to keep [default: the newest]
    #[arg(value_parser = clap::value_parser!(i64).range(1..))]
    revision: Option<i64>,
    #[command(flatten)]
    server: ServerArgs,
}

pub(crate) fn compact(args: &CompactArgs) -> Result<(), Failure> {
    args.server.run(async |_, at| {
        let newest = status(at).await?.header.map_or(1, |header| header.revision);
        let revision = args.revision.unwrap_or(newest);
        let request = pb::CompactionRequest {
            revision,
            physical: false,
        };
        let line = match KvClient::new(at.caller()).compact(request).await {
            Err(status) if ApiError::of(&status) == ApiError::Compacted => {
                format!("history before revision {revision} was already compacted")
            }
            response => answer(at, response)
                .map(|_| format!("compacted history before revision {revision}"))?,
        };
        Ok(Report::of_lines(&[line], json!({ "revision": revision })))
    })
}

/// The flags of a command that goes to each member in turn.
#[derive(Args, Debug)]
pub(crate) struct MembersArgs {
    /// Only this member, by name or id [default: all]
    member: Option<String>,
    #[command(flatten)]
    server: ServerArgs,
}

impl MembersArgs {
    /// Runs a request at each member. A failure does not stop the others, but fails the command.
    fn run(
        &self,
        request: impl AsyncFn(&Connection) -> Result<(String, Value), Failure>,
    ) -> Result<(), Failure> {
        self.server.run(async |connector, first| {
            let all = members::list(first).await?;
            let chosen = match &self.member {
                Some(name) => std::slice::from_ref(resolve(&all, name)?),
                None => &all,
            };
            let (mut lines, mut rows, mut errors) = (Vec::new(), Vec::new(), Vec::new());
            for member in chosen {
                let name = name_of(member);
                match async { request(&connect_to(member, connector, first).await?).await }.await {
                    Ok((line, mut row)) => {
                        lines.push(format!("{name}: {line}"));
                        row["name"] = json!(name);
                        rows.push(row);
                    }
                    Err(failure) => errors.push(format!("{name}: {}", failure.text())),
                }
            }
            let report = Report::of_lines(&lines, Value::Array(rows));
            if errors.is_empty() {
                return Ok(report);
            }
            print(&self.server.shown(report))?;
            Err(Failure::Failed(errors.join("; ")))
        })
    }
}

pub(crate) fn defrag(args: &MembersArgs) -> Result<(), Failure> {
    args.run(async |at| {
        let before = status(at).await?.db_size.unsigned_abs();
        let mut client = MaintenanceClient::new(at.caller());
        answer(at, client.defragment(pb::DefragmentRequest {}).await)?;
        let after = status(at).await?.db_size.unsigned_abs();
        let line = format!("defragmented, from {} to {}", size(before), size(after));
        Ok((line, json!({ "bytes_before": before, "bytes": after })))
    })
}

pub(crate) fn hash(args: &MembersArgs) -> Result<(), Failure> {
    // Hashes compare only at one revision: that of the first member.
    let revision = std::cell::Cell::new(0);
    args.run(async |at| {
        let request = pb::HashKvRequest {
            revision: revision.get(),
        };
        let found = answer(
            at,
            MaintenanceClient::new(at.caller()).hash_kv(request).await,
        )?;
        revision.set(found.hash_revision);
        let line = format!("hash {} at revision {}", found.hash, found.hash_revision);
        Ok((
            line,
            json!({ "hash": found.hash, "revision": found.hash_revision }),
        ))
    })
}

/// The flags of `flotilla move-leader`.
#[derive(Args, Debug)]
pub(crate) struct MoveLeaderArgs {
    /// The new leader, by name or id
    member: String,
    #[command(flatten)]
    server: ServerArgs,
}

pub(crate) fn move_leader(args: &MoveLeaderArgs) -> Result<(), Failure> {
    args.server.run(async |connector, first| {
        let all = members::list(first).await?;
        let (target, leader) = (resolve(&all, &args.member)?, status(first).await?.leader);
        let leader = all.iter().find(|member| member.id == leader);
        let leader = leader.ok_or_else(|| {
            Failure::Failed("there is no leader; run `flotilla status`".to_owned())
        })?;
        let at = connect_to(leader, connector, first).await?;
        let request = pb::MoveLeaderRequest {
            target_id: target.id,
        };
        answer(
            &at,
            MaintenanceClient::new(at.caller())
                .move_leader(request)
                .await,
        )?;
        let name = name_of(target);
        Ok(Report::of_lines(
            &[format!("{name} is the leader")],
            json!({ "leader": name }),
        ))
    })
}

/// The flags of `flotilla alarm`.
#[derive(Args, Debug)]
pub(crate) struct AlarmArgs {
    #[command(subcommand)]
    action: AlarmCommand,
}

#[derive(Debug, Subcommand)]
enum AlarmCommand {
    /// List the raised alarms
    List(ServerArgs),
    /// Clear all alarms; one whose cause remains is raised again
    Disarm(ServerArgs),
}

pub(crate) fn alarm(args: &AlarmArgs) -> Result<(), Failure> {
    let (AlarmCommand::List(server) | AlarmCommand::Disarm(server)) = &args.action;
    server.run(async |_, at| {
        let (all, mut client) = (
            members::list(at).await?,
            MaintenanceClient::new(at.caller()),
        );
        let raised = answer(at, client.alarm(pb::AlarmRequest::default()).await)?.alarms;
        let (mut lines, mut rows) = (Vec::new(), Vec::new());
        for one in raised {
            let owner = match all.iter().find(|member| member.id == one.member_id) {
                Some(member) => name_of(member),
                None if one.member_id == 0 => "the cluster".to_owned(),
                None => format!("{:x}", one.member_id),
            };
            let (kind, mut verb) = (one.alarm().as_str_name(), "");
            if let AlarmCommand::Disarm(_) = args.action {
                let (action, member_id, alarm) =
                    (AlarmAction::Deactivate.into(), one.member_id, one.alarm);
                answer(
                    at,
                    client
                        .alarm(pb::AlarmRequest {
                            action,
                            member_id,
                            alarm,
                        })
                        .await,
                )?;
                verb = "cleared ";
            }
            lines.push(format!("{verb}{kind} of {owner}"));
            rows.push(json!({ "alarm": kind, "member": format!("{:x}", one.member_id) }));
        }
        if lines.is_empty() {
            lines.push("no alarm is raised".to_owned());
        }
        Ok(Report::of_lines(&lines, Value::Array(rows)))
    })
}

/// The flags of `flotilla lease`.
#[derive(Args, Debug)]
pub(crate) struct LeaseArgs {
    #[command(subcommand)]
    action: LeaseCommand,
}

#[derive(Debug, Subcommand)]
enum LeaseCommand {
    /// List the ids of all leases
    List(ServerArgs),
    /// Create a lease, and print its id; `flotilla put --lease` attaches keys to it
    Grant {
        /// Its time to live
        #[arg(value_parser = clap::value_parser!(i64).range(1..))]
        seconds: i64,
        #[command(flatten)]
        server: ServerArgs,
    },
    /// Show the remaining time and the keys of a lease
    Get(OneLease),
    /// Restart the time to live of a lease
    Renew(OneLease),
    /// End a lease, and delete its keys
    Revoke(OneLease),
}

#[derive(Args, Debug)]
struct OneLease {
    /// The lease's hexadecimal id
    #[arg(value_parser = flotilla_cli_data::keys::lease_id)]
    id: i64,
    #[command(flatten)]
    server: ServerArgs,
}

pub(crate) fn lease(args: &LeaseArgs) -> Result<(), Failure> {
    use LeaseCommand::{Get, Grant, List, Renew, Revoke};
    let server = match &args.action {
        List(server) | Grant { server, .. } => server,
        Get(one) | Renew(one) | Revoke(one) => &one.server,
    };
    let hex = |id: i64| format!("{id:016x}");
    let gone = |id| Failure::Failed(format!("the lease {} has ended, or never existed", hex(id)));
    server.run(async |_, at| {
        let mut client = LeaseClient::new(at.caller()).max_decoding_message_size(usize::MAX);
        let (lines, json) = match args.action {
            List(_) => {
                let all = answer(at, client.lease_leases(pb::LeaseLeasesRequest {}).await)?;
                let ids: Vec<_> = all.leases.iter().map(|one| hex(one.id)).collect();
                (ids.clone(), json!(ids))
            }
            Grant { seconds: ttl, .. } => {
                let granted = answer(at, client.lease_grant(pb::LeaseGrantRequest { ttl, id: 0 }).await)?;
                (vec![hex(granted.id)], json!({ "id": hex(granted.id), "ttl": granted.ttl }))
            }
            Get(OneLease { id, .. }) => {
                let request = pb::LeaseTimeToLiveRequest { id, keys: true };
                let found = Some(answer(at, client.lease_time_to_live(request).await)?);
                let found = found.filter(|found| found.ttl >= 0).ok_or_else(|| gone(id))?;
                let keys: Vec<_> = found.keys.iter().map(|key| escaped(key).to_string()).collect();
                let json = json!({ "id": hex(id), "ttl": found.granted_ttl, "remaining": found.ttl, "keys": keys });
                let left = format!("{} of {} s remain", found.ttl, found.granted_ttl);
                ([vec![left], keys].concat(), json)
            }
            Renew(OneLease { id, .. }) => {
                let request = tokio_stream::once(pb::LeaseKeepAliveRequest { id });
                let mut responses = answer(at, client.lease_keep_alive(request).await)?;
                let renewed = responses.message().await.map_err(|status| at.failed(&status))?;
                let ttl = renewed.filter(|one| one.ttl > 0).ok_or_else(|| gone(id))?.ttl;
                (vec![format!("{ttl} s remain")], json!({ "id": hex(id), "remaining": ttl }))
            }
            Revoke(OneLease { id, .. }) => {
                answer(at, client.lease_revoke(pb::LeaseRevokeRequest { id }).await)?;
                (vec![format!("revoked {}", hex(id))], json!({ "id": hex(id) }))
            }
        };
        Ok(Report::of_lines(&lines, json))
    })
}
