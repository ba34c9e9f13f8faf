# Three nodes on one host, with TLS and access tokens. See docs/containers.md.
#
#   docker compose up --detach
#   docker compose exec node1 loggos init     # once
name: loggos

x-build: &build { context: ../.., dockerfile: packaging/container/Containerfile }

x-node: &node
  build: *build
  restart: unless-stopped
  depends_on: { setup: { condition: service_completed_successfully } }
  environment:
    # For the commands that an operator runs in the container.
    LOGGOS_TLS_CA: /keys/loggos/ca.pem
    LOGGOS_TOKEN_FILE: /keys/loggos/root.token
    LOGGOS_HTTP: 0.0.0.0:7480
    LOGGOS_ETCD: 0.0.0.0:2379
  healthcheck:
    test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:7480/readyz"]
    interval: 5s

services:
  # Creates the credentials at the first start.
  setup:
    build: *build
    environment: { XDG_CONFIG_HOME: /tmp }
    entrypoint: [sh, -ec]
    command: ["[ -e /data/loggos ] || loggos setup loggos --dir /data/loggos --hosts node1,node2,node3"]
    volumes: ["keys:/data"]
  node1:
    <<: *node
    command: [serve, --config=/keys/loggos/node-1/loggos.toml]
    volumes: ["node1:/data", "keys:/keys:ro"]
    ports: ["127.0.0.1:7480:7480", "127.0.0.1:2379:2379"]
  node2:
    <<: *node
    command: [serve, --config=/keys/loggos/node-2/loggos.toml]
    volumes: ["node2:/data", "keys:/keys:ro"]
    ports: ["127.0.0.1:7481:7480", "127.0.0.1:2380:2379"]
  node3:
    <<: *node
    command: [serve, --config=/keys/loggos/node-3/loggos.toml]
    volumes: ["node3:/data", "keys:/keys:ro"]
    ports: ["127.0.0.1:7482:7480", "127.0.0.1:2381:2379"]

volumes:
  keys:
  node1:
  node2:
  node3:
