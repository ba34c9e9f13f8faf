# Three nodes on one host. See docs/containers.md.
#
#   docker compose up --detach
#   docker compose exec node1 loggos init     # once
name: loggos

x-node: &node
  build: { context: ../.., dockerfile: packaging/container/Containerfile }
  restart: unless-stopped
  environment:
    LOGGOS_FORMAT_CLUSTER: loggos
    LOGGOS_FORMAT_MEMBERS: 1=node1:7400,2=node2:7400,3=node3:7400
    LOGGOS_HTTP: 0.0.0.0:7480
    LOGGOS_ETCD: 0.0.0.0:2379
  healthcheck:
    test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:7480/readyz"]
    interval: 5s

services:
  node1:
    <<: *node
    command: [serve, --format-node=1]
    volumes: ["node1:/data"]
    ports: ["127.0.0.1:7480:7480", "127.0.0.1:2379:2379"]
  node2:
    <<: *node
    command: [serve, --format-node=2]
    volumes: ["node2:/data"]
    ports: ["127.0.0.1:7481:7480", "127.0.0.1:2380:2379"]
  node3:
    <<: *node
    command: [serve, --format-node=3]
    volumes: ["node3:/data"]
    ports: ["127.0.0.1:7482:7480", "127.0.0.1:2381:2379"]

volumes:
  node1:
  node2:
  node3:
