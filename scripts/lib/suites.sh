# shellcheck shell=bash disable=SC2154 # build.sh and steps.sh are sourced first
# The suites of scripts/test-full.sh. Each has a line in that script's help, its `tools` for
# scripts/install-tools.sh, and up to three functions:
#
#   build_SUITE   builds what its tests need, in the background
#   test_SUITE    runs in the foreground, and must not wait for Cargo's lock
#   check_SUITE   runs in the background after all builds, and must not depend on real time

declare -A tools
root_options=()

# Ignored tests that no suite selects by this route: benchmarks, long runs and mixed versions.
excluded='test(/is_measured|long_run_of|mixed_versions/)'

# nextest_build LIST SELECTION...: builds tests for `nextest_run`.
nextest_build() {
  [ -s "$scratch/cargo.json" ] \
    || cargo metadata --format-version 1 --locked --all-features > "$scratch/cargo.json"
  cargo nextest list --locked -p weft-features "${@:2}" --list-type binaries-only --message-format json \
    > "$scratch/$1.json"
}

# nextest_run LIST FILTER [OPTION...]
nextest_run() {
  local filter="($2) and not $excluded"
  ((${#root_options[@]} == 0)) || filter+=' and not test(/netns|from_a_pid_namespace/)'
  cargo nextest run --cargo-metadata "$scratch/cargo.json" --binaries-metadata "$scratch/$1.json" \
    --profile integration -E "$filter" "${@:3}"
}

# Builds target/debug/weft. `--examples` makes Cargo apply the features of test builds.
compile_agent() {
  step "build the agent" cargo build --locked -p weft-features -p weft-agent --bin weft --examples
}

tools[lint]="actionlint cargo-deny node python3 shellcheck"
test_lint() {
  step "lint: formatting, scripts and licences" scripts/lint.sh files
  step "lint: the test scripts report failures" scripts/test-scripts.sh
  step "lint: Python package" scripts/test-python.sh lint
  step "lint: Redis clients and other Python" scripts/test-clients.sh lint
  step "lint: dashboard" scripts/test-dashboard.sh lint
  step "lint: browser store" scripts/test-browser.sh lint
  step "lint: Node.js package" scripts/test-node.sh lint
}

tools[clippy]=""
check_clippy() {
  step "clippy" scripts/lint.sh clippy
  step "clippy: layers and conventions" scripts/lint.sh tidy
}

tools[agents]="root cargo-nextest curl faketime fish memcached nats-server nginx openssl prometheus qemu
  redis-8.8 redis-server script valgrind valkey-9.1 zsh"
build_agents() {
  step "agents: build" nextest_build agents -p weft-agent --tests
  step "agents: build the tutorial" cargo build --locked -p weft-features -p weft-mesh --example tutorial
}
test_agents() { step "agents" nextest_run agents 'not test(::released::)' --run-ignored only; }

tools[units]="cargo-nextest"
build_units() { step "units: build" nextest_build units "${server_libraries[@]}" --tests; }
test_units() { step "units" nextest_run units 'all()'; }

tools[servers]="cargo-nextest curl kcat mariadbd memcached mysql-8.4 nats-server nginx openssl pgbouncer
  postgres redis-8.8 redis-server valkey-9.1 varnishd weed"
build_servers() {
  step "servers: build" nextest_build servers --package=weft-{bench-staleness,broker,resp,store} \
    --test={brokers,differential,sinks,staleness,stores}
}
test_servers() { step "servers" nextest_run servers 'all()'; }

tools[sources]="cargo-nextest curl openssl pgbouncer postgres postgres-18"
build_sources() { step "sources: build" nextest_build sources -p weft-agent --test source; }
# These mostly wait for timers.
test_sources() {
  step "sources" nextest_run sources 'all()' --test-threads 8
  POSTGRES_BIN=$(realpath target/tools/postgres-18/bin) step "sources: convergence on PostgreSQL 18" \
    nextest_run sources 'test(/^convergence::/)' --test-threads 8
}

tools[mysql]="cargo-nextest mysql-9.6 openssl"
build_mysql() { step "mysql: build" nextest_build mysql -p weft-store --test stores; }
test_mysql() { MYSQLD=mysql-9.6 step "mysql" nextest_run mysql 'test(mysql)'; }

tools[clusters]="cargo-nextest nats-server redis-server"
build_clusters() { step "clusters: build" nextest_build clusters -p weft-broker --test brokers; }
# These mostly wait for the servers to detect a failure.
test_clusters() { step "clusters" nextest_run clusters 'test(/^clusters::/)' --run-ignored only --test-threads 8; }

tools[compat]="cargo-nextest postgres redis-server"
build_compat() { step "compat: build" nextest_build compat --package=weft-{agent,compat} --test={compat,process}; }
test_compat() { step "compat" nextest_run compat 'binary(compat) or test(::released::)' --run-ignored all; }

tools[python]="curl mysql-8.4 postgres python3 python3-dev redis-server"
build_python() {
  compile_agent
  step "python: build and install the wheel" scripts/test-python.sh --python=default install
}
test_python() { step "python" scripts/test-python.sh --python=default test; }

tools[interpreters]="curl mysql-9.6 postgres python3 python3.10 python3.14 redis-server"
build_interpreters() {
  compile_agent
  step "interpreters: build and install the wheel" scripts/test-python.sh --python=3.10,3.14 install
}
test_interpreters() { MYSQLD=mysql-9.6 step "interpreters" scripts/test-python.sh --python=3.10,3.14 test; }

tools[node]="root curl node postgres python3 python3-dev"
build_node() {
  step "node: build" cargo build --locked -p weft-features -p weft-agent -p weft-node-peer --bins --examples
  # The suite `python` has installed the same wheel if it came first, and its tests may be running.
  [[ " ${suites[*]} " == *" python "*"node "* ]] \
    || step "node: build and install the wheel" scripts/test-python.sh --python=default install
}
test_node() { step "node" scripts/test-node.sh test "${root_options[@]}"; }

tools[counts]="valgrind"
check_counts() { step "counts: instructions per miss" scripts/miss-cost.sh; }

tools[sweeps]=""
check_sweeps() { step "sweeps" scripts/test-sweeps.sh; }

tools[clients]="root node prometheus-redis-exporter python3 redis-server"
build_clients() { compile_agent; }
test_clients() { step "clients" scripts/test-clients.sh test "${root_options[@]}"; }

tools[browsers]="root chromium firefox-esr nginx node openssl redis-server webkit"
build_browsers() { compile_agent; }
test_browsers() {
  step "browsers: dashboard" scripts/test-dashboard.sh test "${root_options[@]}"
  step "browsers: store" scripts/test-browser.sh test bench
}

tools["old-releases"]="node postgres python3 redis-server"
build_old_releases() { step "old-releases: build" scripts/compat.sh build; }
test_old_releases() { step "old-releases" scripts/compat.sh test "${root_options[@]}"; }

tools[docs]="cargo-nextest mdbook postgres redis-server"
build_docs() {
  compile_agent
  step "docs: build the manual's tests" nextest_build manual -p weft-manual --tests
  step "docs: build the examples" cargo build --locked --workspace --exclude weft-sim --examples
}
test_docs() {
  step "docs: manual" nextest_run manual 'all()'
  step "docs: web site" scripts/docs.sh site
  step "docs: examples" run_examples
  step "docs: demo" timeout 300 target/debug/weft demo
  # Doctests cannot be built ahead, and they start real meshes, so this does wait for the lock.
  step "docs: doctests" run_tests --workspace --exclude weft-sim --doc -- --quiet --test-threads 4
}
check_docs() { step "docs: rustdoc" scripts/lint.sh rustdoc; }
run_examples() {
  local source
  for source in examples/*.rs store/examples/*.rs; do
    # An integration test runs the tutorial's server.
    [ "$source" = examples/tutorial.rs ] || timeout 120 "target/debug/examples/$(basename "$source" .rs)"
  done
}

tools[benchmarks]="root cargo-nextest nats-server redis-server"
build_benchmarks() {
  # Every package that has no other suite, so that a new one is tested by default.
  step "benchmarks: build" nextest_build benchmarks --workspace "${libraries[@]/--package/--exclude}" \
    "${server_libraries[@]/--package/--exclude}" \
    --exclude=weft-{agent,bench-miss,bench-staleness,cache-interleaved,compat,demo,manual,mesh,sim,tidy} --tests
}
test_benchmarks() { step "benchmarks" nextest_run benchmarks 'all()'; }

tools[platforms]="cargo-nextest ip jq shasum skopeo umoci vagrant"
build_platforms() {
  compile_agent
  # The code that replaces Linux's interfaces on macOS. It must not replace target/debug/weft.
  CARGO_BUILD_BUILD_DIR=$CARGO_TARGET_DIR step "platforms: build the portable agent" \
    nextest_build portable -p weft-agent --test process --features weft-agent/portable --target-dir target/portable
}
test_platforms() {
  step "platforms: portable agent" nextest_run portable \
    'test(/portability|strong::cli::supervision|process_start_time|embedded_admin/)'
  step "platforms: archive, .deb and image" scripts/check-release.sh --binary target/debug/weft
  step "platforms: Vagrantfile" scripts/lint.sh vagrant
}
check_platforms() {
  step "platforms: macOS" scripts/check-macos.sh
  step "platforms: smaller feature sets" scripts/lint.sh features
  step "platforms: packaged crates" scripts/check-packages.sh
}

tools[containers]="root coredns debian-postgres debian-python3 docker jq kubernetes node openssl
  podman prometheus-2.34 python3 shasum umoci"
build_containers() { step "containers: build" scripts/test-containers.sh build image; }
test_containers() {
  local platform
  ((${#root_options[@]} == 0)) || return 0
  for platform in kubernetes compose ipv6 multicast docker podman daemonset sidecar voters; do
    step "containers: $platform" scripts/test-containers.sh "$platform"
  done
}

tools[systemd]="root jq shasum umoci virtual-machine"
build_systemd() { compile_agent; }
test_systemd() { ((${#root_options[@]} > 0)) || step "systemd" scripts/test-systemd.sh; }

tools["macos-limits"]="root"
build_macos_limits() {
  step "macos-limits: download the dependencies" cargo fetch --locked --target "$(rustc --print host-tuple)"
}
test_macos_limits() {
  # The basic tier builds its own tests, so this does wait for the lock.
  ((${#root_options[@]} > 0)) || step "macos-limits" scripts/test-macos-limits.sh
}

tools[interleavings]="cargo-nextest"
build_interleavings() { step "interleavings: build" nextest_build interleavings -p weft-cache-interleaved --tests; }
test_interleavings() { step "interleavings" nextest_run interleavings 'all()'; }

# shellcheck disable=SC2034 # read by scripts/test-full.sh
tools[simulator]="valgrind"
check_simulator() {
  step "simulator: build and scripted tests" scripts/test-simulator.sh scripted
  step "simulator: instructions per received record" scripts/receiver-cost.sh
  step "simulator: seeds and injected bugs" scripts/test-simulator.sh seeds
}
