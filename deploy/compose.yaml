# Three placement members and three stores, for trying it out on one machine:
#   docker compose -f deploy/compose.yaml up --build --detach
#   docker compose -f deploy/compose.yaml exec placement-1 tinykv-ctl status
# Clients must reach the stores by the names they advertise (store-1:20160 …), so run them in this
# network too: docker compose -f deploy/compose.yaml exec placement-1 tinykv-ctl put greeting hello
# Redis clients need one store only: redis-cli -p 6380 works from the machine itself.
name: tinykv

x-common: &common
  image: tinykv
  restart: on-failure
  # Leaders are handed away first.
  stop_grace_period: 30s
  # Connections and tables get their shares of it.
  ulimits:
    nofile: 65536

x-placement: &placement
  <<: *common
  # Without a limit, each process plans with half of the machine's memory.
  mem_limit: 256m
  command:
    - tinykv-placement
    - --addr=0.0.0.0:2379
    - --data-dir=/data/placement
    - --initial-cluster=placement-1=http://placement-1:2379,placement-2=http://placement-2:2379,placement-3=http://placement-3:2379

x-store: &store
  <<: *common
  mem_limit: 1g
  depends_on: [placement-1, placement-2, placement-3]
  command:
    - tinykv-store
    - --addr=0.0.0.0:20160
    - --resp-addr=0.0.0.0:6380
    - --placement=placement-1:2379,placement-2:2379,placement-3:2379
    - --data-dir=/data/store

services:
  placement-1:
    <<: *placement
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    environment:
      TINYKV_NAME: placement-1
      TINYKV_ADVERTISE_ADDR: placement-1:2379
    ports: ["127.0.0.1:2379:2379"]
    volumes: ["placement-1:/data"]

  placement-2:
    <<: *placement
    environment:
      TINYKV_NAME: placement-2
      TINYKV_ADVERTISE_ADDR: placement-2:2379
    volumes: ["placement-2:/data"]

  placement-3:
    <<: *placement
    environment:
      TINYKV_NAME: placement-3
      TINYKV_ADVERTISE_ADDR: placement-3:2379
    volumes: ["placement-3:/data"]

  store-1:
    <<: *store
    environment:
      TINYKV_ADVERTISE_ADDR: store-1:20160
    ports: ["127.0.0.1:6380:6380"]
    volumes: ["store-1:/data"]

  store-2:
    <<: *store
    environment:
      TINYKV_ADVERTISE_ADDR: store-2:20160
    volumes: ["store-2:/data"]

  store-3:
    <<: *store
    environment:
      TINYKV_ADVERTISE_ADDR: store-3:20160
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
