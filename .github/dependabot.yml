version: 2
updates:
  - package-ecosystem: gomod
    directories:
      - /
      - /coordinator/testdata/contract
      - /kube
    schedule:
      interval: weekly
    commit-message:
      prefix: deps
    groups:
      go:
        patterns: ["*"]
    ignore:
      # raft v1.8.0 does not build with raft-boltdb v2.3.1, which needs go-metrics/compat, and memberlist v0.6.0 is
      # the newest release that builds with both. Update these four together, by hand.
      - dependency-name: github.com/hashicorp/raft
      - dependency-name: github.com/hashicorp/raft-boltdb/v2
      - dependency-name: github.com/hashicorp/memberlist
      - dependency-name: github.com/hashicorp/go-metrics

  - package-ecosystem: gomod
    directories:
      - /tools
      - /tools/apidiff
      - /tools/controller-gen
      - /tools/nfpm
    schedule:
      interval: monthly
    commit-message:
      prefix: tools
    # go.mod marks tools as indirect, so they must be named. Their own dependencies follow them.
    allow:
      - {dependency-name: github.com/bufbuild/buf, dependency-type: all}
      - {dependency-name: github.com/golangci/golangci-lint/v2, dependency-type: all}
      - {dependency-name: github.com/goreleaser/nfpm/v2, dependency-type: all}
      - {dependency-name: golang.org/x/exp, dependency-type: all}
      - {dependency-name: golang.org/x/tools, dependency-type: direct}
      - {dependency-name: google.golang.org/grpc/cmd/protoc-gen-go-grpc, dependency-type: all}
      - {dependency-name: google.golang.org/protobuf, dependency-type: all}
      - {dependency-name: mvdan.cc/gofumpt, dependency-type: all}
      - {dependency-name: sigs.k8s.io/controller-tools, dependency-type: all}
    ignore:
      - dependency-name: github.com/goreleaser/nfpm/v2
        versions: [">= 2.49.0"] # needs Go 1.27
    groups:
      tools:
        patterns: ["*"]

  # After an update of preact or chart.js, run tools/dashboard vendor. make lint fails until then.
  - package-ecosystem: npm
    directory: /coordinator/internal/dashboard
    schedule:
      interval: monthly
    commit-message:
      prefix: dashboard
    groups:
      dashboard-tools:
        dependency-type: development

  - package-ecosystem: github-actions
    directories:
      - /
      - /.github/actions/setup
    schedule:
      interval: monthly
    commit-message:
      prefix: ci
    groups:
      actions:
        patterns: ["*"]
