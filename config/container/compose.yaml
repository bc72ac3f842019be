# A trial cluster: four replicas, the etcd gateway and the console. See "Compose" in docs/reference/packages.md.
#
#   docker compose up --detach
#   docker compose logs console     # the console's URL, with its token
#   etcdctl put greeting hello
#   docker compose down --volumes   # also deletes the keys and the data
#
# One volume has all private keys, so this is not for production.
name: quorate

x-quorate: &quorate
  image: ${QUORATE_IMAGE:-localhost/quorate:0.9.0}
  # Anyone who can connect to the gateway acts with its key, so without client certificates it listens only on
  # loopback. A published port cannot reach a container's loopback. On the host's network, all ports are on 127.0.0.1.
  network_mode: host
  volumes: [trial:/var/lib/quorate]
  read_only: true
  cap_drop: [ALL]
  security_opt: [no-new-privileges]

x-service: &service
  <<: *quorate
  restart: on-failure:5
  depends_on:
    init: { condition: service_completed_successfully }

services:
  init:
    <<: *quorate
    command: init --dir . --name trial --if-missing --base-port ${QUORATE_BASE_PORT:-7100}
  replica-0:
    <<: *service
    command: node --config config/replica-0.toml --recover
  replica-1:
    <<: *service
    command: node --config config/replica-1.toml --recover
  replica-2:
    <<: *service
    command: node --config config/replica-2.toml --recover
  replica-3:
    <<: *service
    command: node --config config/replica-3.toml --recover
  gateway:
    <<: *service
    command: gateway --config config/client-0.toml --listen 127.0.0.1:${QUORATE_GATEWAY_PORT:-2379}
    environment:
      # For `docker compose exec gateway quorate status`.
      QUORATE_CONFIG: config/client-0.toml
  console:
    <<: *service
    command: console --config config/client-0.toml --listen 127.0.0.1:${QUORATE_CONSOLE_PORT:-7300}

volumes:
  trial:
