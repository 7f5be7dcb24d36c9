# Alert rules for Quorate. docs/reference/metrics.md describes each alert and how to install this file.
#
# Each cluster is a job whose name starts with `quorate`. The `for` durations are longer than a restart and than the
# rate windows, so that neither a restart nor a single burst fires an alert. The `quorate` commands in the annotations
# connect to QUORATE_ENDPOINTS, or to 127.0.0.1:7601 by default.
groups:
  - name: quorate
    rules:
      # Client-visible problems

      # An isolated node also sees no quorum, so this fires only if every node that owns data reports it.
      - alert: QuoratePartitionsWithoutQuorum
        expr: min by (job) (quorate_partitions_without_quorum and on (job, instance) quorate_partitions > 0) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }}: {{ $value }} partitions have no quorum"
          description: Several nodes are down or unreachable. Operations at `quorum` fail for keys in these partitions.
          action: >-
            Start the nodes that `quorate status` reports as down. If one is permanently lost, replace it with
            `quorate serve --join HOST:PORT --replace NAME`.

      # With all nodes down, the alert above has no data. Under service discovery, `up` has none either.
      - alert: QuorateAllNodesDown
        expr: |
          max by (job) (max_over_time(up{job=~"quorate.*"}[1d]))
          unless max by (job) (up{job=~"quorate.*"}) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }}: all nodes are down"
          description: All nodes are down, or all of them reject scrapes.
          action: >-
            Run `quorate status` and start any nodes that are down. If they are up, check Status, Targets in Prometheus
            for the scrape error.

      - alert: QuorateOperationsFail
        expr: |
          (
            sum by (job, outcome) (
              rate(quorate_operations_total{operation!~"watch|feed", outcome=~"internal|unavailable|quorum_timeout|overloaded|corrupt|storage_full"}[3m])
            ) > 0.05
          )
          / on (job) group_left ()
            sum by (job) (rate(quorate_operations_total{operation!~"watch|feed"}[3m]))
          > 0.01
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }}: {{ $value | humanizePercentage }} of operations fail with {{ $labels.outcome }}"
          description: Operations are failing with a server-side error. Client errors are not counted.
          action: >-
            Run `quorate status` for the cause and the fix. For `corrupt` errors, run
            `quorate repair run --scrub --wait`.

      # The threshold is a histogram bucket boundary, because quantiles between boundaries are only estimates.
      - alert: QuorateOperationsSlow
        expr: |
          histogram_quantile(0.99, sum by (job, operation, le) (rate(quorate_operation_duration_seconds_bucket[5m]))) > 0.262144
          and on (job, operation)
            sum by (job, operation) (rate(quorate_operation_duration_seconds_count{operation!="scan"}[5m])) > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: p99 {{ $labels.operation }} latency is {{ $value | humanizeDuration }}"
          description: >-
            Disks are slow or busy, nodes are short of CPU, or a client is sending more than the cluster can handle.
          action: >-
            Run `quorate slow` to see where the time goes, and look for busy clients with `quorate clients`. To
            rate-limit a user, run `quorate auth limit USER --operations COUNT`.

      - alert: QuorateOverloaded
        expr: rate(quorate_overloads_total[3m]) + rate(quorate_connections_refused_total[3m]) > 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is rejecting {{ $value | humanize }} operations or connections per second"
          description: The node has reached its `[admission]` limit on operations in flight or open connections.
          action: >-
            Find the busiest user with `quorate clients` and limit it with `quorate auth limit USER --operations COUNT`,
            add nodes with `quorate serve --join HOST:PORT`, or raise the limits.

      # Nodes

      - alert: QuorateNodeDown
        expr: up{job=~"quorate.*"} == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is down"
          description: The process has exited, the machine or its network is down, or the node rejects scrapes.
          action: >-
            `quorate status` shows what another failure would affect. Check the node's log and start it. If it is
            permanently lost, replace it with `quorate serve --join HOST:PORT --replace NAME`.

      # Service discovery drops a pod without an address, so only its peers can report it.
      - alert: QuorateNodeMissing
        expr: |
          max by (job, peer) (quorate_peer_up) == 0
          unless on (job, peer) label_replace(quorate_build_info, "peer", "$1", "name", "(.+)")
          unless on (job) up == 0
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.peer }} is down, and is not a Prometheus target"
          description: No node can reach this member of the ring. Its pod may be pending or deleted.
          action: >-
            Check why its pod or machine is missing. `quorate status` shows what another failure would affect.

      # Joining on quorate_build_info excludes peers that are down.
      - alert: QuorateNodesCutOff
        expr: |
          quorate_peer_up == 0
          and on (job, peer) label_replace(quorate_build_info, "peer", "$1", "name", "(.+)")
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot reach {{ $labels.peer }}, which is up"
          description: >-
            A network partition or firewall separates the two nodes, or one rejects the other's certificate or secret.
          action: >-
            `quorate status` shows which peers each node can reach, and the log of {{ $labels.instance }} has the
            reason. Nodes need TCP and UDP on the `listen` port.

      - alert: QuorateNodeDrained
        expr: quorate_node_state{state="draining"} == 1
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has been drained for 30 minutes"
          description: The node was drained but not restarted. It is not accepting client requests.
          action: Restart the node, or put it back in service with `quorate node drain NAME --undo`.

      - alert: QuorateClockOffset
        expr: abs(quorate_clock_offset_seconds) > 0.5
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: the system clock is off by {{ $value | humanizeDuration }}"
          description: >-
            In a ring of three or more, the node uses the median of the nodes' clocks instead. In a smaller ring, or
            with a second wrong clock, values and locks can expire at the wrong time.
          action: Synchronize the clock with NTP. `quorate status` names the nodes that are over a second off.

      # Aggregated, so that neither a restart nor a change of state resets the 24 hours.
      - alert: QuorateUpgradeUnfinished
        expr: max by (job) (quorate_upgrade_state{state!="complete"}) == 1
        for: 24h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: an upgrade has been unfinished for a day"
          description: >-
            Nodes run different releases, or the upgrade is not finalized. Features of the new cluster version are
            unavailable.
          action: >-
            `quorate upgrade status` shows the next step. Once all nodes run the same release, run
            `quorate upgrade finalize`. After that, they cannot be rolled back.

      - alert: QuoratePanics
        expr: increase(quorate_panics_total[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} closed connections after a panic"
          description: This is a bug. The node is still running, and clients have reconnected.
          action: Please report it, and include the node's log and the output of `quorate status --counters`.

      # Disks

      - alert: QuorateWritesRefused
        expr: quorate_store_refuses_writes == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is rejecting writes"
          description: >-
            Its store is full or has failed after a disk error. Other nodes are taking its writes, so their disks are
            filling up too.
          action: >-
            Run `quorate status` for the cause. If the store is full, free disk space, raise `max_bytes`, or delete
            keys. If it has failed, check the disk and restart the node.

      - alert: QuorateDiskNearlyFull
        expr: quorate_store_low_on_space == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is running out of disk space"
          description: >-
            Its disk is low on free space or inodes, or a shard is using 75% of its capacity and will reject writes at
            85%.
          action: >-
            Free disk space, raise `max_bytes`, or add a node with `quorate serve --join HOST:PORT`. `quorate status`
            shows whether reaping is waiting for a node.

      # For daily backups that take up to twelve hours. The metric is absent until the first backup.
      - alert: QuorateBackupOld
        expr: min by (job) (quorate_backup_age_seconds) > 36 * 3600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The last successful backup began {{ $value | humanizeDuration }} ago"
          description: Writes since then would be lost with the cluster.
          action: Check the log of the backup timer or CronJob, then run `quorate backup create LOCATION`.

      - alert: QuorateBackupDamaged
        expr: max by (job) (quorate_backup_damaged) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: A backup has found damaged files in its location
          description: It has copied their keys again, but earlier backups restore only with `--skip-damaged`.
          action: Check the storage and its lifecycle rules, then run `quorate backup verify LOCATION`.

      # Two hours leave time for maintenance on a node.
      - alert: QuorateAutopilotBlocked
        expr: max by (job) (quorate_autopilot_state{state="blocked"}) == 1
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "The autopilot is blocked"
          description: >-
            A safety check keeps the autopilot from changing the ring, so nodes may be waiting to join, leave or be
            replaced.
          action: >-
            Run `quorate autopilot status` for the reason.

      - alert: QuorateReapingWaiting
        expr: max by (job, node) (quorate_reap_waiting) == 1
        for: 2h
        labels:
          severity: warning
        annotations:
          summary: "Reaping is waiting for {{ $labels.node }}"
          description: >-
            Deleted and expired keys are accumulating in the partitions that this node may hold. Expired values are
            still stripped of their data.
          action: >-
            Start the node, or replace it with `quorate serve --join HOST:PORT --replace NAME`. If it has already been
            replaced and will not return, lock it out with `quorate reap --yes`.

      # The same thresholds as in `quorate status`. If all disks are equally slow, QuorateOperationsSlow fires instead.
      - alert: QuorateDiskSlow
        expr: |
          (avg_over_time(quorate_disk_wait_seconds[5m]) > 0.05)
          > on (job) group_left ()
            4 * min by (job) (avg_over_time(quorate_disk_wait_seconds[5m]))
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: writes wait {{ $value | humanizeDuration }} for the disk"
          description: >-
            That is more than four times as long as on another node. The disk is failing, or other programs are using
            it.
          action: >-
            Compare the disks with `quorate status` and check this one. If it is failing, replace the node with
            `quorate serve --join HOST:PORT --replace NAME`.

      # Repair and rebalancing

      - alert: QuorateHintsNotDelivered
        expr: |
          min_over_time(quorate_hints[10m]) > 0
          and min_over_time(quorate_peer_up[10m]) == 1
          and on (job, instance) increase(quorate_hints_delivered_total[10m]) == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot deliver {{ $value }} hints to {{ $labels.peer }}"
          description: "{{ $labels.peer }} is up but rejects the hints because its store is full or has failed."
          action: >-
            Check the state of {{ $labels.peer }} with `quorate status`. After fixing it, run
            `quorate repair run --hints --wait` to deliver the hints immediately.

      - alert: QuorateUnreadableRecords
        expr: quorate_unreadable_records > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} damaged records that have not been rebuilt"
          description: >-
            Too few other owners are responding, or there is no other copy. Reads that need these records fail with
            `corrupt`.
          action: >-
            Start all nodes and run `quorate repair run --scrub --wait`. If damaged records remain, see
            docs/guides/repair.md for how to discard them. If their number grows, this machine's disk or memory is
            failing.

      - alert: QuorateScrubOld
        expr: quorate_scrub_age_seconds > 2 * (quorate_scrub_period_seconds > 0)
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has not completed a scrub for {{ $value | humanizeDuration }}"
          description: Damage to records that are rarely read may go unnoticed. The node is overloaded, or was down.
          action: >-
            Run `quorate repair run --scrub --node NAME --wait`. If the alert returns, see docs/guides/repair.md for
            the causes.

      - alert: QuorateMovesStandStill
        expr: |
          quorate_moving_partitions{direction="in"} > 0
          and changes(quorate_moving_partitions{direction="in"}[15m]) == 0
          and on (job, instance) increase(quorate_moved_bytes_total[15m]) == 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: rebalancing has stalled with {{ $value }} partitions left to receive"
          description: A source node is down, this node is out of disk space, or damaged records have no other copy.
          action: >-
            `quorate ring transfers` shows what each transfer is waiting for. `quorate ring abort` reverts the change.

      - alert: QuorateEpochsDiffer
        expr: quorate_ring_epoch < on (job) group_left () max by (job) (quorate_ring_epoch)
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is still at ring epoch {{ $value }}"
          description: The node cannot reach its peers, or is no longer a member of the ring.
          action: >-
            `quorate status` shows each node's epoch and whether this node can be stopped. If it is still a member,
            check its log for unreachable peers.

      # Certificates. If you renew them automatically, do so more than three weeks before they expire.

      - alert: QuorateCertificateExpires
        expr: quorate_certificate_left_seconds < 21 * 86400 >= 7 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }}: the certificate or a CA in its chain expires in {{ $value | humanizeDuration }}
          description: Once it expires, clients and peers will reject this node.
          action: >-
            `quorate status` shows which certificate is expiring. If it is the node's own, run
            `quorate certs create-node NAME HOST --renew` and copy the certificate and key to the node.

      - alert: QuorateCertificateExpiresSoon
        expr: quorate_certificate_left_seconds < 7 * 86400
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $labels.instance }}: the certificate or a CA in its chain expires in {{ $value | humanizeDuration }}
          description: Once it expires, clients and peers will reject this node.
          action: >-
            `quorate status` shows which certificate is expiring. If it is the node's own, run
            `quorate certs create-node NAME HOST --renew` and copy the certificate and key to the node.

      # A new CA must reach every client before the nodes use it, so this warns earlier.
      - alert: QuorateCaExpires
        expr: quorate_ca_left_seconds < 60 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }}: a CA in the certificate chain expires in {{ $value | humanizeDuration }}"
          description: Once a root or intermediate CA expires, clients reject the certificates that it issued.
          action: "`quorate status` identifies the CA. Rotate it as described in docs/guides/security.md."

      # Regions. Scrape each region as its own job; the label `region` names the other end of a link.

      - alert: QuorateRegionUnreachable
        expr: count by (job, region) (quorate_region_up == 0)
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: region {{ $labels.region }} is unreachable from {{ $value }} of the nodes"
          description: >-
            Their writes are not streamed to it, and fail at each_quorum. If it is the primary, operations on strong
            keys fail too.
          action: "`quorate region status` shows the error. If the region is lost, see docs/guides/regions.md."

      - alert: QuorateRegionLagging
        expr: max by (job, region) (quorate_region_queue_age_seconds and quorate_region_up == 1) > 60
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: replication to {{ $labels.region }} is {{ $value | humanizeDuration }} behind"
          description: The region responds, but does not keep up with the writes. Its clients read stale values.
          action: Run `quorate status` in that region, and check the bandwidth to it.

      # Passes run every 10 minutes. Unlike the queue's age, this also covers writes that the stream has lost.
      - alert: QuorateRegionSyncOld
        expr: max by (job, region) (quorate_region_sync_age_seconds) > 3600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: no complete sync from {{ $labels.region }} for {{ $value | humanizeDuration }}"
          description: Writes that it has accepted since then may be missing here, and could be lost with it.
          action: "`quorate region status` shows why. Sync needs a majority of each partition's owners in both regions."
