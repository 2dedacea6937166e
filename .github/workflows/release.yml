# Builds and tries the files of a release, and attaches them to the run. It publishes nothing.
name: release
on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  release:
    strategy:
      fail-fast: false
      matrix:
        include:
          - { architecture: x86_64, runner: ubuntu-24.04 }
          - { architecture: aarch64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    defaults:
      run:
        shell: bash # also sets pipefail
    steps:
      - uses: actions/checkout@v7
      - run: rustup default 1.100
      - name: Compare the tag with the version of the workspace
        if: github.ref_type == 'tag'
        run: |
          version=$(cargo metadata --no-deps --format-version 1 | jq --raw-output '.packages[] | select(.name == "sierradb-server").version')
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "the tag is $GITHUB_REF_NAME, but the workspace has version $version; change Cargo.toml, or tag v$version" >&2
            exit 1
          fi
      - run: cargo ci tidy
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v3
      - run: sudo apt-get update && sudo apt-get install --yes python3-venv redis-tools

      - run: docker build --file ci/docker/Dockerfile --tag sierradb .
      # A server that is built on the runner would need the runner's newer glibc, and so would not start on Debian 12.
      - name: Package the server of the image
        run: |
          docker cp "$(docker create sierradb):/usr/local/bin/sierradb" "$RUNNER_TEMP/sierradb"
          cargo ci release --binary "$RUNNER_TEMP/sierradb"
      - run: ci/release/check.sh target/release-files

      - name: Start the image as root
        run: |
          docker run --detach --name as-root --publish 127.0.0.1:9090:9090 --volume "$RUNNER_TEMP/data:/app/data" sierradb
          ci/release/store-event.sh 9090
          docker exec as-root sierradb ping
          docker stop as-root
          test "$(docker wait as-root)" = 0
      - name: Start the image as another user, with a read-only root
        run: |
          docker run --detach --name as-user --publish 127.0.0.1:9090:9090 --user 1000 --read-only --cap-drop ALL sierradb
          ci/release/store-event.sh 9090
          docker stop as-user
          test "$(docker wait as-user)" = 0
      - name: Start the compose file
        run: |
          docker compose --file ci/docker/compose.yml up --no-build --wait --wait-timeout 120
          ci/release/store-event.sh 9090 9091
          ci/release/store-event.sh 9091 9092
          docker compose --file ci/docker/compose.yml down --volumes
      - name: Install the Debian package, which starts its service
        run: |
          sudo apt-get install --yes ./target/release-files/*.deb
          ci/release/store-event.sh 9090
      - name: Show the logs of the servers
        if: failure()
        run: |
          docker ps --all --quiet | xargs --no-run-if-empty --max-args 1 docker logs
          sudo journalctl --unit sierradb --no-pager

      - uses: actions/upload-artifact@v7
        with:
          name: sierradb-${{ matrix.architecture }}
          path: target/release-files
          if-no-files-found: error
