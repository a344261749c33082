//! One member's own view: two calls, and its pages of metrics and health.

use flotilla_cli_common::connect::{Connector, explain};
use flotilla_cli_common::http::page;
use flotilla_etcd::pb::etcdserverpb as pb;
use multiraft::tls;
use pb::cluster_client::ClusterClient;
use pb::maintenance_client::MaintenanceClient;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::failure::chain;
use crate::user::log_in;

/// The verdict, without a read that waits for a leader.
const HEALTH: &str = "/health?detail&serializable=true";

/// What a member says.
#[derive(Default)]
pub(super) struct Answer {
    pub(super) status: pb::StatusResponse,
    pub(super) members: Vec<pb::Member>,
    pub(super) figures: Figures,
    /// Its verdict on the whole cluster; none of a server that has none.
    pub(super) health: Option<Health>,
}

/// What a member says of its cluster. What it does not say is empty.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Health {
    pub(super) overall: String,
    pub(super) verdict: String,
    pub(super) effect: String,
    pub(super) may_fail: usize,
    pub(super) voters: usize,
    /// About the configuration files of this member alone.
    pub(super) configuration_warnings: Vec<String>,
    /// Its listeners that need no credentials although some access control is on.
    pub(super) open_listeners: Vec<String>,
    pub(super) active_alerts: Vec<Alert>,
    pub(super) members: Vec<Seen>,
}

impl Health {
    pub(super) fn of(&self, member: &pb::Member) -> Option<&Seen> {
        let id = format!("{:x}", member.id);
        self.members.iter().find(|seen| seen.id == id)
    }
}

/// Something that somebody should look at.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Alert {
    pub(super) name: String,
    pub(super) level: String,
    pub(super) since: u64,
    pub(super) subject: String,
    pub(super) what: String,
    pub(super) effect: String,
    pub(super) advice: String,
    pub(super) command: String,
}

/// A member, as another one knows it.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Seen {
    pub(super) id: String,
    pub(super) role: String,
    /// Whole seconds since its last health report.
    pub(super) age: Option<u64>,
    pub(super) behind: Option<u64>,
    pub(super) disk_free_bytes: Option<u64>,
}

/// From the page of metrics; a server that does not show them leaves them out.
#[derive(Default)]
pub(super) struct Figures {
    /// Seconds that a sync of the log took in the last minute: half of them less, and 99 in 100.
    pub(super) fsync_p50: Option<f64>,
    pub(super) fsync_p99: Option<f64>,
    /// The version of flotilla.
    pub(super) version: Option<String>,
}

impl Answer {
    pub(super) fn member(&self) -> u64 {
        self.status.header.map_or(0, |header| header.member_id)
    }

    pub(super) fn cluster(&self) -> u64 {
        self.status.header.map_or(0, |header| header.cluster_id)
    }
}

/// Asks who serves at a URL.
pub(super) async fn ask(url: &str, access: &Connector) -> Result<Answer, String> {
    let patience = access.timeout;
    let answer = timeout(patience, call(url, access)).await;
    answer
        .unwrap_or_else(|_| Err(format!("no answer in {} s", patience.as_secs())))
        .map_err(|error| format!("{url}: {error}"))
}

/// Asks a member at the first of its URLs that answers.
pub(super) async fn ask_first(
    id: u64,
    urls: Vec<String>,
    access: &Connector,
) -> Result<(String, Answer), String> {
    let mut errors = Vec::new();
    for url in urls {
        match ask(&url, access).await {
            Ok(answer) if answer.member() == id => return Ok((url, answer)),
            Ok(answer) => errors.push(format!("{url}: member {:x} answers", answer.member())),
            Err(error) => errors.push(error),
        }
    }
    if errors.is_empty() {
        return Err("it has not published its client URLs yet".to_owned());
    }
    Err(errors.join("; "))
}

async fn call(url: &str, access: &Connector) -> Result<Answer, String> {
    let tls = access.tls.as_ref();
    let channel = tls::connect_url(url, tls, |endpoint| endpoint).await;
    let channel = channel.map_err(|error| chain(&error))?;
    let token = log_in(&channel, access.user.as_ref()).await;
    let token = token.map_err(|status| explain(&status))?;
    let status = MaintenanceClient::with_interceptor(channel.clone(), token.clone())
        .status(pb::StatusRequest {})
        .await
        .map_err(|status| explain(&status))?
        .into_inner();
    // Also without a leader.
    let request = pb::MemberListRequest {
        linearizable: false,
    };
    let members = match ClusterClient::with_interceptor(channel, token)
        .member_list(request)
        .await
    {
        Ok(list) => list.into_inner().members,
        // Learners do not say who the others are; whoever votes does.
        Err(_) if status.is_learner => Vec::new(),
        Err(status) => return Err(explain(&status)),
    };
    let figures = page(url, "/metrics", tls).await.as_deref().map(figures);
    let health = page(url, HEALTH, tls).await;
    Ok(Answer {
        status,
        members,
        figures: figures.unwrap_or_default(),
        health: health
            .and_then(|page| serde_json::from_str(&page).ok())
            .filter(|health: &Health| !health.overall.is_empty()),
    })
}

/// What happened, as a member has it: a line of JSON for each event.
pub(super) async fn events(url: &str, access: &Connector) -> Option<String> {
    let asked = page(url, "/health?events", access.tls.as_ref());
    timeout(access.timeout, asked).await.ok()?
}

fn figures(page: &str) -> Figures {
    let quantile = |quantile: &str| {
        let name = format!("flotilla_disk_wal_fsync_recent_seconds{{quantile=\"{quantile}\"}} ");
        page.lines()
            .find_map(|line| line.strip_prefix(&name)?.trim().parse().ok())
    };
    let version = page
        .lines()
        .find_map(|line| line.strip_prefix("flotilla_build_info{version=\""))
        .and_then(|rest| rest.split('"').next());
    Figures {
        fsync_p50: quantile("0.5"),
        fsync_p99: quantile("0.99"),
        version: version.map(str::to_owned),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_are_read_where_they_are() {
        let page = "# HELP x\nflotilla_build_info{version=\"1.2.3\"} 1\n\
                    flotilla_disk_wal_fsync_recent_seconds{quantile=\"0.5\"} 0.00012\n\
                    flotilla_disk_wal_fsync_recent_seconds{quantile=\"0.99\"} 0.0043\n";
        let found = figures(page);
        assert_eq!(found.version.as_deref(), Some("1.2.3"));
        assert_eq!(
            (found.fsync_p50, found.fsync_p99),
            (Some(0.00012), Some(0.0043))
        );
        let found = figures("process_open_fds 9\n");
        assert_eq!((found.version, found.fsync_p50), (None, None));
    }
}
