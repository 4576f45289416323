name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  all:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        # What users run, and the same with assertions.
        profile: [release, checked]
    env:
      RUSTUP_TOOLCHAIN: "1.100"
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false

      - name: Install Rust
        run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal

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
          sudo rm -rf /usr/local/lib/android /usr/share/dotnet
          sudo apt-get update -qq
          sudo git config --system --add safe.directory "$GITHUB_WORKSPACE"

      - name: Get the chart whose alerts are checked
        run: |
          tests/tools/fetch target/tools helm-3 cargo-deny
          target/tools/helm-3 pull kube-prometheus-stack --version 88.5.3 --untar --untardir target/tools \
            --repo https://prometheus-community.github.io/helm-charts

      - name: Run all tests
        run: >-
          sudo env CI=true "PATH=$PATH" "RUSTUP_TOOLCHAIN=$RUSTUP_TOOLCHAIN"
          "RUSTUP_HOME=$HOME/.rustup" "CARGO_HOME=$HOME/.cargo"
          tests/run --all --profile ${{ matrix.profile }}

      - name: Look for known vulnerabilities in dependencies
        if: ${{ !cancelled() && matrix.profile == 'release' }}
        run: >-
          sudo env "PATH=$PATH" "RUSTUP_TOOLCHAIN=$RUSTUP_TOOLCHAIN"
          "RUSTUP_HOME=$HOME/.rustup" "CARGO_HOME=$HOME/.cargo"
          target/tools/cargo-deny --workspace check --config .deny.toml advisories
