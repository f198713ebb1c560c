name: CI

on:
  push:
    branches: ["**"]
  pull_request:

permissions:
  contents: read

# A new push cancels the running check of its pull request only.
concurrency:
  group: ci-${{ github.event.pull_request.number || github.run_id }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    # The tests need Debian's packages, and root to create namespaces, cgroups and mounts.
    # /tmp is a volume because overlayfs cannot be the upper layer of another overlay.
    container:
      image: buildpack-deps:bookworm
      options: --privileged --cgroupns=host --init
      volumes:
        - /tmp
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: .ci/run
      - if: failure()
        uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
        with:
          name: logs
          path: /tmp/pagurus-e2e-logs-*
          if-no-files-found: ignore
