# Three coordinators and three workers as containers on one network:
#   docker compose up --build --wait      # or, also without a registry: deploy/image --up
# Then, from the host: curl localhost:7001/workers
# Other containers on its network reach worker-1 as quoring:8001. deploy/compose.tls.yaml adds TLS.
# The nodes know each other by the names of their services. The links on their pages use the published ports.

x-node: &node
  image: ${QUORING_IMAGE:-quoring}
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  healthcheck:
    test: [CMD, quoring, health, --check, caught-up]
    interval: 5s
    start_period: 60s

services:
  coordinator-1:
    <<: *node
    # For all services: several builds of one tag at once collide.
    build: .
    command: >-
      coordinator 7001 --dir /data/node --listen 0.0.0.0 --advertise coordinator-1:7001
      --peers coordinator-1:7001,coordinator-2:7002,coordinator-3:7003 --config /etc/quoring/cluster.toml
      --zone a --public-url ${QUORING_SCHEME:-http}://localhost:${COORDINATOR_1_PORT:-7001}
    environment: ["QUORING_SERVER=${QUORING_SCHEME:-http}://127.0.0.1:7001"]
    ports: ["127.0.0.1:${COORDINATOR_1_PORT:-7001}:7001"]
    volumes: ["coordinator-1:/data", "./cluster.toml:/etc/quoring/cluster.toml:ro"]
  coordinator-2:
    <<: *node
    command: >-
      coordinator 7002 --dir /data/node --listen 0.0.0.0 --advertise coordinator-2:7002
      --peers coordinator-1:7001,coordinator-2:7002,coordinator-3:7003 --config /etc/quoring/cluster.toml
      --zone b --public-url ${QUORING_SCHEME:-http}://localhost:${COORDINATOR_2_PORT:-7002}
    environment: ["QUORING_SERVER=${QUORING_SCHEME:-http}://127.0.0.1:7002"]
    ports: ["127.0.0.1:${COORDINATOR_2_PORT:-7002}:7002"]
    volumes: ["coordinator-2:/data", "./cluster.toml:/etc/quoring/cluster.toml:ro"]
  coordinator-3:
    <<: *node
    command: >-
      coordinator 7003 --dir /data/node --listen 0.0.0.0 --advertise coordinator-3:7003
      --peers coordinator-1:7001,coordinator-2:7002,coordinator-3:7003 --config /etc/quoring/cluster.toml
      --zone c --public-url ${QUORING_SCHEME:-http}://localhost:${COORDINATOR_3_PORT:-7003}
    environment: ["QUORING_SERVER=${QUORING_SCHEME:-http}://127.0.0.1:7003"]
    ports: ["127.0.0.1:${COORDINATOR_3_PORT:-7003}:7003"]
    volumes: ["coordinator-3:/data", "./cluster.toml:/etc/quoring/cluster.toml:ro"]

  worker-1:
    <<: *node
    command: >-
      worker 8001 /data/node coordinator-1:7001,coordinator-2:7002,coordinator-3:7003
      --zone a --listen 0.0.0.0 --advertise worker-1:8001
      --public-url ${QUORING_SCHEME:-http}://localhost:${WORKER_1_PORT:-8001}
    environment: ["QUORING_SERVER=${QUORING_SCHEME:-http}://127.0.0.1:8001"]
    ports: ["127.0.0.1:${WORKER_1_PORT:-8001}:8001"]
    volumes: ["worker-1:/data"]
    networks: {default: {aliases: [quoring]}}
  worker-2:
    <<: *node
    command: >-
      worker 8002 /data/node coordinator-1:7001,coordinator-2:7002,coordinator-3:7003
      --zone b --listen 0.0.0.0 --advertise worker-2:8002
      --public-url ${QUORING_SCHEME:-http}://localhost:${WORKER_2_PORT:-8002}
    environment: ["QUORING_SERVER=${QUORING_SCHEME:-http}://127.0.0.1:8002"]
    ports: ["127.0.0.1:${WORKER_2_PORT:-8002}:8002"]
    volumes: ["worker-2:/data"]
  worker-3:
    <<: *node
    command: >-
      worker 8003 /data/node coordinator-1:7001,coordinator-2:7002,coordinator-3:7003
      --zone c --listen 0.0.0.0 --advertise worker-3:8003
      --public-url ${QUORING_SCHEME:-http}://localhost:${WORKER_3_PORT:-8003}
    environment: ["QUORING_SERVER=${QUORING_SCHEME:-http}://127.0.0.1:8003"]
    ports: ["127.0.0.1:${WORKER_3_PORT:-8003}:8003"]
    volumes: ["worker-3:/data"]

volumes:
  coordinator-1:
  coordinator-2:
  coordinator-3:
  worker-1:
  worker-2:
  worker-3:
