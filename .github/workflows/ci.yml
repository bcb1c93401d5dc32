name: CI

on:
  push:
    branches: [main]
  pull_request:
  # Advisories appear, and base images change, without a commit here.
  schedule:
    - cron: "17 4 * * 1"

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the examples of the last release
      - uses: dtolnay/rust-toolchain@1.95
        with:
          components: rustfmt, clippy
      - uses: Swatinem/rust-cache@v2
      # Mounts and packages need root, and root needs the toolchain of this user.
      - run: sudo --preserve-env=CI,PATH,HOME,CARGO_HOME,RUSTUP_HOME .ci/run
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
