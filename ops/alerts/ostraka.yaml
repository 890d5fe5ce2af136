# Alert rules. Each has a runbook in ops/runbooks and a test in ops/alerts/tests.yaml. Every gateway
# and keeper reports the same store-wide gauges, so rules take their max or min by job, never the sum.
groups:
  - name: ostraka-data
    rules:
      - alert: OstrakaDataUnreadable
        expr: max by (job) (ostraka_stored_blobs{tolerance="lost"}) > 0 or max by (job) (ostraka_health_problems{problem=~"too_many_drives_offline|objects_unreadable"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: some objects cannot be read"
          runbook_url: ops/runbooks/OstrakaDataUnreadable.md
      # The store rates this problem a warning while a node may only be restarting. The second half of
      # the expression fires after 30 minutes regardless, and also covers gateways of earlier releases.
      - alert: OstrakaToleranceGone
        expr: max by (job) (ostraka_health_problems{problem=~"no_redundancy_left|restart_blocked",severity="critical"}) > 0 or max by (job) (max_over_time(ostraka_remaining_tolerance[30m])) < 1 and max by (job) (ostraka_remaining_tolerance offset 30m) < 1 and max by (job) (ostraka_scheme_shards{kind="parity"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: one more drive failure may lose data"
          runbook_url: ops/runbooks/OstrakaToleranceGone.md
      - alert: OstrakaToleranceReduced
        expr: min by (job) (ostraka_remaining_tolerance) < max by (job) (max_over_time(ostraka_remaining_tolerance[7d]))
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: redundancy is reduced (drive failures still tolerated: {{ $value }})"
          runbook_url: ops/runbooks/OstrakaToleranceReduced.md
      - alert: OstrakaDriveDead
        expr: max by (job, drive) (ostraka_drive_state{state=~"failed|missing"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: drive {{ $labels.drive }} has failed or is missing"
          runbook_url: ops/runbooks/OstrakaDriveDead.md
      # The drives of an offline node are labeled NODE:ID. Other drives are labeled with their path.
      - alert: OstrakaNodeDead
        expr: max by (job, node) (label_replace(ostraka_drive_state{state="missing",drive!~".*/.*"}, "node", "$1", "drive", "(.*):[0-9a-f]+")) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: storage node {{ $labels.node }} is offline"
          runbook_url: ops/runbooks/OstrakaNodeDead.md
      - alert: OstrakaDriveErrors
        expr: max by (job, drive) (increase(ostraka_drive_errors_total[15m])) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: drive {{ $labels.drive }} has I/O errors"
          runbook_url: ops/runbooks/OstrakaDriveErrors.md
      - alert: OstrakaShardsDamaged
        expr: max by (job, drive) (ostraka_drive_quarantined_shards) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $value }} damaged shards on {{ $labels.drive }}"
          runbook_url: ops/runbooks/OstrakaShardsDamaged.md
      - alert: OstrakaRepairStalls
        expr: min by (job) (min_over_time(ostraka_repairs_pending[1h])) > 0 and max by (job) (increase(ostraka_repairs_total[1h])) < 1 unless max by (job) (max_over_time(ostraka_recovery_throughput_bytes[1h])) > 0 unless max by (job) (ostraka_background_rate{duty="repair"} * min_over_time(ostraka_background_left{duty="repair"}[1h])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: shards are missing and none has been rebuilt for an hour"
          runbook_url: ops/runbooks/OstrakaRepairStalls.md
      - alert: OstrakaSnapshotOld
        expr: min by (job) (ostraka_snapshot_age_seconds) > 3600
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the metadata snapshot on the drives is {{ $value | humanizeDuration }} old"
          runbook_url: ops/runbooks/OstrakaSnapshotOld.md
      - alert: OstrakaMetadataHeld
        expr: max by (job) (ostraka_rebuild_unconfirmed) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the metadata was rebuilt or is older than the drives; deletion is paused until you confirm it"
          runbook_url: ops/runbooks/OstrakaMetadataHeld.md
      - alert: OstrakaRecordsDamaged
        expr: max by (job) (ostraka_metadata_records_damaged) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $value }} metadata records are damaged and cannot be repaired"
          runbook_url: ops/runbooks/OstrakaRecordsDamaged.md
      - alert: OstrakaGarbageGrows
        expr: min by (job) (min_over_time(ostraka_garbage_pending[6h])) > 100000 and max by (job) (delta(ostraka_garbage_pending[6h])) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $value }} deleted blobs are waiting for garbage collection"
          runbook_url: ops/runbooks/OstrakaGarbageGrows.md
      - alert: OstrakaOverwritesSlowed
        expr: sum by (job) (rate(ostraka_garbage_slowed_commits_total[5m])) + sum by (job) (rate(ostraka_garbage_refused_commits_total[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: overwrites and deletes are throttled because garbage collection is behind"
          runbook_url: ops/runbooks/OstrakaOverwritesSlowed.md
  - name: ostraka-capacity
    rules:
      - alert: OstrakaDriveFull
        expr: max by (job, drive) (ostraka_drive_state{state="full"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: drive {{ $labels.drive }} is full and accepts no writes"
          runbook_url: ops/runbooks/OstrakaDriveFull.md
      - alert: OstrakaCapacityLow
        expr: sum by (job) (max by (job, drive) (ostraka_drive_free_bytes)) / sum by (job) (max by (job, drive) (ostraka_drive_capacity_bytes)) < 0.15
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $value | humanizePercentage }} of the drive capacity is free"
          runbook_url: ops/runbooks/OstrakaCapacityLow.md
      - alert: OstrakaDriveClassCapacityLow
        expr: max by (job, drive_class) (ostraka_drive_class_free_bytes) / max by (job, drive_class) (ostraka_drive_class_capacity_bytes) < 0.15
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $value | humanizePercentage }} of the {{ $labels.drive_class }} capacity is free"
          runbook_url: ops/runbooks/OstrakaDriveClassCapacityLow.md
      - alert: OstrakaDriveClassUnavailable
        expr: max by (job, problem, severity) (ostraka_health_problems{problem=~"drive_class_(full|unwritable)"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: a drive class cannot take its new objects ({{ $labels.problem }})"
          runbook_url: ops/runbooks/OstrakaDriveClassUnavailable.md
      - alert: OstrakaDriveClassDegraded
        expr: max by (job, problem, severity) (ostraka_health_problems{problem=~"drive_class_too_small|small_objects_not_on_ssd|large_objects_not_on_hdd"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: a drive class cannot take its new objects ({{ $labels.problem }})"
          runbook_url: ops/runbooks/OstrakaDriveClassDegraded.md
  - name: ostraka-service
    rules:
      # Fires for an hour after the last scrape, or for up to a day while the store is still a target.
      - alert: OstrakaSilent
        expr: count by (job) (max_over_time(ostraka_process_open_files{process=~"worker.*"}[1h])) unless count by (job) (ostraka_process_open_files{process=~"worker.*"}) or count by (job) (max_over_time(ostraka_process_open_files{process=~"worker.*"}[1d])) and on (job) group by (job) (up) unless count by (job) (ostraka_process_open_files{process=~"worker.*"})
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: Prometheus cannot scrape any gateway"
          runbook_url: ops/runbooks/OstrakaSilent.md
      - alert: OstrakaCanaryFails
        expr: min by (job, instance) (ostraka_canary_success) < 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: canary requests are failing on {{ $labels.instance }}"
          runbook_url: ops/runbooks/OstrakaCanaryFails.md
      - alert: OstrakaNoWriteQuorum
        expr: max by (job) (ostraka_write_quorum) < 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: writes are failing at every gateway"
          runbook_url: ops/runbooks/OstrakaNoWriteQuorum.md
      - alert: OstrakaErrorRateHigh
        expr: sum by (job) (rate(ostraka_requests_total{code=~"InternalError|ServiceUnavailable|SlowDown|5.."}[5m])) / sum by (job) (rate(ostraka_requests_total[5m])) > 0.05
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: {{ $value | humanizePercentage }} of requests are failing"
          runbook_url: ops/runbooks/OstrakaErrorRateHigh.md
      - alert: OstrakaInternalErrors
        expr: sum by (job) (increase(ostraka_internal_errors_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: requests failed with an internal error"
          runbook_url: ops/runbooks/OstrakaInternalErrors.md
      - alert: OstrakaReadsFail
        expr: sum by (job) (increase(ostraka_unreadable_reads_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: requests failed because objects are unreadable"
          runbook_url: ops/runbooks/OstrakaReadsFail.md
      - alert: OstrakaReadsSlow
        expr: histogram_quantile(0.99, sum by (job, le) (rate(ostraka_first_byte_seconds_bucket{operation="GetObject"}[5m]))) > 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the p99 time to first byte of GET is {{ $value | humanizeDuration }}"
          runbook_url: ops/runbooks/OstrakaReadsSlow.md
      - alert: OstrakaSweepHalted
        expr: max by (job) (ostraka_health_problems{problem="sweep_halted"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: the sweep halted because many objects on the drives have no metadata record"
          runbook_url: ops/runbooks/OstrakaSweepHalted.md
      - alert: OstrakaHistoryAtLimit
        # At the limit, expiry lets writes through now and then. That must not reset the alert.
        expr: max by (job) (max_over_time(ostraka_health_problems{problem="history_at_limit"}[5m])) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: an account's writes are rejected because its history is at its limit"
          runbook_url: ops/runbooks/OstrakaHistoryAtLimit.md
      - alert: OstrakaHistorySpaceLow
        expr: max by (job) (ostraka_health_problems{problem=~"history_fills_drives|history_fills_metadata|history_limit_ahead|history_near_limit"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: bucket history is filling the drives or the metadata store"
          runbook_url: ops/runbooks/OstrakaHistorySpaceLow.md
      - alert: OstrakaHistoryStalls
        expr: max by (job) (ostraka_health_problems{problem=~"history_not_numbered|history_not_expiring"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the keeper makes no progress on the history of a bucket"
          runbook_url: ops/runbooks/OstrakaHistoryStalls.md
      - alert: OstrakaClockSkew
        expr: max by (job) (ostraka_health_problems{problem=~"clock_wrong|clock_skew"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the clocks of the machines differ"
          runbook_url: ops/runbooks/OstrakaClockSkew.md
      - alert: OstrakaClockJumped
        expr: max by (job) (ostraka_health_problems{problem=~"clock_jumped_ahead|clock_jumped_back|clock_unconfirmed|history_in_future"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the clock has jumped, or the store was switched off"
          runbook_url: ops/runbooks/OstrakaClockJumped.md
      - alert: OstrakaCertificateExpires
        expr: max by (job) (ostraka_health_problems{problem=~"certificate_expiring|certificate_expired|bundled_ca_expired"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: a loaded certificate expires soon or has expired"
          runbook_url: ops/runbooks/OstrakaCertificateExpires.md
      - alert: OstrakaCertificateReloadFails
        expr: max by (job) (ostraka_health_problems{problem="certificate_reload_failed"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: a changed certificate or key cannot be loaded"
          runbook_url: ops/runbooks/OstrakaCertificateReloadFails.md
      - alert: OstrakaRotationUnfinished
        expr: max by (job) (ostraka_health_problems{problem="rotation_unfinished"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: a rotation of keys or a lock-out has not finished"
          runbook_url: ops/runbooks/OstrakaRotationUnfinished.md
      - alert: OstrakaLdapSyncFails
        expr: max by (job) (ostraka_health_problems{problem=~"ldap_unavailable|ldap_users_unverified|ldap_removals_held"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: LDAP users cannot be rechecked, so removed users may keep their access"
          runbook_url: ops/runbooks/OstrakaLdapSyncFails.md
      - alert: OstrakaStandbyBehind
        expr: max by (job) (ostraka_health_problems{problem=~"sites_disconnected|standby_copy_fails|standby_behind|standby_unknown|standby_not_joined"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the standby site lacks changes"
          runbook_url: ops/runbooks/OstrakaStandbyBehind.md
      - alert: OstrakaSitesDiffer
        expr: max by (job) (ostraka_health_problems{problem=~"standby_unchecked|standby_differed|site_writes_kept"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the two sites have differed, or cannot be compared"
          runbook_url: ops/runbooks/OstrakaSitesDiffer.md
      - alert: OstrakaSiteSwitchUnfinished
        expr: max by (job) (ostraka_health_problems{problem=~"site_handing_over"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: a switch of sites is unfinished, and this site refuses writes"
          runbook_url: ops/runbooks/OstrakaSiteSwitchUnfinished.md
      - alert: OstrakaOffsiteCopyIncomplete
        expr: max by (job) (ostraka_health_problems{problem=~"offsite_blocked|offsite_copy_fails|offsite_behind|offsite_unknown|offsite_differed|offsite_restoring|offsite_restore_failed|offsite_not_resumed"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the offsite copy or its restore is incomplete"
          runbook_url: ops/runbooks/OstrakaOffsiteCopyIncomplete.md
      - alert: OstrakaJobStalled
        expr: max by (job) (ostraka_health_problems{problem="job_stalled"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: a background job makes no progress"
          runbook_url: ops/runbooks/OstrakaJobStalled.md
      - alert: OstrakaHardwareSlow
        expr: max by (job) (ostraka_drive_slow) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: a node or drive is far slower than its peers"
          runbook_url: ops/runbooks/OstrakaHardwareSlow.md
      - alert: OstrakaProcessStalls
        expr: max by (job, instance, process) (ostraka_event_loop_lag_seconds) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.process }} on {{ $labels.instance }} stalls for {{ $value | humanizeDuration }}"
          runbook_url: ops/runbooks/OstrakaProcessStalls.md
      - alert: OstrakaAccessLogLosesLines
        expr: sum by (job, instance) (increase(ostraka_access_log_lost_lines_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: access log lines were lost on {{ $labels.instance }}"
          runbook_url: ops/runbooks/OstrakaAccessLogLosesLines.md
      - alert: OstrakaEventsNotTaken
        expr: max by (job, destination) (ostraka_events_waiting) > 0 unless max by (job, destination) (increase(ostraka_events_delivered_total[15m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: destination {{ $labels.destination }} accepts no event notifications, {{ $value }} are queued"
          runbook_url: ops/runbooks/OstrakaEventsNotTaken.md
      - alert: OstrakaReplicationStuck
        expr: max by (job, bucket, destination) (ostraka_replication_waiting) > 0 unless max by (job, bucket, destination) (increase(ostraka_replication_sent_total[15m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: bucket {{ $labels.bucket }} is not being replicated to {{ $labels.destination }}, {{ $value }} versions are queued"
          runbook_url: ops/runbooks/OstrakaReplicationStuck.md
      - alert: OstrakaReplicationRefused
        expr: max by (job, bucket, destination) (ostraka_replication_refused) > 0
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $value }} versions of bucket {{ $labels.bucket }} were rejected by {{ $labels.destination }}"
          runbook_url: ops/runbooks/OstrakaReplicationRefused.md
      - alert: OstrakaReplicationBehind
        expr: max by (job, bucket, destination) (ostraka_replication_lag_seconds) > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: replication of bucket {{ $labels.bucket }} to {{ $labels.destination }} is over an hour behind"
          runbook_url: ops/runbooks/OstrakaReplicationBehind.md
      - alert: OstrakaReplicationIncomplete
        expr: max by (job, problem) (ostraka_health_problems{problem=~"replication_not_begun|replication_unreachable|replication_incomplete|replication_skips_encrypted|replication_unversioned"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: a replication destination may lack objects ({{ $labels.problem }})"
          runbook_url: ops/runbooks/OstrakaReplicationIncomplete.md
  - name: ostraka-metadata
    rules:
      - alert: OstrakaMetadataFull
        expr: max by (job) (ostraka_metadata_full) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: the metadata store is full and writes are failing"
          runbook_url: ops/runbooks/OstrakaMetadataFull.md
      # All gateways must agree: the load balancer already removes a single gateway that is cut off.
      - alert: OstrakaMetadataUnavailable
        expr: min by (job) (sum by (job, instance) (ostraka_health_problems{problem=~"storage_process_down|etcd_no_quorum|etcd_unreachable|etcd_corrupt"})) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: the metadata store is unavailable and requests are failing"
          runbook_url: ops/runbooks/OstrakaMetadataUnavailable.md
      - alert: OstrakaEtcdMemberDown
        expr: max by (job) (ostraka_health_problems{problem="etcd_member_down"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: an etcd member is down or unreachable"
          runbook_url: ops/runbooks/OstrakaEtcdMemberDown.md
      - alert: OstrakaEtcdQuorumAtRisk
        expr: max by (job) (ostraka_tolerance{domain="etcd_members"}) < 1 and max by (job) (ostraka_health_problems{problem="etcd_member_down"}) > 0
        for: 30m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: etcd loses its quorum if one more member stops"
          runbook_url: ops/runbooks/OstrakaEtcdQuorumAtRisk.md
      - alert: OstrakaPostgresUnavailable
        expr: min by (job) (sum by (job, instance) (ostraka_health_problems{problem=~"no_metadata_writer|postgres_no_standby|postgres_unavailable|postgres_unreachable"})) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: the records in PostgreSQL are unavailable and requests are failing"
          runbook_url: ops/runbooks/OstrakaPostgresUnavailable.md
      - alert: OstrakaPostgresAtRisk
        expr: max by (job) (ostraka_health_problems{problem=~"postgres_last_standby|postgres_only_archiver|metadata_writer_fails|metadata_option_missing",severity="warning"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: a PostgreSQL standby or a spare metadata writer is missing"
          runbook_url: ops/runbooks/OstrakaPostgresAtRisk.md
      - alert: OstrakaPostgresSlow
        expr: max by (job) (rate(ostraka_postgres_commit_seconds_total[5m])) / clamp_min(max by (job) (rate(ostraka_postgres_commits_total[5m])), 0.001) > 0.05
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: a commit to PostgreSQL takes {{ $value | humanizeDuration }} on average"
          runbook_url: ops/runbooks/OstrakaPostgresSlow.md
      - alert: OstrakaMembershipUnavailable
        expr: min by (job) (sum by (job, instance) (ostraka_health_problems{problem=~"membership_unavailable|membership_full"})) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: etcd is unavailable or full; requests continue on PostgreSQL until a process fails"
          runbook_url: ops/runbooks/OstrakaMembershipUnavailable.md
  # Prometheus may scrape unrelated etcd clusters, so these rules match only jobs that include Ostraka.
  - name: ostraka-etcd
    rules:
      - alert: OstrakaEtcdNoLeader
        expr: max by (job) (etcd_server_has_leader) < 1 and on (job) group by (job) (ostraka_requests_inflight)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: etcd has no leader"
          runbook_url: ops/runbooks/OstrakaEtcdNoLeader.md
      # Gateways also report the size, because etcd is not always scraped. They cannot report the quota
      # of an etcd older than 3.6. After a move to PostgreSQL, etcd's file is large but nearly empty.
      - alert: OstrakaEtcdHeadroom
        expr: max by (job) (ostraka_metadata_size_bytes{kind="file"}) / min by (job) (ostraka_metadata_quota_bytes) > 0.8 or max by (job) (etcd_mvcc_db_total_size_in_bytes) / min by (job) (etcd_server_quota_backend_bytes) > 0.8 and on (job) group by (job) (ostraka_requests_inflight) unless max by (job) (ostraka_postgres_in_use) > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: the metadata has used {{ $value | humanizePercentage }} of its quota"
          runbook_url: ops/runbooks/OstrakaEtcdHeadroom.md
      - alert: OstrakaEtcdSlow
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m]))) > 0.1 and on (job) group by (job) (ostraka_requests_inflight)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the p99 latency of etcd log flushes on {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          runbook_url: ops/runbooks/OstrakaEtcdSlow.md
