# What somebody should be told. Times are above what a restart takes.
groups:
  - name: tinykv
    rules:
      - alert: TinykvProcessGone
        expr: up{job=~"tinykv-.*"} == 0
        for: 30s
        annotations:
          summary: "{{ $labels.job }} at {{ $labels.instance }} does not answer"
      - alert: TinykvNoPlacementLeader
        expr: (sum(tinykv_placement_leads) or vector(0)) < 1
        for: 15s
        annotations:
          summary: "nobody leads the placement group: no new routes, no repairs"
      - alert: TinykvRegionsIncomplete
        expr: max(tinykv_placement_regions - tinykv_placement_regions_complete) > 0
        for: 2m
        annotations:
          summary: "{{ $value }} regions lack a replica"
      - alert: TinykvStoreDown
        expr: max(tinykv_placement_stores_down) > 0
        annotations:
          summary: "{{ $value }} stores have been silent so long that their replicas are replaced"
      - alert: TinykvNotReady
        expr: tinykv_is_ready == 0
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} is cut off or still catching up: see its /readyz"
      - alert: TinykvPeerUnreachable
        expr: tinykv_peer_unreachable_seconds > 120
        annotations:
          summary: "{{ $labels.instance }} cannot reach its peer {{ $labels.peer }}"
      - alert: TinykvDiskLow
        expr: tinykv_disk_is_low == 1
        annotations:
          summary: "the disk of {{ $labels.instance }} is nearly full: it refuses writes"
      - alert: TinykvDiskStalled
        expr: tinykv_disk_is_stalled == 1
        for: 1m
        annotations:
          summary: "the disk of {{ $labels.instance }} hangs or crawls: other processes lead in its place"
      - alert: TinykvMaintenanceFails
        expr: tinykv_maintenance_fails == 1
        for: 2m
        annotations:
          summary: "{{ $labels.instance }} cannot flush or compact: see tinykv-ctl status and its log"
      - alert: TinykvTaskFails
        expr: tinykv_store_task_fails == 1
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} cannot trim a journal, or sweep pages, locks or versions: see tinykv-ctl status"
      - alert: TinykvDamageRemains
        expr: tinykv_store_damaged == 1 or tinykv_damaged_regions > 0
        for: 15m
        annotations:
          summary: "{{ $labels.instance }} has damage that is not repaired yet: see tinykv-ctl status"
      - alert: TinykvDamageFound
        expr: tinykv_store_verification_found > 0
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} counted {{ $value }} damaged files in its last verification: check its disk"
      - alert: TinykvReplicasDiffer
        expr: tinykv_store_different_regions > 0
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} found {{ $value }} regions whose replicas differ: see tinykv-ctl status"
      - alert: TinykvVerificationOverdue
        expr: tinykv_store_verification_overdue == 1
        for: 1h
        annotations:
          summary: "{{ $labels.instance }} has not finished a search for damage in two intervals: see tinykv-ctl status"
      - alert: TinykvInboxDrops
        expr: rate(tinykv_inbox_dropped_total[1m]) > 10
        for: 2m
        annotations:
          summary: "{{ $labels.instance }} drops Raft messages: it cannot keep up"
      - alert: TinykvWatcherLags
        expr: max_over_time(tinykv_feed_lag_seconds[1m]) > 60
        for: 3m
        annotations:
          summary: "a watcher of {{ $labels.instance }} is over a minute behind: its watch can end once the lag exceeds watch_keep_ms"
      - alert: TinykvWatchHistoryGone
        expr: increase(tinykv_feed_history_gone_total[10m]) > 0
        annotations:
          summary: "a watch on {{ $labels.instance }} ended because its changes were removed: check watch_keep_ms and watch_region_mib_max"
      - alert: TinykvCollectionHeldBack
        expr: tinykv_placement_gc_held_seconds > 6 * 3600
        annotations:
          summary: "{{ $labels.holder }} keeps over 6 hours of old versions on disk: see tinykv-ctl txn gc"
      - alert: TinykvCertificateExpires
        expr: tinykv_certificate_expiry_timestamp_seconds - time() < 30 * 86400
        annotations:
          summary: "the certificate {{ $labels.certificate }} of {{ $labels.instance }} expires within 30 days"
      - alert: TinykvBackupOverdue
        expr: time() - max(tinykv_backup_completed_timestamp_seconds > 0) > 2 * max(tinykv_backup_interval_seconds > 0)
        for: 1h
        annotations:
          summary: "scheduled backups do not complete: see tinykv-ctl status"
      - alert: TinykvBackupFailed
        expr: max(tinykv_backup_failed) == 1
        for: 15m
        annotations:
          summary: "the last backup failed, or was found damaged: see tinykv-ctl status"
      - alert: TinykvBackupNotVerified
        expr: max(tinykv_backup_verified_timestamp_seconds) == 0
        for: 8d
        labels:
          verified: never
        annotations:
          summary: "no backup was verified in 8 days: run tinykv-ctl backup verify URL"
      - alert: TinykvBackupNotVerified
        expr: time() - max(tinykv_backup_verified_timestamp_seconds > 0) > 8 * 86400
        for: 1h
        annotations:
          summary: "no backup of the last 8 days is verified: run tinykv-ctl backup verify URL"
