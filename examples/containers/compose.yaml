# Three replicas of each service, an agent and PostgreSQL. README.md shows how to create the key.
name: shop

x-peer: &peer
  environment:
    WEFT_CLUSTER: shop
    WEFT_SEED: peers
    WEFT_KEY_FILE: /run/secrets/weft-key
    DATABASE_URL: postgres://shop@postgres/shop
    PGPASSWORD: &password ${POSTGRES_PASSWORD:-example}
  secrets: [weft-key]
  networks:
    default:
      # The seed. It resolves to every container that has this alias.
      aliases: [peers]
  # Time to finish the open requests and leave the mesh.
  stop_grace_period: 30s
  read_only: true
  cap_drop: [ALL]

x-service: &service
  <<: *peer
  deploy:
    replicas: 3
  # A free port for each replica, which `docker compose port` prints.
  ports: ["127.0.0.1::8000"]
  depends_on:
    postgres:
      condition: service_healthy

services:
  rust:
    <<: *service
    image: shop-rust:1
    build: {context: ../.., dockerfile: examples/containers/Dockerfile, target: rust}

  python:
    <<: *service
    image: shop-python:1
    build: {context: ../.., dockerfile: examples/containers/Dockerfile, target: python}

  # Each replica starts its own agent.
  node:
    <<: *service
    image: shop-node:1
    build: {context: ../.., dockerfile: examples/containers/Dockerfile, target: node}

  # Only for diagnosis and `weft invalidate`. The services do not need it.
  agent:
    <<: *peer
    image: shop-agent:1
    build: {context: ../.., dockerfile: examples/containers/Dockerfile, target: agent}

  postgres:
    image: postgres:17
    environment:
      POSTGRES_USER: shop
      POSTGRES_PASSWORD: *password
    configs:
      - source: schema
        target: /docker-entrypoint-initdb.d/schema.sql
    healthcheck:
      test: [CMD, pg_isready, --host=127.0.0.1, --username=shop]
      interval: 2s
      start_period: 60s

configs:
  schema:
    content: CREATE TABLE likes (item text PRIMARY KEY, count bigint NOT NULL);

secrets:
  weft-key:
    file: secrets/weft.key
