name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  check:
    # The tests download etcd 3.4 and an image registry from this release's packages.
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    env:
      RUSTUP_TOOLCHAIN: "1.100"
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
          fetch-depth: 0 # the history decides which suites of --all run

      - name: Install Rust
        run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt

      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version

      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false # root builds, with a cache of its own

      - uses: actions/setup-node@v6
        with:
          node-version: 26

      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 25

      - name: Prepare the runner
        run: |
          # Disk space for the Rust and Go builds.
          sudo rm -rf /usr/local/lib/android /usr/share/dotnet
          sudo apt-get update -qq
          # Root runs git in a checkout that belongs to the runner's user.
          sudo git config --system --add safe.directory "$GITHUB_WORKSPACE"

      - uses: actions/cache@v4
        with:
          path: ${{ runner.temp }}/cache
          key: dependencies-${{ env.RUSTUP_TOOLCHAIN }}-${{ hashFiles('Cargo.toml', 'Cargo.lock') }}

      # Root, for containers and network namespaces. sudo resets the environment.
      - name: Run .ci/run
        env:
          CI_BASE: ${{ github.event.pull_request.base.sha || github.event.before }}
        run: >-
          sudo env "CI_BASE=$CI_BASE" "PATH=$PATH" "RUSTUP_TOOLCHAIN=$RUSTUP_TOOLCHAIN"
          "CI_CACHE=$RUNNER_TEMP/cache"
          "RUSTUP_HOME=$HOME/.rustup" "CARGO_HOME=$HOME/.cargo" .ci/run
