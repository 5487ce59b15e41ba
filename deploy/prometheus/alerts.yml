# Alerts for kv-node clusters. They expect one Prometheus job per cluster, named kv or kv-...:
#
#   scrape_configs:
#     - job_name: kv
#       static_configs:
#         - targets: ["10.0.0.1:9100", "10.0.0.2:9100", "10.0.0.3:9100"]   # --http of each node
#       # If the cluster has a password. This user needs only +info: see Users in docs/security.md.
#       # Without a password, protected mode admits only a Prometheus on the node's own machine.
#       basic_auth: {username: prometheus, password_file: /etc/prometheus/kv-password}
#       # If the nodes have --client-cert:
#       # scheme: https
#       # tls_config:
#       #   ca_file: /etc/prometheus/kv-authority.pem
#       #   # If they have --client-authority, a certificate of that CA:
#       #   cert_file: /etc/prometheus/kv-prometheus.pem
#       #   key_file: /etc/prometheus/kv-prometheus.key
#
# A sharded cluster has one job per shard, named after the cluster: kv/shard-1, kv/shard-2 and so on.
# The proxies have one job, named kv_proxy, whose targets are their --http addresses. They need no login.
groups:
  - name: kv
    rules:
      - alert: KvNoLeader
        # A node that is down counts as having no leader, so this also fires when all nodes are down.
        expr: max by (job) (kv_has_leader or 0 * up{job=~"kv([-/].*)?"}) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} has no leader: reads and writes fail"
          description: Start the nodes that are down, and check the network between them. The cluster needs a quorum.

      - alert: KvSlotsUnavailable
        # One alert for the cluster. A node without a leader knows too little to count, and does not raise the condition.
        expr: >-
          max by (job) (label_replace(
          kv_slots_unavailable and on (job, instance) kv_condition{name="slots_unavailable"} == 1,
          "job", "$1", "job", "(.*)[-/]shard-[0-9]+"))
        for: 1m
        labels:
          severity: critical
          name: slots_unavailable
        annotations:
          summary: "{{ $value }} slots of {{ $labels.job }} are unavailable: requests for their keys fail"
          description: A shard has no leader, or slots have no owner. kv-node shard status says what to do.

      - alert: KvShardNotMonitored
        # The cluster has more shards than jobs. In a shared job, the leader of one shard would hide the loss of another's.
        expr: >-
          max by (job) (label_replace(kv_shards, "job", "$1", "job", "(.*)[-/]shard-[0-9]+"))
          > count by (job) (label_replace(
          label_replace(count by (job) (up{job=~"kv([-/].*)?"}), "shard", "$1", "job", "(.*)"),
          "job", "$1", "job", "(.*)[-/]shard-[0-9]+"))
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} has {{ $value }} shards, but fewer Prometheus jobs"
          description: Scrape each shard in a job of its own, named CLUSTER/shard-N. Otherwise alerts can miss its failures.

      - alert: KvNodeDown
        expr: up{job=~"kv([-/].*)?"} == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is unreachable"
          description: Restart the node, and check its log for why it exited.

      - alert: KvNodeNotReady
        expr: kv_healthcheck{name!~"disk|state"} == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot serve clients ({{ $labels.name }})"
          description: See the node's /readyz endpoint and its log for the reason.

      - alert: KvCondition
        # Every condition that has no rule of its own below, with the severity that the node gives it.
        expr: kv_condition{name!~"disk_(full|low|corruption)|memory_corruption|clock_skew|client_limit|archive_(behind|problem)|slots_unavailable"} == 1
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} reports {{ $labels.name }}"
          description: kv-node status says what to do. See Conditions in docs/monitoring.md.

      - alert: KvDiskFull
        # Older releases export only the second metric.
        expr: kv_disk_full == 1 or on (job, instance) kv_healthcheck{name="disk"} == 0
        labels:
          severity: critical
        annotations:
          summary: "The log of {{ $labels.instance }} cannot grow: writes that add data are refused"
          description: Free disk space, delete data, or raise the open file limit. The node resumes automatically.

      - alert: KvDiskLow
        expr: kv_disk_low == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is low on disk space"
          description: Free disk space. If a checkpoint does not fit, the log grows until the node refuses writes.

      - alert: KvStateDiffers
        expr: kv_healthcheck{name="state"} == 0
        labels:
          severity: critical
        annotations:
          summary: "The state of {{ $labels.instance }} has diverged from the majority"
          description: Run kv-node verify. If the other nodes agree, restart this node with an empty data directory.

      - alert: KvFollowerBehind
        expr: kv_follower_lag_entries > 100000
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'Node {{ $labels.peer }} of {{ $labels.job }} is {{ printf "%.0f" $value }} entries behind'
          description: The follower is down, or its disk or network cannot keep up with the other nodes.

      - alert: KvManyElections
        expr: increase(kv_leader_changes_seen_total[15m]) > 4
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} has seen {{ printf "%.0f" $value }} leader changes in 15 minutes'
          description: kv-node status shows the reason for the last election. Common causes are slow disks and network problems.

      - alert: KvSlowDisk
        expr: histogram_quantile(0.99, rate(kv_log_sync_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "p99 log fsync latency is above 100 ms on {{ $labels.instance }}"
          description: Every write waits for an fsync. Look for other processes that use the same disk.

      - alert: KvRequestsRefused
        expr: sum by (job, instance, code) (rate(kv_errors_total{code=~"CLUSTERDOWN|LOADING|MISCONF|UNKNOWN"}[5m])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} refuses requests with {{ $labels.code }}"
          description: See Error codes in docs/commands.md for what each error means for the data.

      - alert: KvClientsNearLimit
        expr: kv_clients_connected > 0.9 * kv_clients_max
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} clients and is near its connection limit"
          description: Raise --max-clients and the open file limit, or look for clients that open too many connections.

      - alert: KvClockWrong
        expr: abs(kv_clock_ahead_seconds) > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} has a clock skew of {{ printf "%.1f" $value }} s from the majority'
          description: Synchronize the clock, for example with NTP. If a majority of clocks are wrong, keys expire at the wrong time.

      - alert: KvArchiveBehind
        expr: max by (job) (kv_archive_behind) == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The archive of {{ $labels.job }} is behind"
          description: Unarchived writes will be lost if all nodes are lost. kv-node status shows why uploads fail.

      - alert: KvArchiveProblem
        expr: kv_archive_problem == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has a problem with the archive"
          description: Uploads, full copies or retention are failing, or objects were removed. kv-node status shows the cause.

      - alert: KvLogRepaired
        expr: increase(kv_entries_repaired_total[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} lost log entries and recovered them"
          description: No data is lost. Check the disk.

      - alert: KvMemoryCorrupt
        expr: increase(kv_memory_corruptions_total[1h]) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} detected memory corruption and reloaded its data from disk"
          description: Clients may have read a wrong value. Test the machine's memory, or move the node to another machine.

      - alert: KvDiskDamaged
        # Only the first metric covers corruption found at startup. Older releases export only the second.
        expr: kv_condition{name="disk_corruption"} == 1 or on (job, instance) increase(kv_scrub_flaws_total[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} detected disk corruption in its log or a checkpoint"
          description: The node repairs it automatically, and no data is lost. Check the disk, and replace it soon.

  - name: kv-proxy
    rules:
      - alert: KvProxyClosesClients
        expr: increase(kv_proxy_clients_closed_total[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "The proxy at {{ $labels.instance }} has closed connections ({{ $labels.cause }})"
          description: Their clients cannot tell whether their last writes were applied. The proxy's log has the reasons.

      - alert: KvProxyNotReady
        expr: kv_proxy_ready == 0 or up{job="kv_proxy"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The proxy at {{ $labels.instance }} is down, or cannot serve new clients"
          description: See the proxy's /readyz endpoint and its log for the reason.
