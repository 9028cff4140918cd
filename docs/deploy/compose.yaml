# Three nodes that find each other by the name `store`. docs/deployment.md says how to start them.
# Each node has a name and a volume that outlast its container, as a voter of leases needs.
x-node: &node
  build:
    context: ../..
    dockerfile: docs/deploy/Dockerfile
  entrypoint: [sh, -c, 'PARTISAN_NAME="$$(hostname)" exec partisan node']
  environment:
    PARTISAN_DISCOVER: dns:store:9000
    PARTISAN_HTTP: 0.0.0.0:9464
    PARTISAN_HTTP_HOSTS: store  # besides the node's own name
    PARTISAN_HTTP_PUBLIC_PAGE: "true"  # a published port does not count as loopback
    PARTISAN_REQUIRE_SECRET: "true"
    PARTISAN_SECRET: ${PARTISAN_SECRET:?set it to the output of "partisan secret"}
    PARTISAN_STATE_DIR: /var/lib/partisan
  networks:
    default:
      aliases: [store]
  stop_grace_period: 30s
  # After a reboot of the machine, the nodes stay down. `unless-stopped` starts them again, but it also
  # restarts a node after `partisan ctl retire`, which then rejoins. With that policy, take a node out
  # with `docker compose stop`, and then run `partisan ctl remove` on another node.
  restart: on-failure

# The ports are those of the live pages, on this machine only.
services:
  store-0:
    <<: *node
    hostname: store-0
    ports: ["127.0.0.1:9464:9464"]
    volumes: ["store-0:/var/lib/partisan"]
  store-1:
    <<: *node
    hostname: store-1
    ports: ["127.0.0.1:9465:9464"]
    volumes: ["store-1:/var/lib/partisan"]
  store-2:
    <<: *node
    hostname: store-2
    ports: ["127.0.0.1:9466:9464"]
    volumes: ["store-2:/var/lib/partisan"]

volumes:
  store-0:
  store-1:
  store-2:
