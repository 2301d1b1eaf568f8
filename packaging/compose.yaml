# Three nodes on a private network. Clients on this machine connect to 127.0.0.1:7001, 7002 and 7003. The HTTP API, MCP and
# the console are on ports 7301, 7302 and 7303.
#   scripts/package && podman compose -f packaging/compose.yaml up --build
name: snakepit

x-node: &node
  image: snakepit
  # Only the service `init` builds the image. Several builds of the same name would collide.
  pull_policy: never
  command: [node, --config, /etc/snakepit/node.toml]
  # After a reboot, Podman 4 starts only containers with this policy.
  restart: always
  # Enough for pools with a drain_timeout_ms of up to five minutes.
  stop_grace_period: 330s
  depends_on:
    keygen: {condition: service_completed_successfully}

services:
  node-1:
    <<: *node
    environment:
      SNAKEPIT_NODE__ID: "1"
      SNAKEPIT_ADVERTISE__CLIENT: node-1:7001
      SNAKEPIT_ADVERTISE__PEER: node-1:7101
      SNAKEPIT_ADVERTISE__HTTP: node-1:7201
    ports: ["127.0.0.1:7001:7001", "127.0.0.1:7301:7301"]
    volumes: ["./node.toml:/etc/snakepit/node.toml:ro,z", "data-1:/data", "signing:/signing:ro"]
  node-2:
    <<: *node
    environment:
      SNAKEPIT_NODE__ID: "2"
      SNAKEPIT_ADVERTISE__CLIENT: node-2:7001
      SNAKEPIT_ADVERTISE__PEER: node-2:7101
      SNAKEPIT_ADVERTISE__HTTP: node-2:7201
    ports: ["127.0.0.1:7002:7001", "127.0.0.1:7302:7301"]
    volumes: ["./node.toml:/etc/snakepit/node.toml:ro,z", "data-2:/data", "signing:/signing:ro"]
  node-3:
    <<: *node
    environment:
      SNAKEPIT_NODE__ID: "3"
      SNAKEPIT_ADVERTISE__CLIENT: node-3:7001
      SNAKEPIT_ADVERTISE__PEER: node-3:7101
      SNAKEPIT_ADVERTISE__HTTP: node-3:7201
    ports: ["127.0.0.1:7003:7001", "127.0.0.1:7303:7301"]
    volumes: ["./node.toml:/etc/snakepit/node.toml:ro,z", "data-3:/data", "signing:/signing:ro"]
  # Creates the key that signs checkpoints, unless it exists. Nodes that run as another user read it through group 0.
  keygen:
    image: snakepit
    pull_policy: never
    user: "1000:0"
    entrypoint: [sh, -ec]
    command:
      - |
        test -e /data/signing.key || snakepit log keygen /data/signing.key --name snakepit/compose
        chmod 440 /data/signing.key
    volumes: ["signing:/data"]
  # Creates the cluster. Does nothing if it already exists.
  init:
    <<: *node
    build:
      context: ..
      dockerfile: packaging/Containerfile
    command: [cluster, init, --endpoints, "node-1:7001,node-2:7001,node-3:7001"]
    restart: on-failure

volumes:
  data-1:
  data-2:
  data-3:
  signing:
