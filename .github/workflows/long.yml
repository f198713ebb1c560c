name: Long suites

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    outputs:
      shards: ${{ steps.list.outputs.shards }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - id: list
        run: make shards | jq -Rr '"shards=" + (split(" ") | tojson)' >>"$GITHUB_OUTPUT"
        shell: bash

  shard:
    name: ${{ matrix.target }}
    needs: list
    strategy:
      fail-fast: false
      matrix:
        target: ${{ fromJSON(needs.list.outputs.shards) }}
    uses: ./.github/workflows/make.yml
    with:
      target: ${{ matrix.target }}
