# Checks that are too slow for every commit, or whose results can change while the code does not.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  check:
    name: ${{ matrix.command }}
    strategy:
      fail-fast: false
      matrix:
        command:
          - cargo demo
          - scripts/fuzz.sh 60
          - scripts/sanitize.sh
          - scripts/test-python.sh --full
          - scripts/lint.sh advisories
          - scripts/campaign.sh --seeds 5000
          - scripts/campaign.sh regions --seeds 500
          - scripts/campaign.sh causal --seeds 1000
          - scripts/campaign.sh application --seeds 5000
          - scripts/campaign.sh restarts --seeds 1000
          - scripts/campaign.sh operations --seeds 500
          - scripts/campaign.sh strong --seeds 1000
          - scripts/campaign.sh redis --seeds 100
          - scripts/campaign.sh sinks --seeds 100
          - scripts/campaign.sh properties
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
      - run: rustup toolchain install 1.100.1 --profile minimal --component llvm-tools && rustup default 1.100.1
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - if: endsWith(matrix.command, 'advisories')
        run: scripts/install-tools.sh cargo-deny
      - if: contains(matrix.command, 'test-python')
        run: |
          scripts/install-tools.sh mysql-8.4 python3.10 python3.14
          sudo scripts/install-tools.sh postgres python3 python3-dev redis-server
          cargo build --locked -p weft-agent
      - run: ${{ matrix.command }}
      - if: failure()
        uses: actions/upload-artifact@v5
        with:
          name: fuzz-findings
          path: fuzz/artifacts
          if-no-files-found: ignore
