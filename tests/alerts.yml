# For `promtool test rules`: the alerts that depend on the time. It begins at 0.
rule_files: [../deploy/prometheus/tinykv.rules.yml]
evaluation_interval: 1h
tests:
  - interval: 1h
    input_series:
      - { series: tinykv_placement_leads, values: 1+0x240 }
      - { series: tinykv_backup_interval_seconds, values: 21600+0x240 }
      - { series: tinykv_backup_completed_timestamp_seconds, values: 1+0x240 }
      - { series: tinykv_backup_verified_timestamp_seconds, values: 1+0x240 }
      - { series: tinykv_certificate_expiry_timestamp_seconds, values: 3000000+0x240 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 11h, exp_samples: [] }
      - expr: sum by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 9d
        exp_samples:
          - { labels: '{alertname="TinykvBackupOverdue"}', value: 1 }
          - { labels: '{alertname="TinykvBackupNotVerified"}', value: 1 }
          - { labels: '{alertname="TinykvCertificateExpires"}', value: 1 }
  # A watcher falls behind after two hours, and loses its history after five.
  - interval: 1m
    input_series:
      - { series: tinykv_placement_leads, values: 1+0x360 }
      - { series: tinykv_feed_lag_seconds, values: 1+0x120 90+0x170 0+0x70 }
      - { series: tinykv_feed_history_gone_total, values: 0+0x295 1+0x65 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 2h, exp_samples: [] }
      - expr: sum by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4h
        exp_samples: [{ labels: '{alertname="TinykvWatcherLags"}', value: 1 }]
      - expr: sum by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5h
        exp_samples: [{ labels: '{alertname="TinykvWatchHistoryGone"}', value: 1 }]
      - { expr: ALERTS, eval_time: 6h, exp_samples: [] }
  # A hold is forgotten.
  - interval: 1h
    input_series:
      - { series: tinykv_placement_leads, values: 1+0x8 }
      - { series: 'tinykv_placement_gc_held_seconds{holder="a"}', values: 0+3600x8 }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 6h, exp_samples: [] }
      - expr: sum by (alertname, holder) (ALERTS{alertstate="firing"})
        eval_time: 7h
        exp_samples: [{ labels: '{alertname="TinykvCollectionHeldBack", holder="a"}', value: 1 }]
  # A new cluster: it begins after nine days, and its first backup fails.
  - interval: 1h
    input_series:
      - { series: tinykv_placement_leads, values: 1+0x480 }
      - { series: tinykv_backup_interval_seconds, values: _x216 21600+0x240 }
      - { series: tinykv_backup_completed_timestamp_seconds, values: _x216 0+0x240 }
      - { series: tinykv_backup_verified_timestamp_seconds, values: _x216 0+0x240 }
      - { series: tinykv_backup_failed, values: _x216 0+0x24 1+0x216 }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 9d12h, exp_samples: [] }
      - expr: sum by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 18d
        exp_samples:
          - { labels: '{alertname="TinykvBackupFailed"}', value: 1 }
          - { labels: '{alertname="TinykvBackupNotVerified"}', value: 1 }
  # The archive fails briefly, and later permanently.
  - interval: 1h
    input_series:
      - { series: tinykv_placement_leads, values: 1+0x30 }
      - { series: tinykv_archive_failing, values: 0+0x4 1 0+0x14 1+0x10 }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 5h, exp_samples: [] }
      - expr: sum by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 25h
        exp_samples: [{ labels: '{alertname="TinykvArchiveFailing"}', value: 1 }]
  # A notification has the severity and the runbook.
  - interval: 1h
    input_series:
      - { series: 'tinykv_disk_is_low{instance="a"}', values: 1+0x2 }
    alert_rule_test:
      - alertname: TinykvDiskLow
        eval_time: 1h
        exp_alerts:
          - exp_labels: { instance: a, severity: critical }
            exp_annotations:
              summary: "the disk of a is nearly full: it refuses writes"
              runbook: docs/troubleshooting.md#a-disk-is-full
  # A store has no room to compact for a while.
  - interval: 1h
    input_series:
      - { series: tinykv_placement_leads, values: 1+0x4 }
      - { series: tinykv_maintenance_lacks_room, values: 0 1 1 0 0 }
    promql_expr_test:
      - expr: sum by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2h
        exp_samples: [{ labels: '{alertname="TinykvMaintenanceLacksRoom"}', value: 1 }]
      - { expr: ALERTS, eval_time: 3h, exp_samples: [] }
  # A process runs out of every resource for two hours.
  - interval: 1h
    input_series:
      - { series: tinykv_placement_leads, values: 1x4 }
      - { series: 'tinykv_resource_is_exhausted{resource="inodes"}', values: 0 1 1 0 0 }
      - { series: 'tinykv_resource_is_exhausted{resource="writability"}', values: 0 1 1 0 0 }
      - { series: 'tinykv_resource_is_exhausted{resource="memory"}', values: 0 1 1 0 0 }
      - { series: 'tinykv_resource_is_exhausted{resource="open_files"}', values: 0 1 1 0 0 }
      - { series: 'tinykv_resource_is_exhausted{resource="peer_connections"}', values: 0 1 1 0 0 }
      - { series: 'tinykv_resource_is_exhausted{resource="threads"}', values: 0 1 1 0 0 }
      - { series: 'tinykv_resource_is_exhausted{resource="client_connections"}', values: 0 1 1 0 0 }
      - { series: 'tinykv_resource_is_exhausted{resource="redis_connections"}', values: 0 1 1 0 0 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 0h, exp_samples: [] }
      - expr: sum by (alertname, resource) (ALERTS{alertstate="firing"})
        eval_time: 2h
        exp_samples:
          - { labels: '{alertname="TinykvInodesExhausted", resource="inodes"}', value: 1 }
          - { labels: '{alertname="TinykvDiskReadOnly", resource="writability"}', value: 1 }
          - { labels: '{alertname="TinykvMemoryExhausted", resource="memory"}', value: 1 }
          - { labels: '{alertname="TinykvOpenFilesExhausted", resource="open_files"}', value: 1 }
          - { labels: '{alertname="TinykvOpenFilesExhausted", resource="peer_connections"}', value: 1 }
          - { labels: '{alertname="TinykvThreadsExhausted", resource="threads"}', value: 1 }
          - { labels: '{alertname="TinykvConnectionsExhausted", resource="client_connections"}', value: 1 }
          - { labels: '{alertname="TinykvConnectionsExhausted", resource="redis_connections"}', value: 1 }
      - { expr: ALERTS, eval_time: 3h, exp_samples: [] }
  # A move, then one store down, then two.
  - interval: 1h
    input_series:
      - series: tinykv_placement_regions
        values: 6x14
      - series: tinykv_placement_regions_complete
        values: 5x4 0x9
      - series: tinykv_placement_regions_degraded
        values: 0x4 6x4 0x4
      - series: tinykv_placement_regions_unavailable
        values: 0x9 6x4
    promql_expr_test:
      - expr: &regions count by (alertname) (ALERTS{alertname=~"TinykvRegions.*", alertstate="firing"})
        eval_time: 4h
      - expr: *regions
        eval_time: 9h
        exp_samples: [{ labels: '{alertname="TinykvRegionsIncomplete"}', value: 1 }]
      - expr: *regions
        eval_time: 14h
        exp_samples: [{ labels: '{alertname="TinykvRegionsUnavailable"}', value: 1 }]
  # One store runs alone. Two more join on a second host, and later one on a third.
  - interval: 1h
    input_series:
      - { series: tinykv_placement_leads, values: 1x8 }
      - { series: tinykv_placement_replicas_without_store, values: 2x2 0x5 }
      - { series: tinykv_placement_regions_on_one_host, values: 0x2 6x2 0x2 }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 0h, exp_samples: [] }
      - expr: sum by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2h
        exp_samples: [{ labels: '{alertname="TinykvTooFewStores"}', value: 1 }]
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 3h, exp_samples: [] }
      - expr: sum by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5h
        exp_samples: [{ labels: '{alertname="TinykvHostHasMajority"}', value: 1 }]
      - { expr: ALERTS, eval_time: 6h, exp_samples: [] }
