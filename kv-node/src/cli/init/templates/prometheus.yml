# Prometheus for the kv nodes. Keep the files kv-* in the directory of this file, and let Prometheus read them.
# If you have a prometheus.yml already, add the rule file and the jobs to it.
rule_files:
  - kv-alerts.yml

scrape_configs:
  # Each machine with a proxy is a target here, as "HOST:@PROXY_PORT@". With a hyphen, the name would be one of a cluster.
  - job_name: kv_proxy
    scrape_interval: 15s
    static_configs:
      - targets: [@PROXIES@]

@JOBS@
