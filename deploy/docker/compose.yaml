# Three nodes on one machine, for testing. Clients need the password from the file `password` in this directory:
#   openssl rand -hex 32 > deploy/docker/password
#   docker compose -f deploy/docker/compose.yaml up --build
#   REDISCLI_AUTH=$(cat deploy/docker/password) redis-cli -p 7001 set greeting hello
#   docker compose -f deploy/docker/compose.yaml exec kv1 kv-node status
#
# The nodes share a cluster key, which the service keygen writes to a volume once.
# A Prometheus in the network kv_default scrapes kv1:9100, kv2:9100 and kv3:9100 with a login, as in
# deploy/prometheus/alerts.yml.

name: kv

x-container: &container
  image: kv-node
  # The first service builds the image for all.
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *container
  depends_on:
    keygen: {condition: service_completed_successfully}
  restart: unless-stopped
  # Long enough for the node to transfer leadership and exit.
  stop_grace_period: 30s
  secrets: [password]

x-settings: &settings
  KV_PEERS: 1=kv1:7101,2=kv2:7101,3=kv3:7101
  KV_PASSWORD_FILE: /run/secrets/password
  KV_CLUSTER_KEY_FILE: /run/secrets/cluster/cluster.key
  # For nodes that still run without a key: see "Secure a running cluster" in docs/security.md.
  KV_PEER_TRANSITION: ${KV_PEER_TRANSITION:-false}
  KV_DROP_IN: "true"

services:
  keygen:
    <<: *container
    build:
      context: ../..
      dockerfile: deploy/docker/Dockerfile
    command: [keygen, /data/cluster.key]
    network_mode: none
    healthcheck: {disable: true}
    # At this path, a new volume belongs to the image's user.
    volumes: ["cluster-key:/data"]
  kv1:
    <<: *node
    environment: {<<: *settings, KV_ID: kv1}
    # Loopback only, because the connections of clients are not encrypted.
    ports: ["127.0.0.1:7001:7001"]
    volumes: ["kv1:/data", "cluster-key:/run/secrets/cluster:ro"]
  kv2:
    <<: *node
    environment: {<<: *settings, KV_ID: kv2}
    ports: ["127.0.0.1:7002:7001"]
    volumes: ["kv2:/data", "cluster-key:/run/secrets/cluster:ro"]
  kv3:
    <<: *node
    environment: {<<: *settings, KV_ID: kv3}
    ports: ["127.0.0.1:7003:7001"]
    volumes: ["kv3:/data", "cluster-key:/run/secrets/cluster:ro"]

volumes:
  cluster-key:
  kv1:
  kv2:
  kv3:

# The file is mounted with its host permissions, so it must be readable by the image's user, UID 65532.
secrets:
  password: {file: ./password}
