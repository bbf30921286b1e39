# Builds the images `rust`, `python`, `node` and `agent`. The context is the root of the checkout:
#
#   docker build --file examples/containers/Dockerfile --target rust --tag shop-rust:1 .

FROM rust:1.100-slim-bookworm AS toolchain

# Weft's Python package has a native module, so this stage needs both languages.
FROM python:3.13-bookworm AS build
ENV CARGO_HOME=/usr/local/cargo RUSTUP_HOME=/usr/local/rustup PATH=/usr/local/cargo/bin:$PATH
COPY --from=toolchain /usr/local/cargo /usr/local/cargo
COPY --from=toolchain /usr/local/rustup /usr/local/rustup
WORKDIR /src
COPY . .
RUN cargo build --release --locked --package weft-agent --package weft-example-shop
RUN pip install --prefix /packages ./python --requirement examples/containers/python/requirements.txt

FROM node:26-bookworm-slim AS node-build
COPY js /src/js
COPY node /src/node
RUN cd /src/node && npm ci && npm pack
WORKDIR /app
COPY examples/containers/node ./
RUN npm install /src/node/weft-mesh-*.tgz

# The users are numeric, so that Kubernetes can verify `runAsNonRoot`. The commands have no shell,
# so that SIGTERM reaches them.
FROM debian:bookworm-slim AS rust
COPY --from=build /src/target/release/shop /usr/local/bin/
USER 65532:65532
CMD ["shop"]

FROM python:3.13-slim-bookworm AS python
COPY --from=build /packages /usr/local
WORKDIR /app
COPY examples/containers/python/*.py ./
USER 65532:65532
CMD ["gunicorn"]

FROM node:26-bookworm-slim AS node
COPY --from=build /src/target/release/weft /usr/local/bin/
COPY --from=node-build /app /app
WORKDIR /app
USER 65532:65532
CMD ["node", "with-agent.ts"]

FROM debian:bookworm-slim AS agent
COPY --from=build /src/target/release/weft /usr/local/bin/
USER 65532:65532
CMD ["weft", "agent"]
