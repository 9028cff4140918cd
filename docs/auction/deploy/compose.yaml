# Three nodes on one machine. They share a volume, which holds the database and the state of each voter.
name: auction

x-node: &node
  build:
    context: ../../..
    dockerfile: docs/auction/deploy/Dockerfile
  command: [sh, -c, 'PARTISAN_NAME="$$(hostname)" exec auction']
  environment:
    PARTISAN_SECRET: ${PARTISAN_SECRET:?set it to the output of "partisan secret"}
    PARTISAN_HTTP_PUBLIC_PAGE: "true"  # for the other containers
    OTEL_SERVICE_NAME: auction
    OTEL_EXPORTER_OTLP_ENDPOINT:  # passed on if it is set
  volumes: ["data:/var/lib/auction"]
  stop_grace_period: 30s
  # After a reboot of the machine, the nodes stay down. `unless-stopped` starts them again, but it also
  # restarts a node after `partisan ctl retire`, which then rejoins. With that policy, take a node out
  # with `docker compose stop`, and then run `partisan ctl remove` on another node.
  restart: on-failure

services:
  auction-1:
    <<: *node
    hostname: auction-1
    ports: ["127.0.0.1:8081:8080"]
  auction-2:
    <<: *node
    hostname: auction-2
    ports: ["127.0.0.1:8082:8080"]
  auction-3:
    <<: *node
    hostname: auction-3
    ports: ["127.0.0.1:8083:8080"]

volumes:
  data:
