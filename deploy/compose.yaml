# Three placement members and three stores, for trying it out on one machine:
#   docker compose -f deploy/compose.yaml up --build --detach
#   docker compose -f deploy/compose.yaml exec placement-1 tinykv-ctl status
# Each process advertises NAME.localhost and a port of its own. That is its container in this network,
# and its published port on the host, so clients work in both places. See docs/containers.md.
name: tinykv

# No TLS, so the ports are published only on the host's loopback.
x-insecure: &insecure
  TINYKV_INSECURE: "true"

x-common: &common
  image: tinykv
  restart: on-failure
  # Leaders are handed away first.
  stop_grace_period: 30s
  healthcheck:
    test: curl --silent --show-error --fail-with-body --noproxy 0.0.0.0 http://$$TINYKV_ADDR/readyz
    interval: 5s
    timeout: 3s
    retries: 3
    start_period: 60s

x-placement: &placement
  <<: *common
  # Without a limit, each process plans with half of the machine's memory.
  mem_limit: 256m
  command:
    - tinykv-placement
    - --data-dir=/data/placement
    - --initial-cluster=placement-1=http://placement-1.localhost:2379,placement-2=http://placement-2.localhost:2380,placement-3=http://placement-3.localhost:2381

x-store: &store
  <<: *common
  mem_limit: ${STORE_MEMORY:-1g}
  depends_on: [placement-1, placement-2, placement-3]
  command:
    - tinykv-store
    - --placement=placement-1.localhost:2379,placement-2.localhost:2380,placement-3.localhost:2381
    - --data-dir=/data/store

services:
  placement-1:
    <<: *placement
    container_name: placement-1.localhost
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    environment:
      <<: *insecure
      TINYKV_NAME: placement-1
      TINYKV_ADDR: 0.0.0.0:2379
      TINYKV_ADVERTISE_ADDR: placement-1.localhost:2379
      TINYKV_ALLOWED_HOSTS: placement-1
    ports: ["127.0.0.1:2379:2379"]
    volumes: ["placement-1:/data"]

  placement-2:
    <<: *placement
    container_name: placement-2.localhost
    environment:
      <<: *insecure
      TINYKV_NAME: placement-2
      TINYKV_ADDR: 0.0.0.0:2380
      TINYKV_ADVERTISE_ADDR: placement-2.localhost:2380
      TINYKV_ALLOWED_HOSTS: placement-2
    ports: ["127.0.0.1:2380:2380"]
    volumes: ["placement-2:/data"]

  placement-3:
    <<: *placement
    container_name: placement-3.localhost
    environment:
      <<: *insecure
      TINYKV_NAME: placement-3
      TINYKV_ADDR: 0.0.0.0:2381
      TINYKV_ADVERTISE_ADDR: placement-3.localhost:2381
      TINYKV_ALLOWED_HOSTS: placement-3
    ports: ["127.0.0.1:2381:2381"]
    volumes: ["placement-3:/data"]

  store-1:
    <<: *store
    container_name: store-1.localhost
    environment:
      <<: *insecure
      TINYKV_ADDR: 0.0.0.0:20160
      TINYKV_ADVERTISE_ADDR: store-1.localhost:20160
      TINYKV_ALLOWED_HOSTS: store-1
      TINYKV_RESP_ADDR: 0.0.0.0:6380
    ports: ["127.0.0.1:6380:6380", "127.0.0.1:20160:20160"]
    volumes: ["store-1:/data"]

  store-2:
    <<: *store
    container_name: store-2.localhost
    environment:
      <<: *insecure
      TINYKV_ADDR: 0.0.0.0:20161
      TINYKV_ADVERTISE_ADDR: store-2.localhost:20161
      TINYKV_ALLOWED_HOSTS: store-2
      TINYKV_RESP_ADDR: 0.0.0.0:6381
    ports: ["127.0.0.1:6381:6381", "127.0.0.1:20161:20161"]
    volumes: ["store-2:/data"]

  store-3:
    <<: *store
    container_name: store-3.localhost
    environment:
      <<: *insecure
      TINYKV_ADDR: 0.0.0.0:20162
      TINYKV_ADVERTISE_ADDR: store-3.localhost:20162
      TINYKV_ALLOWED_HOSTS: store-3
      TINYKV_RESP_ADDR: 0.0.0.0:6382
    ports: ["127.0.0.1:6382:6382", "127.0.0.1:20162:20162"]
    volumes: ["store-3:/data"]

  prometheus:
    image: prom/prometheus
    profiles: [prometheus]
    volumes: ["./prometheus:/etc/prometheus:ro"]
    ports: ["127.0.0.1:9090:9090"]

volumes:
  placement-1:
  placement-2:
  placement-3:
  store-1:
  store-2:
  store-3:
