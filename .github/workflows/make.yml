name: Make a test target

on:
  workflow_call:
    inputs:
      target:
        required: true
        type: string

permissions:
  contents: read

jobs:
  make:
    runs-on: ubuntu-24.04
    # Above Go's test timeouts, which print stack traces.
    timeout-minutes: 180
    # See ci.yml.
    container:
      image: buildpack-deps:bookworm
      options: --privileged --cgroupns=host --init
      volumes:
        - /tmp
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0 # the tests of mixed versions build an earlier revision
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: make deps
      - run: make "$TARGET"
        env:
          TARGET: ${{ inputs.target }}
      - if: failure()
        uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
        with:
          name: logs-${{ inputs.target }}
          path: /tmp/pagurus-e2e-logs-*
          if-no-files-found: ignore
