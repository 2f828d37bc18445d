# Three nodes on one Docker host. Before the first start, run these commands in this directory:
#
#   annulet init kv-1 kv-2 kv-3
#   chmod 700 cluster && chmod 644 cluster/servers/*/node.key
#
# See docs/operations/containers.md.
name: annulet

x-node: &node
  image: annulet:${ANNULET_VERSION:-0.3.0}
  command: [serve, --config, /etc/annulet/server.toml]
  restart: unless-stopped
  stop_grace_period: 30s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits:
    nofile: 65536
  environment:
    # By default, each node would take an eighth of the host's memory.
    ANNULET_SERVER_CACHE_BYTES: "268435456"

services:
  kv-1:
    <<: *node
    ports: ["127.0.0.1:7401:7400"]
    volumes: ["./cluster/servers/kv-1:/etc/annulet:ro", "kv-1:/var/lib/annulet"]
  kv-2:
    <<: *node
    ports: ["127.0.0.1:7402:7400"]
    volumes: ["./cluster/servers/kv-2:/etc/annulet:ro", "kv-2:/var/lib/annulet"]
  kv-3:
    <<: *node
    ports: ["127.0.0.1:7403:7400"]
    volumes: ["./cluster/servers/kv-3:/etc/annulet:ro", "kv-3:/var/lib/annulet"]
  # Started only by name, after `annulet init --add kv-4`.
  kv-4:
    <<: *node
    profiles: [scale-out]
    ports: ["127.0.0.1:7404:7400"]
    volumes: ["./cluster/servers/kv-4:/etc/annulet:ro", "kv-4:/var/lib/annulet"]

volumes:
  kv-1:
  kv-2:
  kv-3:
  kv-4:
