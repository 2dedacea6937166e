name: nightly
on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  search:
    runs-on: ubuntu-24.04
    timeout-minutes: 330
    steps:
      - uses: actions/checkout@v7
      - run: rustup default 1.100 && rustup component add llvm-tools clippy rustfmt
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v3
      - run: cargo install cargo-fuzz --locked
      # Failing seeds of earlier nights are tried again, and new fuzz inputs build on the old.
      - uses: actions/cache/restore@v6
        with:
          path: |
            target/nightly/failing.json
            target/nightly/*/*.json
            target/fuzz/corpus
          key: nightly-${{ github.run_id }}-${{ github.run_attempt }}
          restore-keys: nightly-
      - run: sudo apt-get update && sudo apt-get install --yes postgresql redis-tools libhiredis-dev golang-go golang-github-gomodule-redigo-dev prometheus-redis-exporter
      - run: pip install redis
      - run: cargo ci clients
      - run: cargo ci release && ci/release/check.sh target/release-files
      - run: sudo dpkg --install target/release-files/*.deb && sierradb --version
      - run: systemd-analyze verify sierradb.service sierradb-backup.service && ! systemctl is-enabled sierradb-backup && ! systemctl is-active sierradb-backup
      # The check of real servers mounts disk images, which needs root.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" cargo ci nightly --hours 4
      - if: always()
        run: sudo chown --recursive "$USER" .
      # actions/cache saves only after a success, which is when there is no failing seed to keep.
      - if: always()
        uses: actions/cache/save@v6
        with:
          path: |
            target/nightly/failing.json
            target/nightly/*/*.json
            target/fuzz/corpus
          key: nightly-${{ github.run_id }}-${{ github.run_attempt }}
      - if: always()
        uses: actions/upload-artifact@v7
        with:
          name: nightly-report
          path: |
            target/nightly
            target/faults/runs
            target/kubernetes/runs/*/logs
            fuzz/artifacts

  coverage:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
      - run: rustup default 1.100 && rustup component add llvm-tools
      - run: cargo install cargo-llvm-cov --locked
      - run: cargo ci coverage
