# Alerts for a cluster of kv-node. They expect one Prometheus job for each cluster, named kv or kv-...:
#
#   scrape_configs:
#     - job_name: kv
#       static_configs:
#         - targets: ["10.0.0.1:9100", "10.0.0.2:9100", "10.0.0.3:9100"]   # --http of each node
groups:
  - name: kv
    rules:
      - alert: KvNoLeader
        # A node that does not answer knows no leader either, so that this also fires when all are down.
        expr: max by (job) (kv_has_leader or 0 * up{job=~"kv(-.*)?"}) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} has no leader: nothing can be read or written"
          description: Start the nodes that are down, and check the network between them. A majority must run.

      - alert: KvNodeDown
        expr: up{job=~"kv(-.*)?"} == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: Start the node again. Its log says why it has stopped.

      - alert: KvNodeNotReady
        expr: kv_healthcheck{name!~"disk|state"} == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot serve clients ({{ $labels.name }})"
          description: The reason is in /readyz of this node, and in its log.

      - alert: KvDiskFull
        # Older releases have only the second one.
        expr: kv_disk_full == 1 or on (job, instance) kv_healthcheck{name="disk"} == 0
        labels:
          severity: critical
        annotations:
          summary: "The log of {{ $labels.instance }} cannot grow: writes are refused"
          description: Free space on its disk, delete data, or raise the limit of open files. The node continues by itself.

      - alert: KvDiskLow
        expr: kv_disk_low == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full"
          description: Free space on it. Without room for a checkpoint, the log grows until the node refuses writes.

      - alert: KvStateDiffers
        expr: kv_healthcheck{name="state"} == 0
        labels:
          severity: critical
        annotations:
          summary: "The data of {{ $labels.instance }} is not that of the majority"
          description: Run kv-node verify. If the other nodes agree, replace the directory of this node by an empty one.

      - alert: KvFollowerBehind
        expr: kv_follower_lag_entries > 100000
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'Node {{ $labels.peer }} of {{ $labels.job }} lacks {{ printf "%.0f" $value }} entries'
          description: It is down, or its disk or network is slower than those of the others.

      - alert: KvManyElections
        expr: increase(kv_leader_changes_seen_total[15m]) > 4
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} has seen {{ printf "%.0f" $value }} new leaders within 15 minutes'
          description: kv-node status shows the reason of the last election. Slow disks and bad networks are usual ones.

      - alert: KvSlowDisk
        expr: histogram_quantile(0.99, rate(kv_log_sync_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Syncs of the log take over 100 ms on {{ $labels.instance }}"
          description: Every write waits for them. Look for other programs that use the same disk.

      - alert: KvRequestsRefused
        expr: sum by (job, instance, code) (rate(kv_errors_total{code=~"CLUSTERDOWN|LOADING|MISCONF|UNKNOWN"}[5m])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} refuses requests with {{ $labels.code }}"
          description: The page of commands says what each refusal means for the data.

      - alert: KvClientsNearLimit
        expr: kv_clients_connected > 0.9 * kv_clients_max
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} clients, and soon refuses further ones"
          description: Raise --max-clients and the limit of open files, or look for clients that open too many connections.

      - alert: KvClockWrong
        expr: abs(kv_clock_ahead_seconds) > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'The clock of {{ $labels.instance }} is {{ printf "%.1f" $value }} s from those of a majority'
          description: Correct it, for example with NTP. If a majority is wrong, data expires at the wrong time.

      - alert: KvArchiveBehind
        expr: max by (job) (kv_archive_behind) == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The archive of {{ $labels.job }} lacks writes"
          description: They would be lost together with the cluster. kv-node status says why it cannot be written.

      - alert: KvArchiveProblem
        expr: kv_archive_problem == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has a problem with the archive"
          description: Uploads, copies or retention fail, or objects were removed. kv-node status shows the cause.

      - alert: KvLogRepaired
        expr: increase(kv_entries_repaired_total[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} had lost entries of its log, and fetched them from other nodes"
          description: No data is lost. Check the disk.

      - alert: KvMemoryCorrupt
        expr: increase(kv_memory_corruptions_total[1h]) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} found its data in memory corrupt, and loaded it from its disk again"
          description: Clients may have read a wrong value. Test the memory of the machine, or move the node.

      - alert: KvDiskDamaged
        expr: increase(kv_scrub_flaws_total[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} has damaged the log or a checkpoint"
          description: The node repairs it by itself, and no data is lost. Check the disk, and replace it soon.
