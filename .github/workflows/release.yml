# Makes a draft release of a tag such as v1.2.3. A maintainer reads the draft and publishes it.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}

defaults:
  run:
    shell: bash

jobs:
  build:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # Binaries from Debian 12 run on RHEL 9. Those from the runner's Ubuntu may need its newer glibc.
    container: rust:1.100-bookworm
    timeout-minutes: 120
    env:
      OLDEST_GLIBC: "2.34"
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false

      - name: Check that the tag names the version
        run: |
          version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "::error::The tag is $GITHUB_REF_NAME, but Cargo.toml has the version $version."
            exit 1
          fi

      - name: Prepare the container
        run: |
          apt-get update -qq
          # The images get this container's libraries and certificate authorities, so update those too.
          apt-get install -y -qq --no-install-recommends binutils ca-certificates libc6 libgcc-s1 python3 rpm
          # The binaries name their commit, and the checkout belongs to the runner's user.
          git config --system --add safe.directory "$GITHUB_WORKSPACE"

      - name: Build the packages, tarballs and images
        env:
          # An optional variable of the repository, in the form NAME <EMAIL>.
          MAINTAINER: ${{ vars.PACKAGE_MAINTAINER }}
        run: |
          SOURCE_DATE_EPOCH=$(git log -1 --format=%ct) \
            orchestrator/packaging/build ${MAINTAINER:+"--maintainer=$MAINTAINER"}

      - name: Check the glibc that the binaries need
        run: |
          for package in target/packages/*.deb; do
            needed=$(dpkg-deb --field "$package" Depends | grep -oP 'libc6 \(>= \K[0-9.]+')
            if dpkg --compare-versions "$needed" gt "$OLDEST_GLIBC"; then
              echo "::error::$package needs glibc $needed, but must run on $OLDEST_GLIBC."
              exit 1
            fi
          done

      - name: Install the tarballs, which runs both programs
        run: sh orchestrator/packaging/install.sh --url target/packages --prefix target/installed orchestrator store

      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ matrix.runner }}
          path: target/packages
          if-no-files-found: error
          compression-level: 0
          retention-days: 7

  # Only this job may write to the repository, and it runs no code of a crate.
  draft:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false

      - uses: actions/download-artifact@v4
        with:
          pattern: packages-*
          path: target/built

      - name: Add the install script and the checksums
        run: >-
          orchestrator/packaging/assemble
          "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME"
          target/downloads target/built/*

      - name: Create the draft
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          repository=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY
          gh release create "$GITHUB_REF_NAME" target/downloads/* \
            --draft --verify-tag --title "${GITHUB_REF_NAME#v}" --notes-file - <<END
          To install \`orchestrator\`, or likewise \`store\`:

              curl -fsSL $repository/releases/download/$GITHUB_REF_NAME/install.sh | sudo sh -s orchestrator

          Before an upgrade, read the [changelog]($repository/blob/$GITHUB_REF_NAME/.github/CHANGELOG.md).
          END
