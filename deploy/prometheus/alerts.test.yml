# Checks that each alert fires for its own cause and no other. Run with `promtool test rules alerts.test.yml`.
# Each series has one sample per minute. A test expression without `exp_samples` expects no alert.
rule_files:
  - alerts.yml

tests:
  # n3 has left the ring, so it owns no partitions and reports none without a quorum.
  - name: partitions without a quorum
    interval: 1m
    input_series:
      - { series: 'quorate_partitions{job="quorate", instance="n1"}', values: '256x20' }
      - { series: 'quorate_partitions{job="quorate", instance="n2"}', values: '256x20' }
      - { series: 'quorate_partitions{job="quorate", instance="n3"}', values: '0x20' }
      - { series: 'quorate_partitions_without_quorum{job="quorate", instance="n1"}', values: '0x5 120x15' }
      - { series: 'quorate_partitions_without_quorum{job="quorate", instance="n2"}', values: '0x5 120x15' }
      - { series: 'quorate_partitions_without_quorum{job="quorate", instance="n3"}', values: '0x20' }
    promql_expr_test:
      - expr: &firing count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 5m
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - { labels: '{alertname="QuoratePartitionsWithoutQuorum"}', value: 1 }

  - name: an unreachable region alerts once, and not for its lag
    interval: 1m
    input_series:
      - { series: 'quorate_region_up{job="quorate", instance="n1", region="us"}', values: '1x5 0x15' }
      - { series: 'quorate_region_up{job="quorate", instance="n2", region="us"}', values: '1x5 0x15' }
      - { series: 'quorate_region_up{job="quorate", instance="n1", region="ap"}', values: '1x20' }
      - { series: 'quorate_region_queue_age_seconds{job="quorate", instance="n1", region="us"}', values: '0x5 60+60x15' }
    promql_expr_test:
      - expr: *firing
        eval_time: 7m
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="QuorateRegionUnreachable"}', value: 1 }

  - name: a lagging region
    interval: 1m
    input_series:
      - { series: 'quorate_region_up{job="quorate", instance="n1", region="us"}', values: '1x20' }
      - { series: 'quorate_region_queue_age_seconds{job="quorate", instance="n1", region="us"}', values: '60x9 61x10' }
    promql_expr_test:
      - expr: *firing
        eval_time: 14m
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - { labels: '{alertname="QuorateRegionLagging"}', value: 1 }

  - name: a region that is not synced
    interval: 1m
    input_series:
      - { series: 'quorate_region_sync_age_seconds{job="quorate", instance="n1", region="us"}', values: '0+60x70' }
      - { series: 'quorate_region_sync_age_seconds{job="quorate", instance="n1", region="ap"}', values: '660x70' }
    promql_expr_test:
      - expr: *firing
        eval_time: 65m
      - expr: *firing
        eval_time: 67m
        exp_samples:
          - { labels: '{alertname="QuorateRegionSyncOld"}', value: 1 }

  # The other nodes still have a quorum, so this is not an outage.
  - name: an isolated node
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", instance="n1"}', values: '1x20' }
      - { series: 'up{job="quorate", instance="n2"}', values: '1x20' }
      - { series: 'up{job="quorate", instance="n3"}', values: '1x20' }
      - { series: 'quorate_build_info{job="quorate", instance="n1", name="n1"}', values: '1x20' }
      - { series: 'quorate_build_info{job="quorate", instance="n2", name="n2"}', values: '1x20' }
      - { series: 'quorate_build_info{job="quorate", instance="n3", name="n3"}', values: '1x20' }
      - { series: 'quorate_partitions{job="quorate", instance="n1"}', values: '256x20' }
      - { series: 'quorate_partitions{job="quorate", instance="n2"}', values: '256x20' }
      - { series: 'quorate_partitions{job="quorate", instance="n3"}', values: '256x20' }
      - { series: 'quorate_partitions_without_quorum{job="quorate", instance="n1"}', values: '0x20' }
      - { series: 'quorate_partitions_without_quorum{job="quorate", instance="n2"}', values: '0x20' }
      - { series: 'quorate_partitions_without_quorum{job="quorate", instance="n3"}', values: '0x5 256x15' }
      - { series: 'quorate_peer_up{job="quorate", instance="n1", peer="n2"}', values: '1x20' }
      - { series: 'quorate_peer_up{job="quorate", instance="n2", peer="n1"}', values: '1x20' }
      - { series: 'quorate_peer_up{job="quorate", instance="n1", peer="n3"}', values: '1x5 0x15' }
      - { series: 'quorate_peer_up{job="quorate", instance="n2", peer="n3"}', values: '1x5 0x15' }
      - { series: 'quorate_peer_up{job="quorate", instance="n3", peer="n1"}', values: '1x5 0x15' }
      - { series: 'quorate_peer_up{job="quorate", instance="n3", peer="n2"}', values: '1x5 0x15' }
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
      - expr: *firing
        eval_time: 13m
        exp_samples:
          - { labels: '{alertname="QuorateNodesCutOff", instance="n1"}', value: 1 }
          - { labels: '{alertname="QuorateNodesCutOff", instance="n2"}', value: 1 }
          - { labels: '{alertname="QuorateNodesCutOff", instance="n3"}', value: 2 }

  - name: a node that is down
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", instance="n1"}', values: '1x20' }
      - { series: 'up{job="quorate", instance="n2"}', values: '1x5 0x15' }
      - { series: 'quorate_build_info{job="quorate", instance="n1", name="n1"}', values: '1x20' }
      - { series: 'quorate_build_info{job="quorate", instance="n2", name="n2"}', values: '1x5 stale' }
      - { series: 'quorate_peer_up{job="quorate", instance="n1", peer="n2"}', values: '1x5 0x15' }
    promql_expr_test:
      - expr: *firing
        eval_time: 7m
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="QuorateNodeDown", instance="n2"}', value: 1 }

  - name: one target vanishes, and then all of them
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", instance="n1"}', values: '1x20 stale' }
      - { series: 'up{job="quorate", instance="n2"}', values: '1x5 stale' }
      - { series: 'up{job="quorate-other", instance="n1"}', values: '1x90' }
      - { series: 'quorate_build_info{job="quorate", instance="n2", name="n2"}', values: '1x5 stale' }
      - { series: 'quorate_peer_up{job="quorate", instance="n1", peer="n2"}', values: '1x5 0x14 stale' }
    promql_expr_test:
      - expr: *firing
        eval_time: 8m
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="QuorateNodeMissing"}', value: 1 }
      - expr: *firing
        eval_time: 80m
        exp_samples:
          - { labels: '{alertname="QuorateAllNodesDown"}', value: 1 }

  - name: all nodes down
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", instance="n1"}', values: '0x20' }
      - { series: 'up{job="quorate", instance="n2"}', values: '0x20' }
    promql_expr_test:
      - expr: *firing
        eval_time: 0m
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="QuorateAllNodesDown"}', value: 1 }
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="QuorateAllNodesDown"}', value: 1 }
          - { labels: '{alertname="QuorateNodeDown", instance="n1"}', value: 1 }
          - { labels: '{alertname="QuorateNodeDown", instance="n2"}', value: 1 }

  - name: a node that stays drained
    interval: 1m
    input_series:
      - { series: 'quorate_node_state{job="quorate", instance="n1", state="draining"}', values: '0x60' }
      - { series: 'quorate_node_state{job="quorate", instance="n2", state="draining"}', values: '1x60' }
    promql_expr_test:
      - expr: *firing
        eval_time: 29m
      - expr: *firing
        eval_time: 31m
        exp_samples:
          - { labels: '{alertname="QuorateNodeDrained", instance="n2"}', value: 1 }

  # n3 is within the tolerance, and n4 is corrected in time.
  - name: clocks that stay ahead or behind
    interval: 1m
    input_series:
      - { series: 'quorate_clock_offset_seconds{job="quorate", instance="n1"}', values: '0.6x10' }
      - { series: 'quorate_clock_offset_seconds{job="quorate", instance="n2"}', values: '-3600x10' }
      - { series: 'quorate_clock_offset_seconds{job="quorate", instance="n3"}', values: '0.4x10' }
      - { series: 'quorate_clock_offset_seconds{job="quorate", instance="n4"}', values: '60x4 0x5' }
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="QuorateClockOffset", instance="n1"}', value: 1 }
          - { labels: '{alertname="QuorateClockOffset", instance="n2"}', value: 1 }

  # Client errors do not count, and neither does an error rate below 1%.
  - name: failing operations
    interval: 1m
    input_series:
      - { series: 'quorate_operations_total{job="quorate", instance="n1", operation="put", level="quorum", outcome="stored"}', values: '0+9000x30' }
      - { series: 'quorate_operations_total{job="quorate", instance="n1", operation="put", level="quorum", outcome="forbidden"}', values: '0+9000x30' }
      - { series: 'quorate_operations_total{job="quorate", instance="n1", operation="put", level="quorum", outcome="corrupt"}', values: '0+60x30' }
      - { series: 'quorate_operations_total{job="quorate", instance="n1", operation="put", level="quorum", outcome="unavailable"}', values: '0x10 0+600x20' }
    promql_expr_test:
      - expr: *firing
        eval_time: 14m
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="QuorateOperationsFail"}', value: 1 }

  # Only 0.1% of gets are slow, and there are too few deletes to judge.
  - name: slow operations
    interval: 1m
    input_series:
      - { series: 'quorate_operation_duration_seconds_bucket{job="quorate", instance="n1", operation="get", le="0.262144"}', values: '0+9990x30' }
      - { series: 'quorate_operation_duration_seconds_bucket{job="quorate", instance="n1", operation="get", le="0.524288"}', values: '0+10000x30' }
      - { series: 'quorate_operation_duration_seconds_bucket{job="quorate", instance="n1", operation="get", le="+Inf"}', values: '0+10000x30' }
      - { series: 'quorate_operation_duration_seconds_count{job="quorate", instance="n1", operation="get"}', values: '0+10000x30' }
      - { series: 'quorate_operation_duration_seconds_bucket{job="quorate", instance="n1", operation="put", le="0.262144"}', values: '0+9800x30' }
      - { series: 'quorate_operation_duration_seconds_bucket{job="quorate", instance="n1", operation="put", le="0.524288"}', values: '0+10000x30' }
      - { series: 'quorate_operation_duration_seconds_bucket{job="quorate", instance="n1", operation="put", le="+Inf"}', values: '0+10000x30' }
      - { series: 'quorate_operation_duration_seconds_count{job="quorate", instance="n1", operation="put"}', values: '0+10000x30' }
      - { series: 'quorate_operation_duration_seconds_bucket{job="quorate", instance="n1", operation="delete", le="0.262144"}', values: '0+0x30' }
      - { series: 'quorate_operation_duration_seconds_bucket{job="quorate", instance="n1", operation="delete", le="0.524288"}', values: '0+6x30' }
      - { series: 'quorate_operation_duration_seconds_bucket{job="quorate", instance="n1", operation="delete", le="+Inf"}', values: '0+6x30' }
      - { series: 'quorate_operation_duration_seconds_count{job="quorate", instance="n1", operation="delete"}', values: '0+6x30' }
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="QuorateOperationsSlow"}', value: 1 }

  - name: too many operations, too many connections
    interval: 1m
    input_series:
      - { series: 'quorate_overloads_total{job="quorate", instance="n1"}', values: '0+600x20' }
      - { series: 'quorate_overloads_total{job="quorate", instance="n2"}', values: '0x20' }
      - { series: 'quorate_overloads_total{job="quorate", instance="n3"}', values: '0x20' }
      - { series: 'quorate_connections_refused_total{job="quorate", instance="n1"}', values: '0x20' }
      - { series: 'quorate_connections_refused_total{job="quorate", instance="n2"}', values: '0+600x20' }
      - { series: 'quorate_connections_refused_total{job="quorate", instance="n3"}', values: '0x20' }
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="QuorateOverloaded", instance="n1"}', value: 1 }
          - { labels: '{alertname="QuorateOverloaded", instance="n2"}', value: 1 }

  - name: a panic
    interval: 1m
    input_series:
      - { series: 'quorate_panics_total{job="quorate", instance="n1"}', values: '0x20' }
      - { series: 'quorate_panics_total{job="quorate", instance="n2"}', values: '0x9 1x20' }
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - { labels: '{alertname="QuoratePanics", instance="n2"}', value: 1 }
      - expr: *firing
        eval_time: 29m

  - name: a store that is full or has failed
    interval: 1m
    input_series:
      - { series: 'quorate_store_refuses_writes{job="quorate", instance="n1"}', values: '0x20' }
      - { series: 'quorate_store_refuses_writes{job="quorate", instance="n2"}', values: '0x5 1x15' }
    promql_expr_test:
      - expr: *firing
        eval_time: 6m
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - { labels: '{alertname="QuorateWritesRefused", instance="n2"}', value: 1 }

  - name: a disk that is nearly full
    interval: 1m
    input_series:
      - { series: 'quorate_store_low_on_space{job="quorate", instance="n1"}', values: '0x30' }
      - { series: 'quorate_store_low_on_space{job="quorate", instance="n4"}', values: '1x30' }
    promql_expr_test:
      - expr: *firing
        eval_time: 14m
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - { labels: '{alertname="QuorateDiskNearlyFull", instance="n4"}', value: 1 }

  # n2 comes back in time.
  - name: reaping waits for a node
    interval: 1m
    input_series:
      - { series: 'quorate_reap_waiting{job="quorate", instance="n1", node="n1"}', values: '0x130' }
      - { series: 'quorate_reap_waiting{job="quorate", instance="n1", node="n2"}', values: '1x100 0x30' }
      - { series: 'quorate_reap_waiting{job="quorate", instance="n1", node="n3"}', values: '1x130' }
      - { series: 'quorate_reap_waiting{job="quorate", instance="n4", node="n3"}', values: '1x130' }
    promql_expr_test:
      - expr: *firing
        eval_time: 119m
      - expr: *firing
        eval_time: 121m
        exp_samples:
          - { labels: '{alertname="QuorateReapingWaiting"}', value: 1 }

  - name: an old backup, and a node that missed the latest
    interval: 1m
    input_series:
      - { series: 'quorate_backup_age_seconds{job="quorate", instance="n1"}', values: '129000+60x30' }
      - { series: 'quorate_backup_age_seconds{job="quorate", instance="n2"}', values: '215400+60x30' }
    promql_expr_test:
      - expr: *firing
        eval_time: 14m
      - expr: *firing
        eval_time: 17m
        exp_samples:
          - { labels: '{alertname="QuorateBackupOld"}', value: 1 }

  - name: a damaged backup
    interval: 1m
    input_series:
      - { series: 'quorate_backup_damaged{job="quorate", instance="n1"}', values: '0x5 1x10' }
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
      - expr: *firing
        eval_time: 9m
        exp_samples:
          - { labels: '{alertname="QuorateBackupDamaged"}', value: 1 }

  - name: a blocked autopilot
    interval: 1m
    input_series:
      - { series: 'quorate_autopilot_state{job="quorate", instance="n1", state="blocked", reason="min_nodes"}', values: '1x40' }
      - { series: 'quorate_autopilot_state{job="other", instance="n1", state="waiting", reason="rebalancing"}', values: '1x40' }
    promql_expr_test:
      - expr: *firing
        eval_time: 29m
      - expr: *firing
        eval_time: 31m
        exp_samples:
          - { labels: '{alertname="QuorateAutopilotBlocked"}', value: 1 }

  - name: a slow disk
    interval: 1m
    input_series:
      - { series: 'quorate_disk_wait_seconds{job="quorate", instance="n1"}', values: '0.004x30' }
      - { series: 'quorate_disk_wait_seconds{job="quorate", instance="n2"}', values: '0.3x30' }
      - { series: 'quorate_disk_wait_seconds{job="quorate", instance="n3"}', values: '0.02x30' }
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - { labels: '{alertname="QuorateDiskSlow", instance="n2"}', value: 1 }

  # The hints for n3 are eventually delivered. Those for n4 are waiting for it to come back.
  - name: hints that are not delivered
    interval: 1m
    input_series:
      - { series: 'quorate_hints{job="quorate", instance="n1", peer="n2"}', values: '50x40' }
      - { series: 'quorate_peer_up{job="quorate", instance="n1", peer="n2"}', values: '1x40' }
      - { series: 'quorate_hints_delivered_total{job="quorate", instance="n1"}', values: '0x40' }
      - { series: 'quorate_hints{job="quorate", instance="n2", peer="n3"}', values: '50x10 5000-100x30' }
      - { series: 'quorate_peer_up{job="quorate", instance="n2", peer="n3"}', values: '1x40' }
      - { series: 'quorate_hints_delivered_total{job="quorate", instance="n2"}', values: '0x10 0+100x30' }
      - { series: 'quorate_hints{job="quorate", instance="n3", peer="n4"}', values: '50x40' }
      - { series: 'quorate_peer_up{job="quorate", instance="n3", peer="n4"}', values: '0x40' }
      - { series: 'quorate_peer_up{job="quorate", instance="n1", peer="n4"}', values: '1x40' }
      - { series: 'quorate_hints_delivered_total{job="quorate", instance="n3"}', values: '0x40' }
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="QuorateHintsNotDelivered", instance="n1"}', value: 1 }

  - name: records that stay damaged
    interval: 1m
    input_series:
      - { series: 'quorate_unreadable_records{job="quorate", instance="n1"}', values: '0x30' }
      - { series: 'quorate_unreadable_records{job="quorate", instance="n2"}', values: '3x30' }
    promql_expr_test:
      - expr: *firing
        eval_time: 14m
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - { labels: '{alertname="QuorateUnreadableRecords", instance="n2"}', value: 1 }

  # n1 is a little late, and n3 scrubs only on request.
  - name: an overdue scrub
    interval: 1m
    input_series:
      - { series: 'quorate_scrub_age_seconds{job="quorate", instance="n1"}', values: '700000+60x30' }
      - { series: 'quorate_scrub_period_seconds{job="quorate", instance="n1"}', values: '604800x30' }
      - { series: 'quorate_scrub_age_seconds{job="quorate", instance="n2"}', values: '1209601+60x30' }
      - { series: 'quorate_scrub_period_seconds{job="quorate", instance="n2"}', values: '604800x30' }
      - { series: 'quorate_scrub_age_seconds{job="quorate", instance="n3"}', values: '9000000+60x30' }
      - { series: 'quorate_scrub_period_seconds{job="quorate", instance="n3"}', values: '0x30' }
    promql_expr_test:
      - expr: *firing
        eval_time: 14m
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - { labels: '{alertname="QuorateScrubOld", instance="n2"}', value: 1 }

  # n1 is receiving one large partition, and n3 is stalled.
  - name: a stalled rebalance
    interval: 1m
    input_series:
      - { series: 'quorate_moving_partitions{job="quorate", instance="n1", direction="in"}', values: '1x60' }
      - { series: 'quorate_moving_partitions{job="quorate", instance="n2", direction="in"}', values: '0x60' }
      - { series: 'quorate_moving_partitions{job="quorate", instance="n3", direction="in"}', values: '12x60' }
      - { series: 'quorate_moved_bytes_total{job="quorate", instance="n1"}', values: '0+1000000x60' }
      - { series: 'quorate_moved_bytes_total{job="quorate", instance="n2"}', values: '0x60' }
      - { series: 'quorate_moved_bytes_total{job="quorate", instance="n3"}', values: '5000000x60' }
    promql_expr_test:
      - expr: *firing
        eval_time: 14m
      - expr: *firing
        eval_time: 40m
        exp_samples:
          - { labels: '{alertname="QuorateMovesStandStill", instance="n3"}', value: 1 }

  - name: a node with a stale epoch
    interval: 1m
    input_series:
      - { series: 'quorate_ring_epoch{job="quorate", instance="n1"}', values: '4x30' }
      - { series: 'quorate_ring_epoch{job="quorate", instance="n2"}', values: '4x30' }
      - { series: 'quorate_ring_epoch{job="quorate", instance="n3"}', values: '3x30' }
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - { labels: '{alertname="QuorateEpochsDiffer", instance="n3"}', value: 1 }

  # Both clusters are mixed for ten hours. Only the second is then finalized.
  - name: an upgrade that is not finalized
    interval: 1m
    input_series:
      - { series: 'quorate_upgrade_state{job="quorate", instance="n1", state="mixed"}', values: '1x600 0x900' }
      - { series: 'quorate_upgrade_state{job="quorate", instance="n1", state="pending"}', values: '0x600 1x900' }
      - { series: 'quorate_upgrade_state{job="quorate", instance="n1", state="complete"}', values: '0x1501' }
      - { series: 'quorate_upgrade_state{job="quorate-2", instance="n1", state="mixed"}', values: '1x600 0x900' }
      - { series: 'quorate_upgrade_state{job="quorate-2", instance="n1", state="complete"}', values: '0x600 1x900' }
    promql_expr_test:
      - expr: *firing
        eval_time: 23h
      - expr: *firing
        eval_time: 25h
        exp_samples:
          - { labels: '{alertname="QuorateUpgradeUnfinished"}', value: 1 }

  - name: certificates that expire
    interval: 1m
    input_series:
      - { series: 'quorate_certificate_left_seconds{job="quorate", instance="n1"}', values: '2592000x120' }
      - { series: 'quorate_certificate_left_seconds{job="quorate", instance="n2"}', values: '1209600x120' }
      - { series: 'quorate_certificate_left_seconds{job="quorate", instance="n3"}', values: '432000x120' }
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="QuorateCertificateExpiresSoon", instance="n3"}', value: 1 }
      - expr: *firing
        eval_time: 61m
        exp_samples:
          - { labels: '{alertname="QuorateCertificateExpires", instance="n2"}', value: 1 }
          - { labels: '{alertname="QuorateCertificateExpiresSoon", instance="n3"}', value: 1 }

  - name: a CA that expires
    interval: 1m
    input_series:
      - { series: 'quorate_ca_left_seconds{job="quorate", instance="n1"}', values: '5184000x120' }
      - { series: 'quorate_ca_left_seconds{job="quorate", instance="n2"}', values: '5183999x120' }
    promql_expr_test:
      - expr: *firing
        eval_time: 59m
      - expr: *firing
        eval_time: 61m
        exp_samples:
          - { labels: '{alertname="QuorateCaExpires", instance="n2"}', value: 1 }

  # Includes a drain and restart with hinted handoff, a rebalance, one burst of timeouts and one of rejections.
  - name: nothing fires in a healthy cluster
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", instance="n1"}', values: '1x120' }
      - { series: 'quorate_build_info{job="quorate", instance="n1", name="n1", version="0.1.0"}', values: '1x120' }
      - { series: 'quorate_node_state{job="quorate", instance="n1", state="draining"}', values: '0x120' }
      - { series: 'quorate_ring_epoch{job="quorate", instance="n1"}', values: '2x29 3x90' }
      - { series: 'quorate_partitions{job="quorate", instance="n1"}', values: '256x120' }
      - { series: 'quorate_partitions_without_quorum{job="quorate", instance="n1"}', values: '0x120' }
      - { series: 'quorate_certificate_left_seconds{job="quorate", instance="n1"}', values: '5184000-60x120' }
      - { series: 'quorate_panics_total{job="quorate", instance="n1"}', values: '0x120' }
      - { series: 'quorate_overloads_total{job="quorate", instance="n1"}', values: '0x80 500x40' }
      - { series: 'quorate_connections_refused_total{job="quorate", instance="n1"}', values: '0x120' }
      - { series: 'quorate_store_refuses_writes{job="quorate", instance="n1"}', values: '0x120' }
      - { series: 'quorate_store_low_on_space{job="quorate", instance="n1"}', values: '0x120' }
      - { series: 'quorate_disk_wait_seconds{job="quorate", instance="n1"}', values: '0.03x120' }
      - { series: 'quorate_unreadable_records{job="quorate", instance="n1"}', values: '0x70 5x3 0x46' }
      - { series: 'quorate_hints_delivered_total{job="quorate", instance="n1"}', values: '0x60 0+100x59' }
      - { series: 'quorate_moving_partitions{job="quorate", instance="n1", direction="in"}', values: '0x30 256-4x60 0x30' }
      - { series: 'quorate_moved_bytes_total{job="quorate", instance="n1"}', values: '0x30 0+1000000x89' }
      - { series: 'quorate_peer_up{job="quorate", instance="n1", peer="n2"}', values: '1x120' }
      - { series: 'quorate_hints{job="quorate", instance="n1", peer="n2"}', values: '0x120' }
      - { series: 'quorate_peer_up{job="quorate", instance="n1", peer="n3"}', values: '1x60 0 1x60' }
      - { series: 'quorate_hints{job="quorate", instance="n1", peer="n3"}', values: '0x60 6000-100x59' }
      - { series: 'quorate_operations_total{job="quorate", instance="n1", operation="get", level="bucket", outcome="found"}', values: '0+6000x120' }
      - { series: 'quorate_operations_total{job="quorate", instance="n1", operation="put", level="bucket", outcome="invalid_request"}', values: '0+3000x120' }
      - { series: 'quorate_operations_total{job="quorate", instance="n1", operation="put", level="bucket", outcome="quorum_timeout"}', values: '0x90 3000x30' }
      - { series: 'quorate_operation_duration_seconds_bucket{job="quorate", instance="n1", operation="get", le="0.131072"}', values: '0+6000x120' }
      - { series: 'quorate_operation_duration_seconds_bucket{job="quorate", instance="n1", operation="get", le="0.262144"}', values: '0+6000x120' }
      - { series: 'quorate_operation_duration_seconds_bucket{job="quorate", instance="n1", operation="get", le="+Inf"}', values: '0+6000x120' }
      - { series: 'quorate_operation_duration_seconds_count{job="quorate", instance="n1", operation="get"}', values: '0+6000x120' }
      - { series: 'up{job="quorate", instance="n2"}', values: '1x120' }
      - { series: 'quorate_build_info{job="quorate", instance="n2", name="n2", version="0.1.0"}', values: '1x120' }
      - { series: 'quorate_node_state{job="quorate", instance="n2", state="draining"}', values: '0x120' }
      - { series: 'quorate_ring_epoch{job="quorate", instance="n2"}', values: '2x30 3x89' }
      - { series: 'quorate_partitions{job="quorate", instance="n2"}', values: '256x120' }
      - { series: 'quorate_partitions_without_quorum{job="quorate", instance="n2"}', values: '0x120' }
      - { series: 'quorate_certificate_left_seconds{job="quorate", instance="n2"}', values: '5184000-60x120' }
      - { series: 'quorate_panics_total{job="quorate", instance="n2"}', values: '0x120' }
      - { series: 'quorate_overloads_total{job="quorate", instance="n2"}', values: '0x80 500x40' }
      - { series: 'quorate_connections_refused_total{job="quorate", instance="n2"}', values: '0x120' }
      - { series: 'quorate_store_refuses_writes{job="quorate", instance="n2"}', values: '0x120' }
      - { series: 'quorate_store_low_on_space{job="quorate", instance="n2"}', values: '0x120' }
      - { series: 'quorate_disk_wait_seconds{job="quorate", instance="n2"}', values: '0.06x120' }
      - { series: 'quorate_unreadable_records{job="quorate", instance="n2"}', values: '0x70 5x3 0x46' }
      - { series: 'quorate_hints_delivered_total{job="quorate", instance="n2"}', values: '0x60 0+100x59' }
      - { series: 'quorate_moving_partitions{job="quorate", instance="n2", direction="in"}', values: '0x30 256-4x60 0x30' }
      - { series: 'quorate_moved_bytes_total{job="quorate", instance="n2"}', values: '0x30 0+1000000x89' }
      - { series: 'quorate_peer_up{job="quorate", instance="n2", peer="n1"}', values: '1x120' }
      - { series: 'quorate_hints{job="quorate", instance="n2", peer="n1"}', values: '0x120' }
      - { series: 'quorate_peer_up{job="quorate", instance="n2", peer="n3"}', values: '1x60 0 1x60' }
      - { series: 'quorate_hints{job="quorate", instance="n2", peer="n3"}', values: '0x60 6000-100x59' }
      - { series: 'quorate_operations_total{job="quorate", instance="n2", operation="get", level="bucket", outcome="found"}', values: '0+6000x120' }
      - { series: 'quorate_operations_total{job="quorate", instance="n2", operation="put", level="bucket", outcome="invalid_request"}', values: '0+3000x120' }
      - { series: 'quorate_operations_total{job="quorate", instance="n2", operation="put", level="bucket", outcome="quorum_timeout"}', values: '0x90 3000x30' }
      - { series: 'quorate_operation_duration_seconds_bucket{job="quorate", instance="n2", operation="get", le="0.131072"}', values: '0+6000x120' }
      - { series: 'quorate_operation_duration_seconds_bucket{job="quorate", instance="n2", operation="get", le="0.262144"}', values: '0+6000x120' }
      - { series: 'quorate_operation_duration_seconds_bucket{job="quorate", instance="n2", operation="get", le="+Inf"}', values: '0+6000x120' }
      - { series: 'quorate_operation_duration_seconds_count{job="quorate", instance="n2", operation="get"}', values: '0+6000x120' }
      - { series: 'up{job="quorate", instance="n3"}', values: '1x60 0 1x60' }
      - { series: 'quorate_build_info{job="quorate", instance="n3", name="n3", version="0.1.0"}', values: '1x60 stale 1x60' }
      - { series: 'quorate_node_state{job="quorate", instance="n3", state="draining"}', values: '0x50 1x9 stale 0x60' }
      - { series: 'quorate_ring_epoch{job="quorate", instance="n3"}', values: '2x30 3x89' }
      - { series: 'quorate_partitions{job="quorate", instance="n3"}', values: '256x120' }
      - { series: 'quorate_partitions_without_quorum{job="quorate", instance="n3"}', values: '0x120' }
      - { series: 'quorate_certificate_left_seconds{job="quorate", instance="n3"}', values: '5184000-60x120' }
      - { series: 'quorate_panics_total{job="quorate", instance="n3"}', values: '0x120' }
      - { series: 'quorate_overloads_total{job="quorate", instance="n3"}', values: '0x80 500x40' }
      - { series: 'quorate_connections_refused_total{job="quorate", instance="n3"}', values: '0x120' }
      - { series: 'quorate_store_refuses_writes{job="quorate", instance="n3"}', values: '0x120' }
      - { series: 'quorate_store_low_on_space{job="quorate", instance="n3"}', values: '0x120' }
      - { series: 'quorate_disk_wait_seconds{job="quorate", instance="n3"}', values: '0.03x120' }
      - { series: 'quorate_unreadable_records{job="quorate", instance="n3"}', values: '0x70 5x3 0x46' }
      - { series: 'quorate_hints_delivered_total{job="quorate", instance="n3"}', values: '0x60 0+100x59' }
      - { series: 'quorate_moving_partitions{job="quorate", instance="n3", direction="in"}', values: '0x30 256-4x60 0x30' }
      - { series: 'quorate_moved_bytes_total{job="quorate", instance="n3"}', values: '0x30 0+1000000x89' }
      - { series: 'quorate_peer_up{job="quorate", instance="n3", peer="n1"}', values: '1x120' }
      - { series: 'quorate_hints{job="quorate", instance="n3", peer="n1"}', values: '0x120' }
      - { series: 'quorate_peer_up{job="quorate", instance="n3", peer="n2"}', values: '1x120' }
      - { series: 'quorate_hints{job="quorate", instance="n3", peer="n2"}', values: '0x120' }
      - { series: 'quorate_operations_total{job="quorate", instance="n3", operation="get", level="bucket", outcome="found"}', values: '0+6000x120' }
      - { series: 'quorate_operations_total{job="quorate", instance="n3", operation="put", level="bucket", outcome="invalid_request"}', values: '0+3000x120' }
      - { series: 'quorate_operations_total{job="quorate", instance="n3", operation="put", level="bucket", outcome="quorum_timeout"}', values: '0x90 3000x30' }
      - { series: 'quorate_operation_duration_seconds_bucket{job="quorate", instance="n3", operation="get", le="0.131072"}', values: '0+6000x120' }
      - { series: 'quorate_operation_duration_seconds_bucket{job="quorate", instance="n3", operation="get", le="0.262144"}', values: '0+6000x120' }
      - { series: 'quorate_operation_duration_seconds_bucket{job="quorate", instance="n3", operation="get", le="+Inf"}', values: '0+6000x120' }
      - { series: 'quorate_operation_duration_seconds_count{job="quorate", instance="n3", operation="get"}', values: '0+6000x120' }
    promql_expr_test:
      - expr: max_over_time(ALERTS{alertstate="firing"}[3h])
        eval_time: 2h
