# Times are above what a restart takes. An alert is critical if calls fail or data may be wrong.
# A runbook is a path in the repository, or in share/doc/tinykv of an installation.
groups:
  - name: tinykv
    rules:
      - alert: TinykvProcessGone
        expr: up{job=~"tinykv-.*"} == 0
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} at {{ $labels.instance }} does not answer"
          runbook: docs/troubleshooting.md#a-process-is-down-or-not-ready
      - alert: TinykvNoPlacementLeader
        expr: (sum(tinykv_placement_leads) or vector(0)) < 1
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: "nobody leads the placement group: no new routes, no repairs"
          runbook: docs/troubleshooting.md#placement-has-no-leader
      - alert: TinykvRegionsUnavailable
        expr: max(tinykv_placement_regions_unavailable) > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "keys are not served: {{ $value }} regions are unavailable; see tinykv-ctl status"
          runbook: docs/troubleshooting.md#regions-are-unavailable
      - alert: TinykvRegionsIncomplete
        # The second operand serves during an upgrade.
        expr: max(tinykv_placement_regions_degraded or tinykv_placement_regions - tinykv_placement_regions_complete) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} regions serve their keys, but are degraded; see tinykv-ctl status"
          runbook: docs/troubleshooting.md#regions-are-degraded
      - alert: TinykvTooFewStores
        expr: max(tinykv_placement_replicas_without_store) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "there are fewer stores than replica_count: start more, or lower it if the cluster is small on purpose"
          runbook: docs/troubleshooting.md#one-host-must-not-fail
      - alert: TinykvHostHasMajority
        expr: max(tinykv_placement_regions_on_one_host) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} regions stop if one host fails: see tinykv-ctl status"
          runbook: docs/troubleshooting.md#one-host-must-not-fail
      - alert: TinykvTooManyRegions
        expr: max(tinykv_placement_stores_out_of_region_memory) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} stores have no memory for more regions: see tinykv-ctl status"
          runbook: docs/troubleshooting.md#a-store-has-too-many-regions
      - alert: TinykvStoreDown
        expr: max(tinykv_placement_stores_down) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} stores have been silent so long that their replicas are replaced"
          runbook: docs/troubleshooting.md#regions-are-degraded
      - alert: TinykvNotReady
        expr: tinykv_is_ready == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is cut off or still catching up: see its /readyz"
          runbook: docs/troubleshooting.md#a-process-is-down-or-not-ready
      - alert: TinykvPeerUnreachable
        expr: tinykv_peer_unreachable_seconds > 120
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot reach its peer {{ $labels.peer }}"
          runbook: docs/troubleshooting.md#a-peer-is-unreachable
      - alert: TinykvDiskLow
        expr: tinykv_disk_is_low == 1
        labels:
          severity: critical
        annotations:
          summary: "the disk of {{ $labels.instance }} is nearly full: it refuses writes"
          runbook: docs/troubleshooting.md#a-disk-is-full
      - alert: TinykvMaintenanceLacksRoom
        expr: tinykv_maintenance_lacks_room == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has no room to flush or compact: deleting single keys may free nothing"
          runbook: docs/troubleshooting.md#a-disk-is-full
      - alert: TinykvInodesExhausted
        expr: tinykv_resource_is_exhausted{resource="inodes"} == 1
        labels:
          severity: critical
        annotations:
          summary: "the disk of {{ $labels.instance }} has no inodes left: remove other files from it"
          runbook: docs/troubleshooting.md#a-disk-is-full
      - alert: TinykvDiskReadOnly
        expr: tinykv_resource_is_exhausted{resource="writability"} == 1
        labels:
          severity: critical
        annotations:
          summary: "the disk of {{ $labels.instance }} is read-only: see the kernel's log"
          runbook: docs/troubleshooting.md#a-disk-is-full
      - alert: TinykvMemoryExhausted
        expr: tinykv_resource_is_exhausted{resource="memory"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} stays at its memory budget: reduce its load, or raise --memory"
          runbook: docs/troubleshooting.md#a-process-runs-out-of-a-resource
      - alert: TinykvOpenFilesExhausted
        expr: tinykv_resource_is_exhausted{resource="open_files"} == 1 or tinykv_resource_is_exhausted{resource="peer_connections"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has run out of {{ $labels.resource }}: raise its limit of open files"
          runbook: docs/troubleshooting.md#a-process-runs-out-of-a-resource
      - alert: TinykvThreadsExhausted
        expr: tinykv_resource_is_exhausted{resource="threads"} == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot start threads: raise TasksMax= or the pids limit"
          runbook: docs/troubleshooting.md#a-process-runs-out-of-a-resource
      - alert: TinykvConnectionsExhausted
        expr: tinykv_resource_is_exhausted{resource="client_connections"} == 1 or tinykv_resource_is_exhausted{resource="redis_connections"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has run out of {{ $labels.resource }}: close idle clients, or see tinykv-ctl status"
          runbook: docs/troubleshooting.md#a-process-runs-out-of-a-resource
      - alert: TinykvDiskStalled
        expr: tinykv_disk_is_stalled == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "the disk of {{ $labels.instance }} hangs or crawls: other processes lead in its place"
          runbook: docs/troubleshooting.md#a-disk-hangs-or-crawls
      - alert: TinykvMaintenanceFails
        expr: tinykv_maintenance_fails == 1
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot flush or compact: see tinykv-ctl status and its log"
          runbook: docs/troubleshooting.md#space-is-not-freed
      - alert: TinykvTaskFails
        expr: tinykv_store_task_fails == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot trim a journal, or sweep pages, locks or versions: see tinykv-ctl status"
          runbook: docs/troubleshooting.md#space-is-not-freed
      - alert: TinykvDamageRemains
        expr: tinykv_store_damaged == 1 or tinykv_damaged_regions > 0
        for: 15m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has damage that is not repaired yet: see tinykv-ctl status"
          runbook: docs/troubleshooting.md#damaged-files
      - alert: TinykvDamageFound
        expr: tinykv_store_verification_found > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} counted {{ $value }} damaged files in its last verification: check its disk"
          runbook: docs/troubleshooting.md#damaged-files
      - alert: TinykvReplicasDiffer
        expr: tinykv_store_different_regions > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} found {{ $value }} regions whose replicas differ: see tinykv-ctl status"
          runbook: docs/troubleshooting.md#damaged-files
      - alert: TinykvVerificationOverdue
        expr: tinykv_store_verification_overdue == 1
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has not finished a search for damage in two intervals: see tinykv-ctl status"
          runbook: docs/troubleshooting.md#damaged-files
      - alert: TinykvInboxDrops
        expr: rate(tinykv_inbox_dropped_total[1m]) > 10
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} drops Raft messages: it cannot keep up"
          runbook: docs/troubleshooting.md#calls-are-slow-or-refused-as-busy
      - alert: TinykvWatcherLags
        expr: max_over_time(tinykv_feed_lag_seconds[1m]) > 60
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: "a watcher of {{ $labels.instance }} is over a minute behind: its watch can end once the lag exceeds watch_keep_ms"
          runbook: docs/troubleshooting.md#a-watch-lags-or-ends
      - alert: TinykvWatchHistoryGone
        expr: increase(tinykv_feed_history_gone_total[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "a watch on {{ $labels.instance }} ended because its changes were removed: check watch_keep_ms and watch_region_mib_max"
          runbook: docs/troubleshooting.md#a-watch-lags-or-ends
      - alert: TinykvCollectionHeldBack
        expr: tinykv_placement_gc_held_seconds > 6 * 3600
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.holder }} keeps over 6 hours of old versions on disk: see tinykv-ctl txn gc"
          runbook: docs/troubleshooting.md#space-is-not-freed
      - alert: TinykvCertificateExpires
        expr: tinykv_certificate_expiry_timestamp_seconds - time() < 30 * 86400
        labels:
          severity: warning
        annotations:
          summary: "the certificate {{ $labels.certificate }} of {{ $labels.instance }} expires within 30 days"
          runbook: docs/troubleshooting.md#a-certificate-expires
      - alert: TinykvArchiveFailing
        expr: max(tinykv_archive_failing) == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "the archive is not written, or the standby does not follow it: see tinykv-ctl status"
          runbook: docs/troubleshooting.md#backups-fail-or-are-not-verified
      - alert: TinykvBackupOverdue
        expr: time() - max(tinykv_backup_completed_timestamp_seconds > 0) > 2 * max(tinykv_backup_interval_seconds > 0)
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "scheduled backups do not complete: see tinykv-ctl status"
          runbook: docs/troubleshooting.md#backups-fail-or-are-not-verified
      - alert: TinykvBackupFailed
        expr: max(tinykv_backup_failed) == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "the last backup failed, or was found damaged: see tinykv-ctl status"
          runbook: docs/troubleshooting.md#backups-fail-or-are-not-verified
      - alert: TinykvBackupNotVerified
        expr: max(tinykv_backup_verified_timestamp_seconds) == 0
        for: 8d
        labels:
          verified: never
          severity: warning
        annotations:
          summary: "no backup was verified in 8 days: run tinykv-ctl backup verify URL"
          runbook: docs/troubleshooting.md#backups-fail-or-are-not-verified
      - alert: TinykvBackupNotVerified
        expr: time() - max(tinykv_backup_verified_timestamp_seconds > 0) > 8 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "no backup of the last 8 days is verified: run tinykv-ctl backup verify URL"
          runbook: docs/troubleshooting.md#backups-fail-or-are-not-verified
