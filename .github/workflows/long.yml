name: Long suites

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  suite:
    name: make ${{ matrix.target }}
    strategy:
      fail-fast: false
      matrix:
        target:
          # The parts of make test-full.
          - test-unit
          - test-kernel
          - test-sim
          - test-e2e
          - test-kube
          - test-vm
          - test-machines
          - test-exact
          - demo
          # Suites outside test-full.
          - test-versions
          - chaos
    runs-on: ubuntu-24.04
    # Above Go's test timeouts, which print stack traces, and below the runner's limit of six hours.
    timeout-minutes: 300
    # See ci.yml.
    container:
      image: buildpack-deps:bookworm
      options: --privileged --cgroupns=host --init
      volumes:
        - /tmp
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0 # test-versions builds an earlier revision
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: make deps
      - run: make "$TARGET" ROUNDS=1
        env:
          TARGET: ${{ matrix.target }}
      - if: failure()
        uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
        with:
          name: logs-${{ matrix.target }}
          path: /tmp/pagurus-e2e-logs-*
          if-no-files-found: ignore
