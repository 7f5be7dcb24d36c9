# A three-node cluster on one machine, for development and testing. See docs/guides/containers.md.
#
#   (umask 077; printf 'QUORATE_CLUSTER_SECRET=%s\nQUORATE_TOKEN=root.%s\n' \
#     "$(openssl rand -hex 32)" "$(openssl rand -hex 32)" > deploy/.env)
#   docker compose --file deploy/compose.yaml up --detach
#   docker compose --file deploy/compose.yaml exec n1 quorate init --operator-from-token
name: quorate

x-node: &node
  image: localhost/quorate:0.5.0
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
  # A node with an empty volume waits for its peers, or for `quorate init`.
  QUORATE_JOIN_THROUGH: n1:7601,n2:7601,n3:7601
  # For the health check and `docker compose exec`.
  QUORATE_TOKEN: ${QUORATE_TOKEN:?set it to "root." followed by at least 32 random letters and digits}
  QUORATE_URL: quorate://127.0.0.1:7601?insecure=true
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
      QUORATE_JOIN_ADDRESS: n1:7601
    ports: ["127.0.0.1:7601:7601", "127.0.0.1:7681:7680"]
    volumes: ["n1:/var/lib/quorate"]
  n2:
    <<: *node
    environment:
      <<: *environment
      QUORATE_NAME: n2
      QUORATE_JOIN_ADDRESS: n2:7601
    ports: ["127.0.0.1:7602:7601", "127.0.0.1:7682:7680"]
    volumes: ["n2:/var/lib/quorate"]
  n3:
    <<: *node
    environment:
      <<: *environment
      QUORATE_NAME: n3
      QUORATE_JOIN_ADDRESS: n3:7601
    ports: ["127.0.0.1:7603:7601", "127.0.0.1:7683:7680"]
    volumes: ["n3:/var/lib/quorate"]

volumes:
  n1:
  n2:
  n3:
