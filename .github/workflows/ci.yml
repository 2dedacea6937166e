name: ci
on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
      - run: rustup default 1.100 && rustup component add clippy rustfmt
      - uses: mamba-org/setup-micromamba@v3
      - run: .ci/run

  # These stages need release builds, so they run beside the gate.
  release-builds:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
      - run: rustup default 1.100
      - run: cargo ci binary
      - run: cargo ci sim
