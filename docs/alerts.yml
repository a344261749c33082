# Prometheus alerting rules for Flotilla, generated from the servers' own rule table. docs/reference/alerts.md explains each
# rule. A server reports an alert only after its condition has held long enough, so those rules need no `for` clause.
groups:
  - name: flotilla
    rules:
      - alert: FlotillaIsNotSeen
        expr: absent(flotilla_build_info)
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: Prometheus cannot scrape any Flotilla server
      - alert: FlotillaServerIsDown
        expr: up == 0 and on (job, instance) max_over_time(flotilla_build_info[7d])
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: Prometheus cannot scrape a Flotilla server that it scraped in the last seven days
      - alert: FlotillaClusterIsDown
        expr: max without (instance) (up and on (job, instance) max_over_time(flotilla_build_info[7d])) == 0
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: Prometheus cannot scrape any Flotilla server with these labels
      - alert: FlotillaMemberSilent
        expr: max without (instance) (flotilla_alert_active{alert="member-silent", level="warning"}) > 0
        labels:
          severity: warning
        annotations:
          summary: A member is unreachable
          description: "a member sends no health report, or messages do not reach it. Run `flotilla status` for details and advice."
      - alert: FlotillaMajorityLost
        expr: max without (instance) (flotilla_alert_active{alert="majority-lost", level="critical"}) > 0
        labels:
          severity: critical
        annotations:
          summary: The majority is lost
          description: "fewer than a majority of the voters are reachable. Run `flotilla status` for details and advice."
      - alert: FlotillaNoLeader
        expr: max without (instance) (flotilla_alert_active{alert="no-leader", level="critical"}) > 0
        labels:
          severity: critical
        annotations:
          summary: A keyspace has no leader
          description: "a keyspace or a range has no leader. Run `flotilla status` for details and advice."
      - alert: FlotillaLeaderChanges
        expr: max without (instance) (flotilla_alert_active{alert="leader-changes", level="warning"}) > 0
        labels:
          severity: warning
        annotations:
          summary: The leader changes often
          description: "4 leader changes in 15 minutes. Run `flotilla status` for details and advice."
      - alert: FlotillaCallsFailed
        expr: max without (instance) (flotilla_alert_active{alert="calls-failed", level="warning"}) > 0
        labels:
          severity: warning
        annotations:
          summary: Requests are failing
          description: "more than 1 % of the requests to a method fail. Run `flotilla status` for details and advice."
      - alert: FlotillaCallsFailedCritical
        expr: max without (instance) (flotilla_alert_active{alert="calls-failed", level="critical"}) > 0
        labels:
          severity: critical
        annotations:
          summary: Requests are failing
          description: "more than 5 % of the requests to a method fail. Run `flotilla status` for details and advice."
      - alert: FlotillaCallsSlow
        expr: max without (instance) (flotilla_alert_active{alert="calls-slow", level="critical"}) > 0
        labels:
          severity: critical
        annotations:
          summary: Requests are slow
          description: "the p99 latency of a method is above 150 ms. Run `flotilla status` for details and advice."
      - alert: FlotillaMembersFar
        expr: max without (instance) (flotilla_alert_active{alert="members-far", level="warning"}) > 0
        labels:
          severity: warning
        annotations:
          summary: Network latency between members is high
          description: "the p99 round-trip time is above 150 ms. Run `flotilla status` for details and advice."
      - alert: FlotillaProposalsFailed
        expr: max without (instance) (flotilla_alert_active{alert="proposals-failed", level="warning"}) > 0
        labels:
          severity: warning
        annotations:
          summary: Write proposals are failing
          description: "more than 5 proposals per second fail, averaged over 15 minutes. Run `flotilla status` for details and advice."
      - alert: FlotillaSyncSlow
        expr: max without (instance) (flotilla_alert_active{alert="sync-slow", level="warning"}) > 0
        labels:
          severity: warning
        annotations:
          summary: The log disk is slow
          description: "the p99 of log syncs is above 0.5 s. Run `flotilla status` for details and advice."
      - alert: FlotillaSyncSlowCritical
        expr: max without (instance) (flotilla_alert_active{alert="sync-slow", level="critical"}) > 0
        labels:
          severity: critical
        annotations:
          summary: The log disk is slow
          description: "the p99 of log syncs is above 1 s. Run `flotilla status` for details and advice."
      - alert: FlotillaFlushSlow
        expr: max without (instance) (flotilla_alert_active{alert="flush-slow", level="warning"}) > 0
        labels:
          severity: warning
        annotations:
          summary: The data disk is slow
          description: "the p99 of engine flushes is above 0.25 s. Run `flotilla status` for details and advice."
      - alert: FlotillaQuotaNear
        expr: max without (instance) (flotilla_alert_active{alert="quota-near", level="critical"}) > 0
        labels:
          severity: critical
        annotations:
          summary: The quota is nearly full
          description: "a keyspace uses more than 95 % of its quota. Run `flotilla status` for details and advice."
      - alert: FlotillaQuotaSoon
        expr: max without (instance) (flotilla_alert_active{alert="quota-soon", level="warning"}) > 0
        labels:
          severity: warning
        annotations:
          summary: The quota will be full soon
          description: "at the growth rate of the last 4 hours, a quota will be full within 4 hours. Run `flotilla status` for details and advice."
      - alert: FlotillaSpaceUnused
        expr: max without (instance) (flotilla_alert_active{alert="space-unused", level="warning"}) > 0
        labels:
          severity: warning
        annotations:
          summary: Much allocated space is unused
          description: "a keyspace uses less than half of its allocated space, and more than 100 MB. Run `flotilla status` for details and advice."
      - alert: FlotillaAlarm
        expr: max without (instance) (flotilla_alert_active{alert="alarm", level="critical"}) > 0
        labels:
          severity: critical
        annotations:
          summary: An alarm is raised
          description: "NOSPACE or CORRUPT is raised. Run `flotilla status` for details and advice."
      - alert: FlotillaLinkBroken
        expr: max without (instance) (flotilla_alert_active{alert="link-broken", level="warning"}) > 0
        labels:
          severity: warning
        annotations:
          summary: A link between members is broken
          description: "the link between two running members has been down, or has kept stalling, for 3 s. Run `flotilla status` for details and advice."
      - alert: FlotillaMemberBehind
        expr: max without (instance) (flotilla_alert_active{alert="member-behind", level="warning"}) > 0
        labels:
          severity: warning
        annotations:
          summary: A member is behind
          description: "a follower is 5,000 entries behind and is not catching up. Run `flotilla status` for details and advice."
      - alert: FlotillaReplicasMissing
        expr: max without (instance) (flotilla_alert_active{alert="replicas-missing", level="warning"}) > 0
        labels:
          severity: warning
        annotations:
          summary: Replicas are missing
          description: "a keyspace or a range has fewer voting replicas than it should. Run `flotilla status` for details and advice."
      - alert: FlotillaRestoreIncomplete
        expr: max without (instance) (flotilla_alert_active{alert="restore-incomplete", level="critical"}) > 0
        labels:
          severity: critical
        annotations:
          summary: A restored cluster lacks keyspaces
          description: "the cluster was restored from a backup, and `flotilla backup restore --finish` has not completed. Run `flotilla status` for details and advice."
      - alert: FlotillaRestoreUnfinished
        expr: max without (instance) (flotilla_alert_active{alert="restore-unfinished", level="warning"}) > 0
        labels:
          severity: warning
        annotations:
          summary: A restore is in progress
          description: "a ranged keyspace is being restored, or its restore was interrupted. Run `flotilla status` for details and advice."
      - alert: FlotillaQuotaFull
        expr: max without (instance) (flotilla_alert_active{alert="quota-full", level="critical"}) > 0
        labels:
          severity: critical
        annotations:
          summary: A ranged keyspace is full
          description: "a ranged keyspace or a SQL database has reached its quota. Run `flotilla status` for details and advice."
      - alert: FlotillaReplicaCorrupt
        expr: max without (instance) (flotilla_alert_active{alert="replica-corrupt", level="critical"}) > 0
        labels:
          severity: critical
        annotations:
          summary: The replicas of a range differ
          description: "a corruption check has found different data in the replicas of a range. Run `flotilla status` for details and advice."
      - alert: FlotillaTableDamaged
        expr: max without (instance) (flotilla_alert_active{alert="table-damaged", level="critical"}) > 0
        labels:
          severity: critical
        annotations:
          summary: A table of the storage engine is damaged
          description: "a read has found damage in a table that is still in use. Run `flotilla status` for details and advice."
      - alert: FlotillaZoneVital
        expr: max without (instance) (flotilla_alert_active{alert="zone-vital", level="warning"}) > 0
        labels:
          severity: warning
        annotations:
          summary: The cluster depends on one zone
          description: "the cluster or a range has no majority without one of several zones. Run `flotilla status` for details and advice."
      - alert: FlotillaSnapshotFails
        expr: max without (instance) (flotilla_alert_active{alert="snapshot-fails", level="critical"}) > 0
        labels:
          severity: critical
        annotations:
          summary: Snapshot transfers are failing
          description: "three snapshots in a row fail to reach a member, or the log advances faster than the member installs them. Run `flotilla status` for details and advice."
      - alert: FlotillaCertificateEnds
        expr: max without (instance) (flotilla_alert_active{alert="certificate-ends", level="warning"}) > 0
        labels:
          severity: warning
        annotations:
          summary: A certificate is expiring
          description: "a certificate or a trusted CA expires within 21 days. Run `flotilla status` for details and advice."
      - alert: FlotillaCertificateEndsCritical
        expr: max without (instance) (flotilla_alert_active{alert="certificate-ends", level="critical"}) > 0
        labels:
          severity: critical
        annotations:
          summary: A certificate is expiring
          description: "a certificate or a trusted CA expires within 3 days. Run `flotilla status` for details and advice."
      - alert: FlotillaBackupOld
        expr: max without (instance) (flotilla_alert_active{alert="backup-old", level="warning"}) > 0
        labels:
          severity: warning
        annotations:
          summary: There is no recent backup
          description: "a keyspace's last backup is older than --backup-expected-every. Run `flotilla status` for details and advice."
      - alert: FlotillaWatcherBehind
        expr: max without (instance) (flotilla_alert_active{alert="watcher-behind", level="warning"}) > 0
        labels:
          severity: warning
        annotations:
          summary: A watcher is behind
          description: "a watch is 10,000 revisions behind. Run `flotilla status` for details and advice."
      - alert: FlotillaDiskNearFull
        expr: max without (instance) (flotilla_alert_active{alert="disk-near-full", level="critical"}) > 0
        labels:
          severity: critical
        annotations:
          summary: The disk is nearly full
          description: "less than 10 % or less than 1 GiB is free. Run `flotilla status` for details and advice."
      - alert: FlotillaRepairing
        expr: max without (instance) (flotilla_alert_active{alert="repairing", level="warning"}) > 0
        labels:
          severity: warning
        annotations:
          summary: A member is being repaired
          description: "a member is restoring its log or its state from the other members. Run `flotilla status` for details and advice."
      - alert: FlotillaVersionsDiffer
        expr: max without (instance) (flotilla_alert_active{alert="versions-differ", level="warning"}) > 0
        labels:
          severity: warning
        annotations:
          summary: Members run different versions
          description: "members run different versions. Run `flotilla status` for details and advice."
      - alert: FlotillaAddressDiffers
        expr: max without (instance) (flotilla_alert_active{alert="address-differs", level="warning"}) > 0
        labels:
          severity: warning
        annotations:
          summary: A member has moved
          description: "a member advertises other peer URLs than the cluster lists. Run `flotilla status` for details and advice."
      - alert: FlotillaSettingsDiffer
        expr: max without (instance) (flotilla_alert_active{alert="settings-differ", level="warning"}) > 0
        labels:
          severity: warning
        annotations:
          summary: Members have different settings
          description: "members differ in their heartbeat interval, election timeout or retention of history. Run `flotilla status` for details and advice."
