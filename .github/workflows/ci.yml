name: CI

on:
  push:
    branches: [main]
  pull_request:
  # Advisories appear, and base images change, without a commit here. The long tests draw a seed.
  schedule:
    - cron: "17 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 75
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the examples of the releases
      - uses: dtolnay/rust-toolchain@1.100
        with:
          components: rustfmt, clippy
      - uses: Swatinem/rust-cache@v2
      - uses: mamba-org/setup-micromamba@v2 # scripts/tools gets garage with it
      # Mounts and packages need root, and root needs the toolchain of this user.
      - run: sudo --preserve-env=CI,PATH,HOME,CARGO_HOME,RUSTUP_HOME .ci/run
  long:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        part: [--no-e2e, --e2e-only]
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the programs of the releases
      - uses: dtolnay/rust-toolchain@1.100
        with:
          components: rustfmt, clippy
      - uses: mamba-org/setup-micromamba@v2 # scripts/tools gets garage with it
      - run: sudo --preserve-env=CI,PATH,HOME,CARGO_HOME,RUSTUP_HOME .ci/run --long "$PART"
        env:
          PART: ${{ matrix.part }}
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
      - uses: EmbarkStudios/cargo-deny-action@v2
  images:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - run: podman build --target node --tag bftfs-node .
      - run: podman build --target mount --tag bftfs-mount .
      - run: podman run --rm bftfs-node --version
      - run: podman run --rm --entrypoint bftfs-certs bftfs-node --version
      - run: podman run --rm bftfs-mount --version
