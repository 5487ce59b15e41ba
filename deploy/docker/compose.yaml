# Three nodes on one machine, for testing. Clients need the password from the file `password` in this directory:
#   openssl rand -hex 32 > deploy/docker/password
#   docker compose -f deploy/docker/compose.yaml up --build
#   REDISCLI_AUTH=$(cat deploy/docker/password) redis-cli -p 7001 set greeting hello
#   docker compose -f deploy/docker/compose.yaml exec kv1 kv-node status

name: kv

x-node: &node
  image: kv-node
  # The first service builds the image for all three.
  pull_policy: never
  restart: unless-stopped
  # Long enough for the node to transfer leadership and exit.
  stop_grace_period: 30s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  secrets: [password]

x-settings: &settings
  KV_PEERS: 1=kv1:7101,2=kv2:7101,3=kv3:7101
  KV_PASSWORD_FILE: /run/secrets/password
  KV_DROP_IN: "true"

services:
  kv1:
    <<: *node
    build:
      context: ../..
      dockerfile: deploy/docker/Dockerfile
    environment: {<<: *settings, KV_ID: kv1}
    # Loopback only, because connections are not encrypted.
    ports: ["127.0.0.1:7001:7001"]
    volumes: ["kv1:/data"]
  kv2:
    <<: *node
    environment: {<<: *settings, KV_ID: kv2}
    ports: ["127.0.0.1:7002:7001"]
    volumes: ["kv2:/data"]
  kv3:
    <<: *node
    environment: {<<: *settings, KV_ID: kv3}
    ports: ["127.0.0.1:7003:7001"]
    volumes: ["kv3:/data"]

volumes:
  kv1:
  kv2:
  kv3:

# The file is mounted with its host permissions, so it must be readable by the image's user, UID 65532.
secrets:
  password: {file: ./password}
