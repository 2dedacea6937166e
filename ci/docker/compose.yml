# A three-node cluster: docker compose --file ci/docker/compose.yml up --build
# Clients may connect to any of the ports 9090, 9091 and 9092. No password is set, so they are published only on
# 127.0.0.1.
x-node: &node
  build: { context: ../.., dockerfile: ci/docker/Dockerfile }
  image: sierradb
  restart: unless-stopped
  depends_on: { secret: { condition: service_completed_successfully } }
  environment: &settings
    SIERRA_CLUSTER__SECRET_FILE: /secret/cluster-secret
    SIERRA_NODE__COUNT: 3
    SIERRA_NETWORK__CLUSTER_ADDRESS: /ip4/0.0.0.0/tcp/9190
    SIERRA_CLUSTER__SEEDS: /dns4/node0/tcp/9190,/dns4/node1/tcp/9190,/dns4/node2/tcp/9190

services:
  # Generates the cluster secret once.
  secret:
    image: debian:bookworm-slim
    command: [sh, -c, "[ -s /secret/cluster-secret ] || head -c 32 /dev/urandom | base64 > /secret/cluster-secret"]
    volumes: ["secret:/secret"]
  node0:
    <<: *node
    environment: { <<: *settings, SIERRA_NODE__NAME: node0, SIERRA_NODE__INDEX: 0 }
    ports: ["127.0.0.1:9090:9090"]
    volumes: ["data0:/app/data", "secret:/secret:ro"]
  node1:
    <<: *node
    environment: { <<: *settings, SIERRA_NODE__NAME: node1, SIERRA_NODE__INDEX: 1 }
    ports: ["127.0.0.1:9091:9090"]
    volumes: ["data1:/app/data", "secret:/secret:ro"]
  node2:
    <<: *node
    environment: { <<: *settings, SIERRA_NODE__NAME: node2, SIERRA_NODE__INDEX: 2 }
    ports: ["127.0.0.1:9092:9090"]
    volumes: ["data2:/app/data", "secret:/secret:ro"]

volumes: { secret: , data0: , data1: , data2: }
