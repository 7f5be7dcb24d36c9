# A three-node cluster on one machine, for development and testing. See docs/guides/containers.md.
#
#   echo "QUORATE_CLUSTER_SECRET=$(openssl rand -hex 32)" > deploy/.env
#   docker compose --file deploy/compose.yaml up --wait
name: quorate

x-node: &node
  image: localhost/quorate:0.4.0
  pull_policy: never
  restart: unless-stopped
  # Longer than http.leave_ms plus deadlines.drain_ms.
  stop_grace_period: 30s
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-environment: &environment
  QUORATE_CLUSTER_SECRET: ${QUORATE_CLUSTER_SECRET:?set it to a random string of at least 16 characters}
  QUORATE_CLUSTER_MEMBERS: >-
    [{ name = "n1", address = "n1:7601" }, { name = "n2", address = "n2:7601" }, { name = "n3", address = "n3:7601" }]
  # There is no TLS, so the ports are published on the host's loopback interface only.
  QUORATE_INSECURE: "true"
  QUORATE_HTTP_LISTEN: 0.0.0.0:7680
  # The three nodes share the same CPUs.
  QUORATE_BUSY_POLL: "false"

services:
  n1:
    <<: *node
    environment:
      <<: *environment
      QUORATE_NAME: n1
    ports: ["127.0.0.1:7601:7601", "127.0.0.1:7681:7680"]
    volumes: ["n1:/var/lib/quorate"]
  n2:
    <<: *node
    environment:
      <<: *environment
      QUORATE_NAME: n2
    ports: ["127.0.0.1:7602:7601", "127.0.0.1:7682:7680"]
    volumes: ["n2:/var/lib/quorate"]
  n3:
    <<: *node
    environment:
      <<: *environment
      QUORATE_NAME: n3
    ports: ["127.0.0.1:7603:7601", "127.0.0.1:7683:7680"]
    volumes: ["n3:/var/lib/quorate"]

volumes:
  n1:
  n2:
  n3:
