//! Keeps this member's zone in the range directory equal to the one that it was started with.
//!
//! A member with a zone starts the directory even before the first ranged keyspace. So that keyspace is placed by zones from the start,
//! and the health rules know the zones of a cluster without any.

use std::sync::Arc;
use std::time::Duration;

use tracing::{info, warn};

use super::Placement;
use crate::ranged::Shared;
use crate::ranged::map::{self, Map};

/// Between two attempts: the first pause, which doubles, and the longest.
const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);

fn is_recorded(ranges: &Shared, map: &Map) -> bool {
    map.zones.get(&ranges.me).map(String::as_str) == ranges.disk.member.zone()
}

/// Starts to record the zone, unless the directory has it.
pub(in crate::ranged) fn wish(placement: &Arc<Placement>, map: &Map) {
    let ranges = &placement.shared;
    if !is_recorded(ranges, map) && !ranges.disk.member.is_read_only() {
        placement.wish(&placement.tasks.zoning, run);
    }
}

async fn run(placement: Arc<Placement>) {
    while placement.tasks.zoning.next_round() {
        let (mut pause, mut logged) = (PAUSE, String::new());
        while let Err(reason) = placement.record_zone().await {
            // The first attempts usually fail, because the other members are still starting.
            if pause == PAUSE_MAX && reason != logged {
                warn!(reason, "cannot record this member's zone yet; retrying");
                logged = reason;
            }
            if !placement.shared.runtime.sleep(pause).await {
                return;
            }
            pause = (2 * pause).min(PAUSE_MAX);
        }
    }
}

impl Placement {
    async fn record_zone(&self) -> Result<(), String> {
        let map = self
            .shared
            .fresh()
            .await
            .map_err(|error| error.to_string())?;
        if is_recorded(&self.shared, &map) {
            return Ok(());
        }
        let (client, zone) = (self.shared.client(None), self.shared.disk.member.zone());
        self.shared
            .begin_map(&client)
            .await
            .map_err(|error| error.to_string())?;
        let recorded = self
            .shared
            .commit(&client, vec![map::set_zone(self.shared.me, zone)]);
        recorded.await.map_err(|error| error.to_string())?;
        info!(zone, "recorded this member's zone");
        Ok(())
    }
}
