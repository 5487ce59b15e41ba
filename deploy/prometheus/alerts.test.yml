# What the alerts say, and when. Run it with: promtool test rules alerts.test.yml
rule_files:
  - alerts.yml
evaluation_interval: 30s

tests:
  - name: a healthy cluster is silent, also while one follower is slow for a moment
    interval: 30s
    input_series:
      - { series: 'up{job="kv", instance="a"}', values: 1x60 }
      - { series: 'up{job="kv", instance="b"}', values: 1x60 }
      - { series: 'up{job="kv", instance="c"}', values: 1x60 }
      - { series: 'kv_has_leader{job="kv", instance="a"}', values: 1x60 }
      - { series: 'kv_has_leader{job="kv", instance="b"}', values: 1x60 }
      # It was cut off for two minutes.
      - { series: 'kv_has_leader{job="kv", instance="c"}', values: 1x10 0x4 1x50 }
      - { series: 'kv_healthcheck{job="kv", instance="c", name="leader"}', values: 1x10 0x4 1x50 }
      - { series: 'kv_healthcheck{job="kv", instance="a", name="disk"}', values: 1x60 }
      - { series: 'kv_healthcheck{job="kv", instance="a", name="state"}', values: 1x60 }
      - { series: 'kv_disk_low{job="kv", instance="a"}', values: 0x60 }
      - { series: 'kv_disk_full{job="kv", instance="a"}', values: 0x60 }
      - { series: 'kv_follower_lag_entries{job="kv", instance="a", peer="3"}', values: 0x10 500000x4 20x50 }
      - { series: 'kv_leader_changes_seen_total{job="kv", instance="a"}', values: 1x20 2x40 }
      - { series: 'kv_log_sync_duration_seconds_bucket{job="kv", instance="a", le="0.001"}', values: 0+1000x60 }
      - { series: 'kv_log_sync_duration_seconds_bucket{job="kv", instance="a", le="+Inf"}', values: 0+1000x60 }
      # Mistakes of clients are not the cluster's.
      - { series: 'kv_errors_total{job="kv", instance="a", code="WRONGTYPE"}', values: 0+100x60 }
      - { series: 'kv_errors_total{job="kv", instance="a", code="CLUSTERDOWN"}', values: 3x60 }
      - { series: 'kv_clients_connected{job="kv", instance="a"}', values: 500x60 }
      - { series: 'kv_clients_max{job="kv", instance="a"}', values: 10000x60 }
      - { series: 'kv_clock_ahead_seconds{job="kv", instance="a"}', values: 0.2x60 }
      - { series: 'kv_archive_behind{job="kv", instance="a"}', values: 0x60 }
      - { series: 'kv_entries_repaired_total{job="kv", instance="a"}', values: 7x60 }
      - { series: 'kv_scrub_flaws_total{job="kv", instance="a"}', values: 1x60 }
      # Another program on the same Prometheus.
      - { series: 'up{job="web", instance="w"}', values: 0x60 }
    promql_expr_test:
      - { expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 5m, exp_samples: [] }
      - { expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 7m, exp_samples: [] }
      - { expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 30m, exp_samples: [] }

  - name: no majority
    interval: 30s
    input_series:
      - { series: 'up{job="kv", instance="a"}', values: 1x20 }
      - { series: 'up{job="kv", instance="b"}', values: 1x4 0x16 }
      - { series: 'up{job="kv", instance="c"}', values: 1x4 0x16 }
      - { series: 'kv_has_leader{job="kv", instance="a"}', values: 1x4 0x16 }
      - { series: 'kv_has_leader{job="kv", instance="b"}', values: 1x4 stale }
      - { series: 'kv_has_leader{job="kv", instance="c"}', values: 1x4 stale }
      - { series: 'kv_healthcheck{job="kv", instance="a", name="leader"}', values: 1x4 0x16 }
    alert_rule_test:
      - { alertname: KvNoLeader, eval_time: 2m }
      - alertname: KvNoLeader
        eval_time: 3m
        exp_alerts:
          - exp_labels: { job: kv, severity: critical }
            exp_annotations:
              summary: "kv has no leader: nothing can be read or written"
              description: Start the nodes that are down, and check the network between them. A majority must run.
      - { alertname: KvNodeDown, eval_time: 4m }
      - alertname: KvNodeDown
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: kv, instance: b, severity: warning }
            exp_annotations:
              summary: b does not answer
              description: Start the node again. Its log says why it has stopped.
          - exp_labels: { job: kv, instance: c, severity: warning }
            exp_annotations:
              summary: c does not answer
              description: Start the node again. Its log says why it has stopped.
      - alertname: KvNodeNotReady
        eval_time: 8m
        exp_alerts:
          - exp_labels: { job: kv, instance: a, name: leader, severity: warning }
            exp_annotations:
              summary: a cannot serve clients (leader)
              description: The reason is in /readyz of this node, and in its log.

  - name: all nodes are down
    interval: 30s
    input_series:
      - { series: 'up{job="kv-shop", instance="a"}', values: 1x4 0x16 }
      - { series: 'kv_has_leader{job="kv-shop", instance="a"}', values: 1x4 stale }
    alert_rule_test:
      - alertname: KvNoLeader
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: kv-shop, severity: critical }
            exp_annotations:
              summary: "kv-shop has no leader: nothing can be read or written"
              description: Start the nodes that are down, and check the network between them. A majority must run.

  - name: each of the others, when what it watches goes wrong after five minutes
    interval: 30s
    input_series:
      # It still accepts commands that remove data, and does not any more after ten minutes.
      - { series: 'kv_disk_full{job="kv", instance="a"}', values: 0x10 1x50 }
      - { series: 'kv_healthcheck{job="kv", instance="a", name="disk"}', values: 1x20 0x40 }
      - { series: 'kv_healthcheck{job="kv", instance="b", name="state"}', values: 1x10 0x50 }
      - { series: 'kv_disk_low{job="kv", instance="a"}', values: 0x10 1x50 }
      - { series: 'kv_follower_lag_entries{job="kv", instance="a", peer="3"}', values: 0x10 2500000x50 }
      - { series: 'kv_leader_changes_seen_total{job="kv", instance="a"}', values: 1x10 1+1x50 }
      - { series: 'kv_log_sync_duration_seconds_bucket{job="kv", instance="a", le="0.1"}', values: 0+1000x10 10000x50 }
      - { series: 'kv_log_sync_duration_seconds_bucket{job="kv", instance="a", le="0.5"}', values: 0+1000x60 }
      - { series: 'kv_log_sync_duration_seconds_bucket{job="kv", instance="a", le="+Inf"}', values: 0+1000x60 }
      - { series: 'kv_errors_total{job="kv", instance="a", code="MISCONF"}', values: 0x10 0+10x50 }
      - { series: 'kv_clients_connected{job="kv", instance="a"}', values: 500x10 9500x50 }
      - { series: 'kv_clients_max{job="kv", instance="a"}', values: 10000x60 }
      - { series: 'kv_clock_ahead_seconds{job="kv", instance="c"}', values: 0x10 -7.25x50 }
      - { series: 'kv_archive_behind{job="kv", instance="a"}', values: 0x10 1x50 }
      - { series: 'kv_archive_problem{job="kv", instance="a"}', values: 0x10 1x50 }
      - { series: 'kv_entries_repaired_total{job="kv", instance="a"}', values: 0x10 3x50 }
      - { series: 'kv_scrub_flaws_total{job="kv", instance="a"}', values: 0x10 1x50 }
      - { series: 'kv_memory_corruptions_total{job="kv", instance="a"}', values: 0x10 1x50 }
    promql_expr_test:
      - { expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 4m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - { labels: '{alertname="KvArchiveBehind"}', value: 1 }
          - { labels: '{alertname="KvArchiveProblem"}', value: 1 }
          - { labels: '{alertname="KvClientsNearLimit"}', value: 1 }
          - { labels: '{alertname="KvClockWrong"}', value: 1 }
          - { labels: '{alertname="KvDiskDamaged"}', value: 1 }
          - { labels: '{alertname="KvDiskFull"}', value: 1 }
          - { labels: '{alertname="KvDiskLow"}', value: 1 }
          - { labels: '{alertname="KvFollowerBehind"}', value: 1 }
          - { labels: '{alertname="KvLogRepaired"}', value: 1 }
          - { labels: '{alertname="KvManyElections"}', value: 1 }
          - { labels: '{alertname="KvMemoryCorrupt"}', value: 1 }
          - { labels: '{alertname="KvRequestsRefused"}', value: 1 }
          - { labels: '{alertname="KvSlowDisk"}', value: 1 }
          - { labels: '{alertname="KvStateDiffers"}', value: 1 }
    alert_rule_test:
      - alertname: KvDiskFull
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: kv, instance: a, severity: critical }
            exp_annotations:
              summary: "The log of a cannot grow: writes are refused"
              description: Free space on its disk, delete data, or raise the limit of open files. The node continues by itself.
      - alertname: KvFollowerBehind
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: kv, instance: a, peer: "3", severity: warning }
            exp_annotations:
              summary: Node 3 of kv lacks 2500000 entries
              description: It is down, or its disk or network is slower than those of the others.
      - alertname: KvClockWrong
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: kv, instance: c, severity: warning }
            exp_annotations:
              summary: The clock of c is 7.2 s from those of a majority
              description: Correct it, for example with NTP. If a majority is wrong, data expires at the wrong time.
