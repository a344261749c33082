# Alerts of Flotilla for Prometheus, written from the table by which servers judge: docs/ALERTS.md explains each. The servers have waited for the
# time of each condition already, so that these rules wait no longer.
groups:
  - name: flotilla
    rules:
      - alert: FlotillaIsNotSeen
        expr: absent(flotilla_build_info)
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: No server of Flotilla can be asked for its metrics
      - alert: FlotillaMemberSilent
        expr: max without (instance) (flotilla_alert_active{alert="member-silent", level="warning"}) > 0
        labels:
          severity: warning
        annotations:
          summary: A member does not answer
          description: "a member sends no report, or messages do not reach it. `flotilla status` says more, and what to do."
      - alert: FlotillaMajorityLost
        expr: max without (instance) (flotilla_alert_active{alert="majority-lost", level="critical"}) > 0
        labels:
          severity: critical
        annotations:
          summary: The majority is lost
          description: "fewer than a majority of the voters answer. `flotilla status` says more, and what to do."
      - alert: FlotillaNoLeader
        expr: max without (instance) (flotilla_alert_active{alert="no-leader", level="critical"}) > 0
        labels:
          severity: critical
        annotations:
          summary: A keyspace has no leader
          description: "a keyspace or a range has no leader. `flotilla status` says more, and what to do."
      - alert: FlotillaLeaderChanges
        expr: max without (instance) (flotilla_alert_active{alert="leader-changes", level="warning"}) > 0
        labels:
          severity: warning
        annotations:
          summary: The leader changes often
          description: "4 changes in 15 minutes. `flotilla status` says more, and what to do."
      - alert: FlotillaCallsFailed
        expr: max without (instance) (flotilla_alert_active{alert="calls-failed", level="warning"}) > 0
        labels:
          severity: warning
        annotations:
          summary: Calls fail
          description: "more than 1 % of a method's calls fail. `flotilla status` says more, and what to do."
      - alert: FlotillaCallsFailedCritical
        expr: max without (instance) (flotilla_alert_active{alert="calls-failed", level="critical"}) > 0
        labels:
          severity: critical
        annotations:
          summary: Calls fail
          description: "more than 5 % of a method's calls fail. `flotilla status` says more, and what to do."
      - alert: FlotillaCallsSlow
        expr: max without (instance) (flotilla_alert_active{alert="calls-slow", level="critical"}) > 0
        labels:
          severity: critical
        annotations:
          summary: Calls are slow
          description: "1 of 100 calls of a method takes more than 150 ms. `flotilla status` says more, and what to do."
      - alert: FlotillaMembersFar
        expr: max without (instance) (flotilla_alert_active{alert="members-far", level="warning"}) > 0
        labels:
          severity: warning
        annotations:
          summary: Members are far from each other
          description: "1 of 100 round trips takes more than 150 ms. `flotilla status` says more, and what to do."
      - alert: FlotillaProposalsFailed
        expr: max without (instance) (flotilla_alert_active{alert="proposals-failed", level="warning"}) > 0
        labels:
          severity: warning
        annotations:
          summary: Writes get no outcome
          description: "more than 5 a second over 15 minutes. `flotilla status` says more, and what to do."
      - alert: FlotillaSyncSlow
        expr: max without (instance) (flotilla_alert_active{alert="sync-slow", level="warning"}) > 0
        labels:
          severity: warning
        annotations:
          summary: The disk of the log is slow
          description: "1 of 100 syncs of the log takes more than 0.5 s. `flotilla status` says more, and what to do."
      - alert: FlotillaSyncSlowCritical
        expr: max without (instance) (flotilla_alert_active{alert="sync-slow", level="critical"}) > 0
        labels:
          severity: critical
        annotations:
          summary: The disk of the log is slow
          description: "1 of 100 syncs of the log takes more than 1 s. `flotilla status` says more, and what to do."
      - alert: FlotillaFlushSlow
        expr: max without (instance) (flotilla_alert_active{alert="flush-slow", level="warning"}) > 0
        labels:
          severity: warning
        annotations:
          summary: The disk of the data is slow
          description: "1 of 100 flushes of the engine takes more than 0.25 s. `flotilla status` says more, and what to do."
      - alert: FlotillaQuotaNear
        expr: max without (instance) (flotilla_alert_active{alert="quota-near", level="critical"}) > 0
        labels:
          severity: critical
        annotations:
          summary: The quota is nearly full
          description: "a keyspace takes more than 95 % of its quota. `flotilla status` says more, and what to do."
      - alert: FlotillaQuotaSoon
        expr: max without (instance) (flotilla_alert_active{alert="quota-soon", level="warning"}) > 0
        labels:
          severity: warning
        annotations:
          summary: The quota will be full soon
          description: "as in the last 4 hours, a quota is full within 4 hours. `flotilla status` says more, and what to do."
      - alert: FlotillaSpaceUnused
        expr: max without (instance) (flotilla_alert_active{alert="space-unused", level="warning"}) > 0
        labels:
          severity: warning
        annotations:
          summary: Much space is unused
          description: "less than half is in use, and that is above 100 MB. `flotilla status` says more, and what to do."
      - alert: FlotillaAlarm
        expr: max without (instance) (flotilla_alert_active{alert="alarm", level="critical"}) > 0
        labels:
          severity: critical
        annotations:
          summary: An alarm is raised
          description: "NOSPACE or CORRUPT is raised. `flotilla status` says more, and what to do."
      - alert: FlotillaMemberBehind
        expr: max without (instance) (flotilla_alert_active{alert="member-behind", level="warning"}) > 0
        labels:
          severity: warning
        annotations:
          summary: A member is behind
          description: "a follower lacks 5,000 entries and does not catch up. `flotilla status` says more, and what to do."
      - alert: FlotillaSnapshotFails
        expr: max without (instance) (flotilla_alert_active{alert="snapshot-fails", level="critical"}) > 0
        labels:
          severity: critical
        annotations:
          summary: Snapshots do not get through
          description: "three snapshots in a row do not get to a member, or the log goes on faster than it takes them. `flotilla status` says more, and what to do."
      - alert: FlotillaCertificateEnds
        expr: max without (instance) (flotilla_alert_active{alert="certificate-ends", level="warning"}) > 0
        labels:
          severity: warning
        annotations:
          summary: A certificate ends
          description: "a certificate ends in 21 days. `flotilla status` says more, and what to do."
      - alert: FlotillaCertificateEndsCritical
        expr: max without (instance) (flotilla_alert_active{alert="certificate-ends", level="critical"}) > 0
        labels:
          severity: critical
        annotations:
          summary: A certificate ends
          description: "a certificate ends in 3 days. `flotilla status` says more, and what to do."
      - alert: FlotillaBackupOld
        expr: max without (instance) (flotilla_alert_active{alert="backup-old", level="warning"}) > 0
        labels:
          severity: warning
        annotations:
          summary: There is no recent backup
          description: "no backup was completed for --backup-expected-every. `flotilla status` says more, and what to do."
      - alert: FlotillaWatcherBehind
        expr: max without (instance) (flotilla_alert_active{alert="watcher-behind", level="warning"}) > 0
        labels:
          severity: warning
        annotations:
          summary: A watcher is behind
          description: "a watch is 10,000 revisions behind. `flotilla status` says more, and what to do."
      - alert: FlotillaDiskNearFull
        expr: max without (instance) (flotilla_alert_active{alert="disk-near-full", level="critical"}) > 0
        labels:
          severity: critical
        annotations:
          summary: The disk is nearly full
          description: "less than 10 %, or 1 GiB, is free. `flotilla status` says more, and what to do."
      - alert: FlotillaRepairing
        expr: max without (instance) (flotilla_alert_active{alert="repairing", level="warning"}) > 0
        labels:
          severity: warning
        annotations:
          summary: A member is being repaired
          description: "a log or a state is being taken from the other members. `flotilla status` says more, and what to do."
      - alert: FlotillaVersionsDiffer
        expr: max without (instance) (flotilla_alert_active{alert="versions-differ", level="warning"}) > 0
        labels:
          severity: warning
        annotations:
          summary: Members run different versions
          description: "members run different versions. `flotilla status` says more, and what to do."
