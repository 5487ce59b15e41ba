  # The alerts look for this name.
  - job_name: @NAME@
    scrape_interval: 15s
    scheme: https
    tls_config:
      ca_file: kv-authority.pem
      # If you give the nodes a client-authority, Prometheus needs a certificate of that CA:
      # cert_file: kv-prometheus.pem
      # key_file: kv-prometheus.key
    # This user may only read the metrics. The command in create-user.redis creates it.
    basic_auth: {username: prometheus, password_file: kv-password}
    static_configs:
      - targets:
@TARGETS@
