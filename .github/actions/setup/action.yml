name: Set up the test container
description: Installs Go and micromamba. tools/install-deps installs everything else.
runs:
  using: composite
  steps:
    # The checkout belongs to the runner's user, and the job runs as root.
    - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      shell: bash
    - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
      with:
        go-version: "1.26"
        check-latest: true
        cache-dependency-path: "**/go.sum"
    - uses: mamba-org/setup-micromamba@f457c30a868e4760d3a6fcea5f25dc655b8edf39 # v3
      with:
        micromamba-version: 2.8.1-0
        micromamba-binary-path: /usr/local/bin/micromamba
        init-shell: none
        post-cleanup: none
