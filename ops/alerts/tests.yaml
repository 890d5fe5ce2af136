# Unit tests of the alert rules, run by promtool. Each alert must fire, and be silent before and after.
rule_files: [ostraka.yaml]
evaluation_interval: 2m  # half the work of 1m
tests:
  # m drives fail, one after the other, and then come back.
  - interval: 1m
    input_series:
      - {series: 'ostraka_remaining_tolerance{job="s",instance="a"}', values: '2x20 1x30 0x36 2x60'}
      - {series: 'ostraka_remaining_tolerance{job="s",instance="b"}', values: '2x20 1x30 0x36 2x60'}
      - {series: 'ostraka_scheme_shards{job="s",instance="a",kind="parity"}', values: '2x140'}
      - {series: 'ostraka_scheme_shards{job="s",instance="a",kind="data"}', values: '4x140'}
      - {series: 'ostraka_remaining_tolerance{job="one-drive",instance="a"}', values: '0x140'}
      - {series: 'ostraka_scheme_shards{job="one-drive",instance="a",kind="parity"}', values: '0x140'}
      - {series: 'ostraka_scheme_shards{job="one-drive",instance="a",kind="data"}', values: '1x140'}
    alert_rule_test:
      - {eval_time: 20m, alertname: OstrakaToleranceReduced}
      - eval_time: 45m
        alertname: OstrakaToleranceReduced
        exp_alerts:
          - exp_labels: {job: 's', severity: 'warning'}
            exp_annotations:
              summary: 's: redundancy is reduced (drive failures still tolerated: 1)'
              runbook_url: ops/runbooks/OstrakaToleranceReduced.md
      - {eval_time: 45m, alertname: OstrakaToleranceGone}
      - eval_time: 86m
        alertname: OstrakaToleranceGone
        exp_alerts:
          - exp_labels: {job: 's', severity: 'critical'}
            exp_annotations:
              summary: 's: one more drive failure may lose data'
              runbook_url: ops/runbooks/OstrakaToleranceGone.md
      - {eval_time: 90m, alertname: OstrakaToleranceGone}
      - {eval_time: 90m, alertname: OstrakaToleranceReduced}
  # Three of the drives that hold an object are lost, then one of them returns.
  - interval: 1m
    input_series:
      - {series: 'ostraka_stored_blobs{job="s",instance="a",tolerance="lost"}', values: '0x10 7x20 0x20'}
      - {series: 'ostraka_stored_blobs{job="s",instance="b",tolerance="lost"}', values: '0x10 7x20 0x20'}
      - {series: 'ostraka_stored_blobs{job="s",instance="a",tolerance="0"}', values: '5x10 3x20 5x20'}
    alert_rule_test:
      - {eval_time: 10m, alertname: OstrakaDataUnreadable}
      - eval_time: 20m
        alertname: OstrakaDataUnreadable
        exp_alerts:
          - exp_labels: {job: 's', severity: 'critical'}
            exp_annotations:
              summary: 's: some objects cannot be read'
              runbook_url: ops/runbooks/OstrakaDataUnreadable.md
      - {eval_time: 40m, alertname: OstrakaDataUnreadable}
  # The alert also fires if Prometheus has never seen a higher tolerance.
  - interval: 1m
    input_series:
      - {series: 'ostraka_remaining_tolerance{job="s",instance="a"}', values: '0x40'}
      - {series: 'ostraka_scheme_shards{job="s",instance="a",kind="parity"}', values: '2x40'}
    alert_rule_test:
      - eval_time: 34m
        alertname: OstrakaToleranceGone
        exp_alerts:
          - exp_labels: {job: 's', severity: 'critical'}
            exp_annotations:
              summary: 's: one more drive failure may lose data'
              runbook_url: ops/runbooks/OstrakaToleranceGone.md
  # Three machines restart one after the other, five minutes each. Nobody is paged.
  - interval: 1m
    input_series:
      - {series: 'ostraka_remaining_tolerance{job="s",instance="a"}', values: '2x40 0x4 2 0x4 2 0x4 2x20'}
      - {series: 'ostraka_scheme_shards{job="s",instance="a",kind="parity"}', values: '2x80'}
      - {series: 'ostraka_health_problems{job="s",instance="a",problem="no_redundancy_left",severity="warning"}', values: '0x40 1x4 0 1x4 0 1x4 0x20'}
      - {series: 'ostraka_health_problems{job="s",instance="a",problem="no_redundancy_left",severity="critical"}', values: '0x80'}
      - {series: 'ostraka_health_problems{job="s",instance="a",problem="etcd_member_down",severity="warning"}', values: '0x40 1x16 0x20'}
      - {series: 'ostraka_tolerance{job="s",instance="a",domain="etcd_members"}', values: '1x40 0x16 1x20'}
      - {series: 'etcd_server_has_leader{job="s",instance="e1"}', values: '1x40 0x4 1x40'}
      - {series: 'etcd_server_has_leader{job="s",instance="e2"}', values: '1x80'}
      - {series: 'ostraka_requests_inflight{job="s",instance="a"}', values: '0x80'}
    alert_rule_test:
      - {eval_time: 44m, alertname: OstrakaToleranceGone}
      - {eval_time: 44m, alertname: OstrakaEtcdNoLeader}
      - {eval_time: 44m, alertname: OstrakaEtcdQuorumAtRisk}
      - {eval_time: 56m, alertname: OstrakaToleranceGone}
      - {eval_time: 56m, alertname: OstrakaEtcdNoLeader}
      - {eval_time: 56m, alertname: OstrakaEtcdQuorumAtRisk}
  # One of three machines stays down. After ten minutes the store rates that critical.
  - interval: 1m
    input_series:
      - {series: 'ostraka_remaining_tolerance{job="s",instance="a"}', values: '2x10 0x50 2x10'}
      - {series: 'ostraka_scheme_shards{job="s",instance="a",kind="parity"}', values: '2x70'}
      - {series: 'ostraka_health_problems{job="s",instance="a",problem="no_redundancy_left",severity="critical"}', values: '0x20 1x40 0x10'}
      - {series: 'ostraka_health_problems{job="s",instance="a",problem="etcd_member_down",severity="warning"}', values: '0x10 1x50 0x10'}
      - {series: 'ostraka_tolerance{job="s",instance="a",domain="etcd_members"}', values: '1x10 0x50 1x10'}
    alert_rule_test:
      - {eval_time: 20m, alertname: OstrakaToleranceGone}
      - eval_time: 24m
        alertname: OstrakaToleranceGone
        exp_alerts:
          - exp_labels: {job: 's', severity: 'critical'}
            exp_annotations:
              summary: 's: one more drive failure may lose data'
              runbook_url: ops/runbooks/OstrakaToleranceGone.md
      - {eval_time: 66m, alertname: OstrakaToleranceGone}
      - {eval_time: 14m, alertname: OstrakaEtcdMemberDown}
      - eval_time: 20m
        alertname: OstrakaEtcdMemberDown
        exp_alerts:
          - exp_labels: {job: 's', severity: 'warning'}
            exp_annotations:
              summary: 's: an etcd member is down or unreachable'
              runbook_url: ops/runbooks/OstrakaEtcdMemberDown.md
      - eval_time: 44m
        alertname: OstrakaEtcdQuorumAtRisk
        exp_alerts:
          - exp_labels: {job: 's', severity: 'critical'}
            exp_annotations:
              summary: 's: etcd loses its quorum if one more member stops'
              runbook_url: ops/runbooks/OstrakaEtcdQuorumAtRisk.md
      - {eval_time: 66m, alertname: OstrakaEtcdQuorumAtRisk}
  # With PostgreSQL: a short failover, a long outage, a lost standby, slow commits and an outage of etcd.
  - interval: 1m
    input_series:
      - {series: 'ostraka_health_problems{job="s",instance="a",problem="postgres_unavailable",severity="critical"}', values: '0x3 1 0x5 1x10 0x40'}
      - {series: 'ostraka_health_problems{job="s",instance="a",problem="postgres_last_standby",severity="warning"}', values: '0x10 1x20 0x30'}
      - {series: 'ostraka_health_problems{job="s",instance="a",problem="postgres_last_standby",severity="info"}', values: '1x60'}
      - {series: 'ostraka_health_problems{job="s",instance="a",problem="membership_unavailable",severity="critical"}', values: '0x30 1x10 0x20'}
      - {series: 'ostraka_postgres_commits_total{job="s",instance="a"}', values: '0+600x60'}
      - {series: 'ostraka_postgres_commit_seconds_total{job="s",instance="a"}', values: '0+75x30 2251+1x30'}
      - {series: 'ostraka_postgres_in_use{job="s",instance="a"}', values: '1x60'}
      - {series: 'ostraka_requests_inflight{job="s",instance="a"}', values: '0x60'}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="s",instance="e"}', values: '85x60'}
      - {series: 'etcd_server_quota_backend_bytes{job="s",instance="e"}', values: '100x60'}
    alert_rule_test:
      - {eval_time: 30m, alertname: OstrakaEtcdHeadroom}
      - {eval_time: 4m, alertname: OstrakaPostgresUnavailable}
      - eval_time: 16m
        alertname: OstrakaPostgresUnavailable
        exp_alerts:
          - exp_labels: {job: 's', severity: 'critical'}
            exp_annotations:
              summary: 's: the records in PostgreSQL are unavailable and requests are failing'
              runbook_url: ops/runbooks/OstrakaPostgresUnavailable.md
      - {eval_time: 58m, alertname: OstrakaPostgresUnavailable}
      - eval_time: 26m
        alertname: OstrakaPostgresAtRisk
        exp_alerts:
          - exp_labels: {job: 's', severity: 'warning'}
            exp_annotations:
              summary: 's: a PostgreSQL standby or a spare metadata writer is missing'
              runbook_url: ops/runbooks/OstrakaPostgresAtRisk.md
      - {eval_time: 58m, alertname: OstrakaPostgresAtRisk}
      - eval_time: 26m
        alertname: OstrakaPostgresSlow
        exp_alerts:
          - exp_labels: {job: 's', severity: 'warning'}
            exp_annotations:
              summary: 's: a commit to PostgreSQL takes 125ms on average'
              runbook_url: ops/runbooks/OstrakaPostgresSlow.md
      - {eval_time: 58m, alertname: OstrakaPostgresSlow}
      - eval_time: 36m
        alertname: OstrakaMembershipUnavailable
        exp_alerts:
          - exp_labels: {job: 's', severity: 'critical'}
            exp_annotations:
              summary: 's: etcd is unavailable or full; requests continue on PostgreSQL until a process fails'
              runbook_url: ops/runbooks/OstrakaMembershipUnavailable.md
      - {eval_time: 58m, alertname: OstrakaMembershipUnavailable}
  # One gateway is cut off from etcd, then etcd loses its quorum. Later a clock is wrong, and drives go offline.
  - interval: 1m
    input_series:
      - {series: 'ostraka_health_problems{job="s",instance="a",problem="etcd_no_quorum",severity="critical"}', values: '1x20 0x40'}
      - {series: 'ostraka_health_problems{job="s",instance="b",problem="etcd_no_quorum",severity="critical"}', values: '0x10 1x9 0x40'}
      - {series: 'ostraka_health_problems{job="s",instance="a",problem="clock_wrong",severity="warning"}', values: '0x20 1x15 0x20'}
      - {series: 'ostraka_health_problems{job="s",instance="a",problem="too_many_drives_offline",severity="critical"}', values: '0x40 1x10 0x10'}
    alert_rule_test:
      - {eval_time: 8m, alertname: OstrakaMetadataUnavailable}
      - eval_time: 16m
        alertname: OstrakaMetadataUnavailable
        exp_alerts:
          - exp_labels: {job: 's', severity: 'critical'}
            exp_annotations:
              summary: 's: the metadata store is unavailable and requests are failing'
              runbook_url: ops/runbooks/OstrakaMetadataUnavailable.md
      - {eval_time: 24m, alertname: OstrakaMetadataUnavailable}
      - eval_time: 32m
        alertname: OstrakaClockSkew
        exp_alerts:
          - exp_labels: {job: 's', severity: 'warning'}
            exp_annotations:
              summary: 's: the clocks of the machines differ'
              runbook_url: ops/runbooks/OstrakaClockSkew.md
      - {eval_time: 40m, alertname: OstrakaClockSkew}
      - eval_time: 46m
        alertname: OstrakaDataUnreadable
        exp_alerts:
          - exp_labels: {job: 's', severity: 'critical'}
            exp_annotations:
              summary: 's: some objects cannot be read'
              runbook_url: ops/runbooks/OstrakaDataUnreadable.md
  # The sweep halts, and an operator resumes it.
  - interval: 1m
    input_series:
      - {series: 'ostraka_health_problems{job="s",instance="a",problem="sweep_halted",severity="critical"}', values: '0x5 1x10 0x10'}
    alert_rule_test:
      - {eval_time: 4m, alertname: OstrakaSweepHalted}
      - eval_time: 9m
        alertname: OstrakaSweepHalted
        exp_alerts:
          - exp_labels: {job: 's', severity: 'critical'}
            exp_annotations:
              summary: 's: the sweep halted because many objects on the drives have no metadata record'
              runbook_url: ops/runbooks/OstrakaSweepHalted.md
      - {eval_time: 20m, alertname: OstrakaSweepHalted}
  # An account is at its history limit, except when some of its history has just expired.
  - interval: 1m
    input_series:
      - {series: 'ostraka_health_problems{job="s",instance="a",problem="history_at_limit",severity="critical"}', values: '0x5 1 0 1 0 1 0x15'}
    alert_rule_test:
      - {eval_time: 5m, alertname: OstrakaHistoryAtLimit}
      - eval_time: 9m
        alertname: OstrakaHistoryAtLimit
        exp_alerts:
          - exp_labels: {job: 's', severity: 'critical'}
            exp_annotations:
              summary: "s: an account's writes are rejected because its history is at its limit"
              runbook_url: ops/runbooks/OstrakaHistoryAtLimit.md
      - {eval_time: 20m, alertname: OstrakaHistoryAtLimit}
  # Bucket history fills the drives and does not expire, until an operator steps in.
  - interval: 1m
    input_series:
      - {series: 'ostraka_health_problems{job="s",instance="a",problem="history_fills_drives",severity="warning"}', values: '0x5 1x10 0x10'}
      - {series: 'ostraka_health_problems{job="s",instance="a",problem="history_not_expiring",severity="warning"}', values: '0x5 1x10 0x10'}
    alert_rule_test:
      - {eval_time: 9m, alertname: OstrakaHistorySpaceLow}
      - eval_time: 13m
        alertname: OstrakaHistorySpaceLow
        exp_alerts:
          - exp_labels: {job: 's', severity: 'warning'}
            exp_annotations:
              summary: 's: bucket history is filling the drives or the metadata store'
              runbook_url: ops/runbooks/OstrakaHistorySpaceLow.md
      - {eval_time: 20m, alertname: OstrakaHistorySpaceLow}
      - {eval_time: 9m, alertname: OstrakaHistoryStalls}
      - eval_time: 13m
        alertname: OstrakaHistoryStalls
        exp_alerts:
          - exp_labels: {job: 's', severity: 'warning'}
            exp_annotations:
              summary: 's: the keeper makes no progress on the history of a bucket'
              runbook_url: ops/runbooks/OstrakaHistoryStalls.md
      - {eval_time: 20m, alertname: OstrakaHistoryStalls}
  # One gateway's canary fails briefly, and later for ten minutes.
  - interval: 1m
    input_series:
      - {series: 'ostraka_canary_success{job="s",instance="a",step="write"}', values: '1x2 0x2 1x3 0x10 1x10'}
      - {series: 'ostraka_canary_success{job="s",instance="a",step="read"}', values: '1x30'}
      - {series: 'ostraka_canary_success{job="s",instance="b",step="write"}', values: '1x30'}
    alert_rule_test:
      - {eval_time: 5m, alertname: OstrakaCanaryFails}
      - eval_time: 17m
        alertname: OstrakaCanaryFails
        exp_alerts:
          - exp_labels: {job: 's', instance: 'a', severity: 'warning'}
            exp_annotations:
              summary: 's: canary requests are failing on a'
              runbook_url: ops/runbooks/OstrakaCanaryFails.md
      - {eval_time: 24m, alertname: OstrakaCanaryFails}
  # A drive dies; every gateway reports it, and one alert fires.
  - interval: 1m
    input_series:
      - {series: 'ostraka_drive_state{job="s",instance="a",drive="/d1",state="failed"}', values: '0x5 1x10 0x10'}
      - {series: 'ostraka_drive_state{job="s",instance="b",drive="/d1",state="failed"}', values: '0x5 1x10 0x10'}
      - {series: 'ostraka_drive_state{job="s",instance="a",drive="/d1",state="up"}', values: '1x5 0x10 1x10'}
      - {series: 'ostraka_drive_state{job="s",instance="a",drive="/d2",state="missing"}', values: '0x30'}
    alert_rule_test:
      - {eval_time: 5m, alertname: OstrakaDriveDead}
      - eval_time: 10m
        alertname: OstrakaDriveDead
        exp_alerts:
          - exp_labels: {job: 's', drive: '/d1', severity: 'warning'}
            exp_annotations:
              summary: 's: drive /d1 has failed or is missing'
              runbook_url: ops/runbooks/OstrakaDriveDead.md
      - {eval_time: 20m, alertname: OstrakaDriveDead}
  # A node dies with both its drives; one mount of another node is missing.
  - interval: 1m
    input_series:
      - {series: 'ostraka_drive_state{job="s",drive="pots-1:9100:aa01",state="missing"}', values: '_x5 1x10 _x10'}
      - {series: 'ostraka_drive_state{job="s",drive="pots-1:9100:aa02",state="missing"}', values: '_x5 1x10 _x10'}
      - {series: 'ostraka_drive_state{job="s",drive="pots-1:9100:/drives/1",state="missing"}', values: '0x5 _x10 0x10'}
      - {series: 'ostraka_drive_state{job="s",drive="pots-2:9100:/drives/1",state="missing"}', values: '1x30'}
    alert_rule_test:
      - {eval_time: 5m, alertname: OstrakaNodeDead}
      - eval_time: 10m
        alertname: OstrakaNodeDead
        exp_alerts:
          - exp_labels: {job: 's', node: 'pots-1:9100', severity: 'warning'}
            exp_annotations:
              summary: 's: storage node pots-1:9100 is offline'
              runbook_url: ops/runbooks/OstrakaNodeDead.md
      - {eval_time: 25m, alertname: OstrakaNodeDead}
  # A drive returns errors for ten minutes.
  - interval: 1m
    input_series:
      - {series: 'ostraka_drive_errors_total{job="s",drive="/d1"}', values: '0x5 1+1x10 11x40'}
      - {series: 'ostraka_drive_errors_total{job="s",drive="/d2"}', values: '3x60'}
    alert_rule_test:
      - {eval_time: 5m, alertname: OstrakaDriveErrors}
      - eval_time: 12m
        alertname: OstrakaDriveErrors
        exp_alerts:
          - exp_labels: {job: 's', drive: '/d1', severity: 'warning'}
            exp_annotations:
              summary: 's: drive /d1 has I/O errors'
              runbook_url: ops/runbooks/OstrakaDriveErrors.md
      - {eval_time: 40m, alertname: OstrakaDriveErrors}
  # Damaged shards stay for longer than repair takes.
  - interval: 1m
    input_series:
      - {series: 'ostraka_drive_quarantined_shards{job="s",drive="/d1"}', values: '0x5 3x90 0x10'}
    alert_rule_test:
      - {eval_time: 50m, alertname: OstrakaShardsDamaged}
      - eval_time: 80m
        alertname: OstrakaShardsDamaged
        exp_alerts:
          - exp_labels: {job: 's', drive: '/d1', severity: 'warning'}
            exp_annotations:
              summary: 's: 3 damaged shards on /d1'
              runbook_url: ops/runbooks/OstrakaShardsDamaged.md
      - {eval_time: 100m, alertname: OstrakaShardsDamaged}
  # Repair stalls, then resumes.
  - interval: 1m
    input_series:
      - {series: 'ostraka_repairs_pending{job="s"}', values: '0x10 50x120 20x60 0x60'}
      - {series: 'ostraka_repairs_total{job="s"}', values: '5x130 6+1x60 66x60'}
    alert_rule_test:
      - {eval_time: 60m, alertname: OstrakaRepairStalls}
      - eval_time: 100m
        alertname: OstrakaRepairStalls
        exp_alerts:
          - exp_labels: {job: 's', severity: 'warning'}
            exp_annotations:
              summary: 's: shards are missing and none has been rebuilt for an hour'
              runbook_url: ops/runbooks/OstrakaRepairStalls.md
      - {eval_time: 150m, alertname: OstrakaRepairStalls}
  # Shards move for three hours, a long scan verifies them, and then that scan stalls.
  - interval: 1m
    input_series:
      - {series: 'ostraka_repairs_pending{job="s"}', values: '1x420'}
      - {series: 'ostraka_repairs_total{job="s"}', values: '5x420'}
      - {series: 'ostraka_recovery_throughput_bytes{job="s"}', values: '9000000x180 0x240'}
      - {series: 'ostraka_background_left{job="s",duty="repair"}', values: '0x180 900000-600x180 792000x60'}
      - {series: 'ostraka_background_rate{job="s",duty="repair"}', values: '0x180 10x180 0x60'}
    alert_rule_test:
      - {eval_time: 170m, alertname: OstrakaRepairStalls}
      - {eval_time: 250m, alertname: OstrakaRepairStalls}
      - {eval_time: 350m, alertname: OstrakaRepairStalls}
      - eval_time: 400m
        alertname: OstrakaRepairStalls
        exp_alerts:
          - exp_labels: {job: 's', severity: 'warning'}
            exp_annotations:
              summary: 's: shards are missing and none has been rebuilt for an hour'
              runbook_url: ops/runbooks/OstrakaRepairStalls.md
  # Short scans are repeated, but the missing shards cannot be rebuilt.
  - interval: 1m
    input_series:
      - {series: 'ostraka_repairs_pending{job="s"}', values: '1x100'}
      - {series: 'ostraka_repairs_total{job="s"}', values: '5x100'}
      - {series: 'ostraka_recovery_throughput_bytes{job="s"}', values: '0x100'}
      - {series: 'ostraka_background_left{job="s",duty="repair"}', values: '0x10 90-9x10 0x10 90-9x10 0x10 90-9x10 0x10 90-9x10'}
      - {series: 'ostraka_background_rate{job="s",duty="repair"}', values: '1x100'}
    alert_rule_test:
      - eval_time: 80m
        alertname: OstrakaRepairStalls
        exp_alerts:
          - exp_labels: {job: 's', severity: 'warning'}
            exp_annotations:
              summary: 's: shards are missing and none has been rebuilt for an hour'
              runbook_url: ops/runbooks/OstrakaRepairStalls.md
  # Garbage is queued faster than it is freed, then freed.
  - interval: 1m
    input_series:
      - {series: 'ostraka_garbage_pending{job="s"}', values: '0x10 100001+1000x430 0x10'}
    alert_rule_test:
      - {eval_time: 60m, alertname: OstrakaGarbageGrows}
      - eval_time: 436m
        alertname: OstrakaGarbageGrows
        exp_alerts:
          - exp_labels: {job: 's', severity: 'warning'}
            exp_annotations:
              summary: 's: 165001 deleted blobs are waiting for garbage collection'
              runbook_url: ops/runbooks/OstrakaGarbageGrows.md
      - {eval_time: 446m, alertname: OstrakaGarbageGrows}
  # The backlog of garbage exceeds its limit, then shrinks.
  - interval: 1m
    input_series:
      - {series: 'ostraka_garbage_slowed_commits_total{job="s",instance="g1"}', values: '0x10 0+600x20 12000x30'}
      - {series: 'ostraka_garbage_refused_commits_total{job="s",instance="g1"}', values: '0x60'}
    alert_rule_test:
      - {eval_time: 10m, alertname: OstrakaOverwritesSlowed}
      - eval_time: 25m
        alertname: OstrakaOverwritesSlowed
        exp_alerts:
          - exp_labels: {job: 's', severity: 'warning'}
            exp_annotations:
              summary: 's: overwrites and deletes are throttled because garbage collection is behind'
              runbook_url: ops/runbooks/OstrakaOverwritesSlowed.md
      - {eval_time: 50m, alertname: OstrakaOverwritesSlowed}
  # A drive fills up, then space is freed.
  - interval: 1m
    input_series:
      - {series: 'ostraka_drive_state{job="s",drive="/d1",state="full"}', values: '0x5 1x10 0x10'}
    alert_rule_test:
      - {eval_time: 5m, alertname: OstrakaDriveFull}
      - eval_time: 8m
        alertname: OstrakaDriveFull
        exp_alerts:
          - exp_labels: {job: 's', drive: '/d1', severity: 'critical'}
            exp_annotations:
              summary: 's: drive /d1 is full and accepts no writes'
              runbook_url: ops/runbooks/OstrakaDriveFull.md
      - {eval_time: 20m, alertname: OstrakaDriveFull}
  # Space runs low; two gateways report the same two drives.
  - interval: 1m
    input_series:
      - {series: 'ostraka_drive_capacity_bytes{job="s",instance="a",drive="/d1"}', values: '1000x90'}
      - {series: 'ostraka_drive_capacity_bytes{job="s",instance="a",drive="/d2"}', values: '1000x90'}
      - {series: 'ostraka_drive_capacity_bytes{job="s",instance="b",drive="/d1"}', values: '1000x90'}
      - {series: 'ostraka_drive_capacity_bytes{job="s",instance="b",drive="/d2"}', values: '1000x90'}
      - {series: 'ostraka_drive_free_bytes{job="s",instance="a",drive="/d1"}', values: '500x10 100x40 600x40'}
      - {series: 'ostraka_drive_free_bytes{job="s",instance="a",drive="/d2"}', values: '500x10 100x40 600x40'}
      - {series: 'ostraka_drive_free_bytes{job="s",instance="b",drive="/d1"}', values: '500x10 100x40 600x40'}
      - {series: 'ostraka_drive_free_bytes{job="s",instance="b",drive="/d2"}', values: '500x10 100x40 600x40'}
    alert_rule_test:
      - {eval_time: 10m, alertname: OstrakaCapacityLow}
      - eval_time: 40m
        alertname: OstrakaCapacityLow
        exp_alerts:
          - exp_labels: {job: 's', severity: 'warning'}
            exp_annotations:
              summary: 's: 10% of the drive capacity is free'
              runbook_url: ops/runbooks/OstrakaCapacityLow.md
      - {eval_time: 70m, alertname: OstrakaCapacityLow}
  # All gateways stop and come back. Losing one of two gateways does not fire the alert.
  - interval: 1m
    input_series:
      - {series: 'ostraka_process_open_files{job="s",instance="a",process="worker-0"}', values: '9x10 _x60 0x20'}
      - {series: 'ostraka_process_open_files{job="s",instance="b",process="worker-0"}', values: '9x20 _x50 0x20'}
    alert_rule_test:
      - {eval_time: 15m, alertname: OstrakaSilent}
      - eval_time: 30m
        alertname: OstrakaSilent
        exp_alerts:
          - exp_labels: {job: 's', severity: 'critical'}
            exp_annotations:
              summary: 's: Prometheus cannot scrape any gateway'
              runbook_url: ops/runbooks/OstrakaSilent.md
      - {eval_time: 75m, alertname: OstrakaSilent}
  # The alert lasts for hours while the store is a target, and ends for a store that no longer is.
  - interval: 1m
    input_series:
      - {series: 'ostraka_process_open_files{job="s",instance="a",process="worker-0"}', values: '9x10 _x240 9x20'}
      - {series: 'ostraka_process_open_files{job="gone",instance="a",process="worker-0"}', values: '9x10 _x260'}
      - {series: 'up{job="s",instance="a"}', values: '1x10 0x240 1x20'}
      - {series: 'up{job="gone",instance="a"}', values: '1x10 _x260'}
    alert_rule_test:
      - eval_time: 200m
        alertname: OstrakaSilent
        exp_alerts:
          - exp_labels: {job: 's', severity: 'critical'}
            exp_annotations:
              summary: 's: Prometheus cannot scrape any gateway'
              runbook_url: ops/runbooks/OstrakaSilent.md
      - {eval_time: 262m, alertname: OstrakaSilent}
  # Too few drives accept writes.
  - interval: 1m
    input_series:
      - {series: 'ostraka_write_quorum{job="s",instance="a"}', values: '1x5 0x10 1x10'}
      - {series: 'ostraka_write_quorum{job="s",instance="b"}', values: '1x5 0x10 1x10'}
    alert_rule_test:
      - {eval_time: 5m, alertname: OstrakaNoWriteQuorum}
      - eval_time: 10m
        alertname: OstrakaNoWriteQuorum
        exp_alerts:
          - exp_labels: {job: 's', severity: 'critical'}
            exp_annotations:
              summary: 's: writes are failing at every gateway'
              runbook_url: ops/runbooks/OstrakaNoWriteQuorum.md
      - {eval_time: 20m, alertname: OstrakaNoWriteQuorum}
  # A tenth of the requests fails. Client errors do not count.
  - interval: 1m
    input_series:
      - {series: 'ostraka_requests_total{job="s",operation="PutObject",code="200"}', values: '0+900x60'}
      - {series: 'ostraka_requests_total{job="s",operation="GetObject",code="NoSuchKey"}', values: '0+900x60'}
      - {series: 'ostraka_requests_total{job="s",operation="PutObject",code="SlowDown"}', values: '0x10 100+100x20 2100x30'}
      - {series: 'ostraka_requests_total{job="s",operation="PutObject",code="ServiceUnavailable"}', values: '0x10 100+100x20 2100x30'}
    alert_rule_test:
      - {eval_time: 10m, alertname: OstrakaErrorRateHigh}
      - eval_time: 25m
        alertname: OstrakaErrorRateHigh
        exp_alerts:
          - exp_labels: {job: 's', severity: 'critical'}
            exp_annotations:
              summary: 's: 10% of requests are failing'
              runbook_url: ops/runbooks/OstrakaErrorRateHigh.md
      - {eval_time: 45m, alertname: OstrakaErrorRateHigh}
  # A request fails with an internal error.
  - interval: 1m
    input_series:
      - {series: 'ostraka_internal_errors_total{job="s",instance="a"}', values: '0x5 1x40'}
      - {series: 'ostraka_internal_errors_total{job="s",instance="b"}', values: '4x45'}
    alert_rule_test:
      - {eval_time: 4m, alertname: OstrakaInternalErrors}
      - eval_time: 10m
        alertname: OstrakaInternalErrors
        exp_alerts:
          - exp_labels: {job: 's', severity: 'warning'}
            exp_annotations:
              summary: 's: requests failed with an internal error'
              runbook_url: ops/runbooks/OstrakaInternalErrors.md
      - {eval_time: 40m, alertname: OstrakaInternalErrors}
  # A client requests a lost object.
  - interval: 1m
    input_series:
      - {series: 'ostraka_unreadable_reads_total{job="s",instance="a"}', values: '0x5 1x40'}
    alert_rule_test:
      - {eval_time: 4m, alertname: OstrakaReadsFail}
      - eval_time: 10m
        alertname: OstrakaReadsFail
        exp_alerts:
          - exp_labels: {job: 's', severity: 'warning'}
            exp_annotations:
              summary: 's: requests failed because objects are unreadable'
              runbook_url: ops/runbooks/OstrakaReadsFail.md
      - {eval_time: 40m, alertname: OstrakaReadsFail}
  # Reads wait for more than a second.
  - interval: 1m
    input_series:
      - {series: 'ostraka_first_byte_seconds_bucket{job="s",operation="GetObject",le="0.5"}', values: '0+100x10 1000x30 1000+100x40'}
      - {series: 'ostraka_first_byte_seconds_bucket{job="s",operation="GetObject",le="1.0"}', values: '0+100x10 1000x30 1000+100x40'}
      - {series: 'ostraka_first_byte_seconds_bucket{job="s",operation="GetObject",le="2.5"}', values: '0+100x80'}
      - {series: 'ostraka_first_byte_seconds_bucket{job="s",operation="GetObject",le="+Inf"}', values: '0+100x80'}
    alert_rule_test:
      - {eval_time: 10m, alertname: OstrakaReadsSlow}
      - eval_time: 35m
        alertname: OstrakaReadsSlow
        exp_alerts:
          - exp_labels: {job: 's', severity: 'warning'}
            exp_annotations:
              summary: 's: the p99 time to first byte of GET is 2.485s'
              runbook_url: ops/runbooks/OstrakaReadsSlow.md
      - {eval_time: 60m, alertname: OstrakaReadsSlow}
  # A process stalls.
  - interval: 1m
    input_series:
      - {series: 'ostraka_event_loop_lag_seconds{job="s",instance="a",process="keeper"}', values: '0x5 3x20 0x20'}
      - {series: 'ostraka_event_loop_lag_seconds{job="s",instance="a",process="storage"}', values: '0.1x50'}
    alert_rule_test:
      - {eval_time: 10m, alertname: OstrakaProcessStalls}
      - eval_time: 20m
        alertname: OstrakaProcessStalls
        exp_alerts:
          - exp_labels: {job: 's', instance: 'a', process: 'keeper', severity: 'warning'}
            exp_annotations:
              summary: 's: keeper on a stalls for 3s'
              runbook_url: ops/runbooks/OstrakaProcessStalls.md
      - {eval_time: 30m, alertname: OstrakaProcessStalls}
  # The disk of the access log is full for a while.
  - interval: 1m
    input_series:
      - {series: 'ostraka_access_log_lost_lines_total{job="s",instance="a"}', values: '0x5 9+9x5 54x40'}
    alert_rule_test:
      - {eval_time: 5m, alertname: OstrakaAccessLogLosesLines}
      - eval_time: 12m
        alertname: OstrakaAccessLogLosesLines
        exp_alerts:
          - exp_labels: {job: 's', instance: 'a', severity: 'warning'}
            exp_annotations:
              summary: 's: access log lines were lost on a'
              runbook_url: ops/runbooks/OstrakaAccessLogLosesLines.md
      - {eval_time: 40m, alertname: OstrakaAccessLogLosesLines}
  # A webhook is offline for forty minutes; another one is merely busy.
  - interval: 1m
    input_series:
      - {series: 'ostraka_events_waiting{job="s",instance="a",destination="hook"}', values: '0x10 7x40 0x20'}
      - {series: 'ostraka_events_delivered_total{job="s",instance="a",destination="hook"}', values: '9x50 16x20'}
      - {series: 'ostraka_events_waiting{job="s",instance="a",destination="busy"}', values: '100x70'}
      - {series: 'ostraka_events_delivered_total{job="s",instance="a",destination="busy"}', values: '0+60x70'}
    alert_rule_test:
      - {eval_time: 20m, alertname: OstrakaEventsNotTaken}
      - eval_time: 45m
        alertname: OstrakaEventsNotTaken
        exp_alerts:
          - exp_labels: {job: 's', destination: 'hook', severity: 'warning'}
            exp_annotations:
              summary: 's: destination hook accepts no event notifications, 7 are queued'
              runbook_url: ops/runbooks/OstrakaEventsNotTaken.md
      - {eval_time: 60m, alertname: OstrakaEventsNotTaken}
  # One destination accepts no versions of a bucket. A second destination accepts them, and another bucket's
  # backlog shrinks.
  - interval: 1m
    input_series:
      - {series: 'ostraka_replication_waiting{job="s",instance="a",bucket="b",destination="far/b"}', values: '0x10 7x40 0x20'}
      - {series: 'ostraka_replication_sent_total{job="s",instance="a",bucket="b",destination="far/b"}', values: '5x70'}
      - {series: 'ostraka_replication_waiting{job="s",instance="a",bucket="b",destination="near/b"}', values: '1x70'}
      - {series: 'ostraka_replication_sent_total{job="s",instance="a",bucket="b",destination="near/b"}', values: '0+60x70'}
      - {series: 'ostraka_replication_waiting{job="s",instance="a",bucket="busy",destination="far/busy"}', values: '100x70'}
      - {series: 'ostraka_replication_sent_total{job="s",instance="a",bucket="busy",destination="far/busy"}', values: '0+60x70'}
    alert_rule_test:
      - {eval_time: 20m, alertname: OstrakaReplicationStuck}
      - eval_time: 45m
        alertname: OstrakaReplicationStuck
        exp_alerts:
          - exp_labels: {job: 's', bucket: 'b', destination: 'far/b', severity: 'warning'}
            exp_annotations:
              summary: 's: bucket b is not being replicated to far/b, 7 versions are queued'
              runbook_url: ops/runbooks/OstrakaReplicationStuck.md
      - {eval_time: 60m, alertname: OstrakaReplicationStuck}
  # Some versions are rejected until the cause is fixed.
  - interval: 1m
    input_series:
      - {series: 'ostraka_replication_refused{job="s",instance="a",bucket="b",destination="far/b"}', values: '0x10 3x40 0x20'}
    alert_rule_test:
      - {eval_time: 20m, alertname: OstrakaReplicationRefused}
      - eval_time: 45m
        alertname: OstrakaReplicationRefused
        exp_alerts:
          - exp_labels: {job: 's', bucket: 'b', destination: 'far/b', severity: 'warning'}
            exp_annotations:
              summary: 's: 3 versions of bucket b were rejected by far/b'
              runbook_url: ops/runbooks/OstrakaReplicationRefused.md
      - {eval_time: 60m, alertname: OstrakaReplicationRefused}
  # The first copy cannot begin, so nothing is queued.
  - interval: 1m
    input_series:
      - {series: 'ostraka_replication_lag_seconds{job="s",instance="a",bucket="b",destination="far/b"}', values: '0+60x80 0x10'}
      - {series: 'ostraka_health_problems{job="s",instance="a",problem="replication_not_begun",severity="warning"}', values: '1x80 0x10'}
    alert_rule_test:
      - {eval_time: 10m, alertname: OstrakaReplicationIncomplete}
      - eval_time: 20m
        alertname: OstrakaReplicationIncomplete
        exp_alerts:
          - exp_labels: {job: 's', problem: 'replication_not_begun', severity: 'warning'}
            exp_annotations:
              summary: 's: a replication destination may lack objects (replication_not_begun)'
              runbook_url: ops/runbooks/OstrakaReplicationIncomplete.md
      - {eval_time: 60m, alertname: OstrakaReplicationBehind}
      - eval_time: 70m
        alertname: OstrakaReplicationBehind
        exp_alerts:
          - exp_labels: {job: 's', bucket: 'b', destination: 'far/b', severity: 'warning'}
            exp_annotations:
              summary: 's: replication of bucket b to far/b is over an hour behind'
              runbook_url: ops/runbooks/OstrakaReplicationBehind.md
      - {eval_time: 85m, alertname: OstrakaReplicationBehind}
      - {eval_time: 85m, alertname: OstrakaReplicationIncomplete}
  # etcd has no leader. The etcd of another job is ignored.
  - interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{job="s",instance="e1"}', values: '1x5 0x10 1x10'}
      - {series: 'etcd_server_has_leader{job="kube-etcd",instance="e9"}', values: '0x30'}
      - {series: 'ostraka_requests_inflight{job="s",instance="a"}', values: '0x30'}
    alert_rule_test:
      - {eval_time: 5m, alertname: OstrakaEtcdNoLeader}
      - eval_time: 10m
        alertname: OstrakaEtcdNoLeader
        exp_alerts:
          - exp_labels: {job: 's', severity: 'critical'}
            exp_annotations:
              summary: 's: etcd has no leader'
              runbook_url: ops/runbooks/OstrakaEtcdNoLeader.md
      - {eval_time: 20m, alertname: OstrakaEtcdNoLeader}
  # etcd fills up and is defragmented. The etcd of another job is ignored.
  - interval: 1m
    input_series:
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="s",instance="e1"}', values: '10x10 90x30 10x20'}
      - {series: 'etcd_server_quota_backend_bytes{job="s",instance="e1"}', values: '100x60'}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="kube-etcd",instance="e9"}', values: '90x60'}
      - {series: 'etcd_server_quota_backend_bytes{job="kube-etcd",instance="e9"}', values: '100x60'}
      - {series: 'ostraka_requests_inflight{job="s",instance="a"}', values: '0x60'}
    alert_rule_test:
      - {eval_time: 10m, alertname: OstrakaEtcdHeadroom}
      - eval_time: 35m
        alertname: OstrakaEtcdHeadroom
        exp_alerts:
          - exp_labels: {job: 's', severity: 'critical'}
            exp_annotations:
              summary: 's: the metadata has used 90% of its quota'
              runbook_url: ops/runbooks/OstrakaEtcdHeadroom.md
      - {eval_time: 50m, alertname: OstrakaEtcdHeadroom}
  # etcd is not scraped, as under `ostraka up`, so the gateways report its size.
  - interval: 1m
    input_series:
      - {series: 'ostraka_metadata_size_bytes{job="s",instance="a",kind="file"}', values: '10x10 90x30 10x20'}
      - {series: 'ostraka_metadata_size_bytes{job="s",instance="a",kind="used"}', values: '10x60'}
      - {series: 'ostraka_metadata_quota_bytes{job="s",instance="a"}', values: '100x60'}
    alert_rule_test:
      - {eval_time: 10m, alertname: OstrakaEtcdHeadroom}
      - eval_time: 35m
        alertname: OstrakaEtcdHeadroom
        exp_alerts:
          - exp_labels: {job: 's', severity: 'critical'}
            exp_annotations:
              summary: 's: the metadata has used 90% of its quota'
              runbook_url: ops/runbooks/OstrakaEtcdHeadroom.md
      - {eval_time: 50m, alertname: OstrakaEtcdHeadroom}
  # The SSDs fill up: first small objects go elsewhere, then writes that name the class fail.
  - interval: 1m
    input_series:
      - {series: 'ostraka_drive_class_free_bytes{job="s",instance="a",drive_class="ssd"}', values: '50x5 10x35 50x10'}
      - {series: 'ostraka_drive_class_capacity_bytes{job="s",instance="a",drive_class="ssd"}', values: '100x52'}
      - {series: 'ostraka_health_problems{job="s",instance="a",problem="small_objects_not_on_ssd",severity="warning"}', values: '0x5 1x20 0x25'}
      - {series: 'ostraka_health_problems{job="s",instance="a",problem="drive_class_full",severity="critical"}', values: '0x30 1x10 0x10'}
    alert_rule_test:
      - {eval_time: 10m, alertname: OstrakaDriveClassCapacityLow}
      - {eval_time: 10m, alertname: OstrakaDriveClassDegraded}
      - eval_time: 25m
        alertname: OstrakaDriveClassCapacityLow
        exp_alerts:
          - exp_labels: {job: 's', drive_class: 'ssd', severity: 'warning'}
            exp_annotations:
              summary: 's: 10% of the ssd capacity is free'
              runbook_url: ops/runbooks/OstrakaDriveClassCapacityLow.md
      - eval_time: 25m
        alertname: OstrakaDriveClassDegraded
        exp_alerts:
          - exp_labels: {job: 's', problem: 'small_objects_not_on_ssd', severity: 'warning'}
            exp_annotations:
              summary: 's: a drive class cannot take its new objects (small_objects_not_on_ssd)'
              runbook_url: ops/runbooks/OstrakaDriveClassDegraded.md
      - eval_time: 35m
        alertname: OstrakaDriveClassUnavailable
        exp_alerts:
          - exp_labels: {job: 's', problem: 'drive_class_full', severity: 'critical'}
            exp_annotations:
              summary: 's: a drive class cannot take its new objects (drive_class_full)'
              runbook_url: ops/runbooks/OstrakaDriveClassUnavailable.md
      - {eval_time: 48m, alertname: OstrakaDriveClassCapacityLow}
      - {eval_time: 48m, alertname: OstrakaDriveClassUnavailable}
      - {eval_time: 48m, alertname: OstrakaDriveClassDegraded}
  # A drive is slow for a quarter of an hour.
  - interval: 1m
    input_series:
      - {series: 'ostraka_drive_slow{job="s",instance="a",drive="/d1"}', values: '0x5 1x15 0x10'}
    alert_rule_test:
      - {eval_time: 8m, alertname: OstrakaHardwareSlow}
      - eval_time: 15m
        alertname: OstrakaHardwareSlow
        exp_alerts:
          - exp_labels: {job: 's', severity: 'warning'}
            exp_annotations:
              summary: 's: a node or drive is far slower than its peers'
              runbook_url: ops/runbooks/OstrakaHardwareSlow.md
      - {eval_time: 25m, alertname: OstrakaHardwareSlow}
  # Flushes of etcd's log are slow.
  - interval: 1m
    input_series:
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="s",instance="e1",le="0.1"}', values: '0+100x10 1000x30 1000+100x40'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="s",instance="e1",le="0.2"}', values: '0+100x80'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="s",instance="e1",le="+Inf"}', values: '0+100x80'}
      - {series: 'ostraka_requests_inflight{job="s",instance="a"}', values: '0x80'}
    alert_rule_test:
      - {eval_time: 10m, alertname: OstrakaEtcdSlow}
      - eval_time: 35m
        alertname: OstrakaEtcdSlow
        exp_alerts:
          - exp_labels: {job: 's', instance: 'e1', severity: 'warning'}
            exp_annotations:
              summary: 's: the p99 latency of etcd log flushes on e1 is 199ms'
              runbook_url: ops/runbooks/OstrakaEtcdSlow.md
      - {eval_time: 60m, alertname: OstrakaEtcdSlow}
  # The metadata store is full according to one of two gateways, then has space again.
  - interval: 1m
    input_series:
      - {series: 'ostraka_metadata_full{job="s",instance="a"}', values: '0x10 1x20 0x20'}
      - {series: 'ostraka_metadata_full{job="s",instance="b"}', values: '0x50'}
    alert_rule_test:
      - {eval_time: 9m, alertname: OstrakaMetadataFull}
      - eval_time: 20m
        alertname: OstrakaMetadataFull
        exp_alerts:
          - exp_labels: {job: 's', severity: 'critical'}
            exp_annotations:
              summary: 's: the metadata store is full and writes are failing'
              runbook_url: ops/runbooks/OstrakaMetadataFull.md
      - {eval_time: 40m, alertname: OstrakaMetadataFull}
  - interval: 1m
    input_series:
      - {series: 'ostraka_rebuild_unconfirmed{job="s",instance="a"}', values: '0x5 1x30 0x10'}
      - {series: 'ostraka_metadata_records_damaged{job="s",instance="a"}', values: '0x5 2x30 0x10'}
    alert_rule_test:
      - {eval_time: 10m, alertname: OstrakaMetadataHeld}
      - {eval_time: 10m, alertname: OstrakaRecordsDamaged}
      - eval_time: 20m
        alertname: OstrakaMetadataHeld
        exp_alerts:
          - exp_labels: {job: 's', severity: 'warning'}
            exp_annotations:
              summary: 's: the metadata was rebuilt or is older than the drives; deletion is paused until you confirm it'
              runbook_url: ops/runbooks/OstrakaMetadataHeld.md
      - eval_time: 20m
        alertname: OstrakaRecordsDamaged
        exp_alerts:
          - exp_labels: {job: 's', severity: 'warning'}
            exp_annotations:
              summary: 's: 2 metadata records are damaged and cannot be repaired'
              runbook_url: ops/runbooks/OstrakaRecordsDamaged.md
      - {eval_time: 42m, alertname: OstrakaMetadataHeld}
      - {eval_time: 42m, alertname: OstrakaRecordsDamaged}
  # The metadata snapshot makes no progress. Every process reports the same age.
  - interval: 5m
    input_series:
      - {series: 'ostraka_snapshot_age_seconds{job="s",instance="a"}', values: '20x5 300+300x20 30x10'}
      - {series: 'ostraka_snapshot_age_seconds{job="s",instance="b"}', values: '20x5 300+300x20 30x10'}
    alert_rule_test:
      - {eval_time: 25m, alertname: OstrakaSnapshotOld}
      - eval_time: 120m
        alertname: OstrakaSnapshotOld
        exp_alerts:
          - exp_labels: {job: 's', severity: 'warning'}
            exp_annotations:
              summary: 's: the metadata snapshot on the drives is 1h 35m 0s old'
              runbook_url: ops/runbooks/OstrakaSnapshotOld.md
      - {eval_time: 170m, alertname: OstrakaSnapshotOld}
  - interval: 1m
    input_series:
      - {series: 'ostraka_health_problems{job="s",instance="a",problem="clock_unconfirmed",severity="warning"}', values: '0x5 1x10 0x10'}
    alert_rule_test:
      - {eval_time: 7m, alertname: OstrakaClockJumped}
      - eval_time: 10m
        alertname: OstrakaClockJumped
        exp_alerts:
          - exp_labels: {job: 's', severity: 'warning'}
            exp_annotations:
              summary: 's: the clock has jumped, or the store was switched off'
              runbook_url: ops/runbooks/OstrakaClockJumped.md
      - {eval_time: 20m, alertname: OstrakaClockJumped}
  - interval: 1m
    input_series:
      - {series: 'ostraka_health_problems{job="s",instance="a",problem="ldap_unavailable",severity="warning"}', values: '0x5 1x10 0x10'}
    alert_rule_test:
      - {eval_time: 9m, alertname: OstrakaLdapSyncFails}
      - eval_time: 13m
        alertname: OstrakaLdapSyncFails
        exp_alerts:
          - exp_labels: {job: 's', severity: 'warning'}
            exp_annotations:
              summary: 's: LDAP users cannot be rechecked, so removed users may keep their access'
              runbook_url: ops/runbooks/OstrakaLdapSyncFails.md
      - {eval_time: 20m, alertname: OstrakaLdapSyncFails}
  - interval: 1m
    input_series:
      - {series: 'ostraka_health_problems{job="s",instance="a",problem="sites_disconnected",severity="warning"}', values: '0x5 1x10 0x10'}
    alert_rule_test:
      - {eval_time: 7m, alertname: OstrakaStandbyBehind}
      - eval_time: 13m
        alertname: OstrakaStandbyBehind
        exp_alerts:
          - exp_labels: {job: 's', severity: 'warning'}
            exp_annotations:
              summary: 's: the standby site lacks changes'
              runbook_url: ops/runbooks/OstrakaStandbyBehind.md
      - {eval_time: 20m, alertname: OstrakaStandbyBehind}
  - interval: 1m
    input_series:
      - {series: 'ostraka_health_problems{job="s",instance="a",problem="standby_unchecked",severity="warning"}', values: '0x5 1x10 0x10'}
    alert_rule_test:
      - {eval_time: 7m, alertname: OstrakaSitesDiffer}
      - eval_time: 13m
        alertname: OstrakaSitesDiffer
        exp_alerts:
          - exp_labels: {job: 's', severity: 'warning'}
            exp_annotations:
              summary: 's: the two sites have differed, or cannot be compared'
              runbook_url: ops/runbooks/OstrakaSitesDiffer.md
      - {eval_time: 20m, alertname: OstrakaSitesDiffer}
  - interval: 1m
    input_series:
      - {series: 'ostraka_health_problems{job="s",instance="a",problem="offsite_blocked",severity="warning"}', values: '0x5 1x20 0x10'}
    alert_rule_test:
      - {eval_time: 17m, alertname: OstrakaOffsiteCopyIncomplete}
      - eval_time: 23m
        alertname: OstrakaOffsiteCopyIncomplete
        exp_alerts:
          - exp_labels: {job: 's', severity: 'warning'}
            exp_annotations:
              summary: 's: the offsite copy or its restore is incomplete'
              runbook_url: ops/runbooks/OstrakaOffsiteCopyIncomplete.md
      - {eval_time: 30m, alertname: OstrakaOffsiteCopyIncomplete}
  - interval: 1m
    input_series:
      - {series: 'ostraka_health_problems{job="s",instance="a",problem="site_handing_over",severity="critical"}', values: '0x5 1x10 0x10'}
    alert_rule_test:
      - {eval_time: 7m, alertname: OstrakaSiteSwitchUnfinished}
      - eval_time: 13m
        alertname: OstrakaSiteSwitchUnfinished
        exp_alerts:
          - exp_labels: {job: 's', severity: 'critical'}
            exp_annotations:
              summary: 's: a switch of sites is unfinished, and this site refuses writes'
              runbook_url: ops/runbooks/OstrakaSiteSwitchUnfinished.md
      - {eval_time: 20m, alertname: OstrakaSiteSwitchUnfinished}
  - interval: 1m
    input_series:
      - {series: 'ostraka_health_problems{job="s",instance="a",problem="job_stalled",severity="warning"}', values: '0x5 2x10 0x10'}
    alert_rule_test:
      - {eval_time: 9m, alertname: OstrakaJobStalled}
      - eval_time: 13m
        alertname: OstrakaJobStalled
        exp_alerts:
          - exp_labels: {job: 's', severity: 'warning'}
            exp_annotations:
              summary: 's: a background job makes no progress'
              runbook_url: ops/runbooks/OstrakaJobStalled.md
      - {eval_time: 20m, alertname: OstrakaJobStalled}
  - interval: 1m
    input_series:
      - {series: 'ostraka_health_problems{job="s",instance="a",problem="certificate_expiring",severity="warning"}', values: '0x5 1x10 0x10'}
    alert_rule_test:
      - {eval_time: 9m, alertname: OstrakaCertificateExpires}
      - eval_time: 13m
        alertname: OstrakaCertificateExpires
        exp_alerts:
          - exp_labels: {job: 's', severity: 'warning'}
            exp_annotations:
              summary: 's: a loaded certificate expires soon or has expired'
              runbook_url: ops/runbooks/OstrakaCertificateExpires.md
      - {eval_time: 20m, alertname: OstrakaCertificateExpires}
  - interval: 1m
    input_series:
      - {series: 'ostraka_health_problems{job="s",instance="a",problem="certificate_reload_failed",severity="warning"}', values: '0x5 1x10 0x10'}
    alert_rule_test:
      - {eval_time: 9m, alertname: OstrakaCertificateReloadFails}
      - eval_time: 13m
        alertname: OstrakaCertificateReloadFails
        exp_alerts:
          - exp_labels: {job: 's', severity: 'warning'}
            exp_annotations:
              summary: 's: a changed certificate or key cannot be loaded'
              runbook_url: ops/runbooks/OstrakaCertificateReloadFails.md
      - {eval_time: 20m, alertname: OstrakaCertificateReloadFails}
  - interval: 1m
    input_series:
      - {series: 'ostraka_health_problems{job="s",instance="a",problem="rotation_unfinished",severity="warning"}', values: '0x5 1x20 0x10'}
    alert_rule_test:
      - {eval_time: 19m, alertname: OstrakaRotationUnfinished}
      - eval_time: 23m
        alertname: OstrakaRotationUnfinished
        exp_alerts:
          - exp_labels: {job: 's', severity: 'warning'}
            exp_annotations:
              summary: 's: a rotation of keys or a lock-out has not finished'
              runbook_url: ops/runbooks/OstrakaRotationUnfinished.md
      - {eval_time: 30m, alertname: OstrakaRotationUnfinished}
