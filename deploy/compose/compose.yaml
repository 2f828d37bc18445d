# Three nodes on one Docker host, for Compose 2 or newer. Before the first start, run these commands
# in this directory:
#
#   annulet init kv-1 kv-2 kv-3
#   chmod 700 cluster && chmod -R a+rX cluster/servers
#   echo "ANNULET_VERSION=$(annulet --version | cut -d ' ' -f 2)" >.env
#
# The nodes then wait for `annulet cluster found`. See docs/operations/containers.md.
name: annulet

x-container: &container
  # A default would downgrade all nodes at once in a shell that lacks the variable.
  image: annulet:${ANNULET_VERSION:?write the version that the nodes run into .env, as in ANNULET_VERSION=0.9.0}
  restart: unless-stopped
  stop_grace_period: 30s
  # Docker's default driver never rotates its files.
  logging: {driver: local}
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

# Docker would otherwise create a missing directory, owned by root.
x-bundle: &bundle
  type: bind
  target: /etc/annulet
  read_only: true
  bind: {create_host_path: false}

x-node: &node
  <<: *container
  command: [serve, --config, /etc/annulet/server.toml]
  environment:
    # By default, each node would take an eighth of the host's memory.
    ANNULET_SERVER_CACHE_BYTES: "268435456"

services:
  kv-1:
    <<: *node
    ports: ["127.0.0.1:7401:7400"]
    volumes: [{<<: *bundle, source: ./cluster/servers/kv-1}, "kv-1:/var/lib/annulet"]
  kv-2:
    <<: *node
    ports: ["127.0.0.1:7402:7400"]
    volumes: [{<<: *bundle, source: ./cluster/servers/kv-2}, "kv-2:/var/lib/annulet"]
  kv-3:
    <<: *node
    ports: ["127.0.0.1:7403:7400"]
    volumes: [{<<: *bundle, source: ./cluster/servers/kv-3}, "kv-3:/var/lib/annulet"]
  # Started only with its profile, after `annulet init --add kv-4`.
  kv-4:
    <<: *node
    profiles: [scale-out]
    ports: ["127.0.0.1:7404:7400"]
    volumes: [{<<: *bundle, source: ./cluster/servers/kv-4}, "kv-4:/var/lib/annulet"]
  # HTTP and the Redis protocol. It has a profile too: see docs/operations/gateway.md#docker-compose.
  gateway:
    <<: *container
    profiles: [gateway]
    command:
      - gateway
      - --listen=0.0.0.0:7480
      - --redis=0.0.0.0:6379
      - --db=0=${ANNULET_REDIS_BUCKET:-sessions}
      - --tls-cert=/etc/annulet/web.pem
      - --tls-key=/etc/annulet/web.key
      - --token-file=/etc/annulet/tokens
    environment:
      ANNULET_SEEDS: kv-1:7400,kv-2:7400,kv-3:7400
      ANNULET_CA: /etc/annulet/ca.pem
      ANNULET_CERT: /etc/annulet/gateway.pem
      ANNULET_KEY: /etc/annulet/gateway.key
    healthcheck:
      test: [CMD, annulet, health, "127.0.0.1:7480"]
    ports: ["127.0.0.1:7480:7480", "127.0.0.1:${ANNULET_REDIS_PORT:-6379}:6379"]
    volumes: [{<<: *bundle, source: ./cluster/gateway}]

volumes:
  kv-1:
  kv-2:
  kv-3:
  kv-4:
