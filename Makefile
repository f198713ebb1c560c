# Pagurus: see CONTRIBUTING.md for what each target is for.
GO       ?= go
# Unlike go tool, go run honours -trimpath and so shares the tests' build cache.
TOOL     := $(GO) run -modfile=$(CURDIR)/tools/go.mod
BUF      := $(TOOL) github.com/bufbuild/buf/cmd/buf
BIN      := $(CURDIR)/bin
COMMANDS := migratectl migrate-agent migrate-coordinator

# The releases that tests and benchmarks compare this tree with.
LATEST_RELEASE   := 630bfb39
PREVIOUS_RELEASE := 5088287
OLD              ?= $(LATEST_RELEASE)
BASELINE         ?= $(LATEST_RELEASE)

export CGO_ENABLED ?= 0
# With -trimpath, all checkouts share build cache entries.
export GOFLAGS := $(shell $(GO) env GOFLAGS) -trimpath

.PHONY: build
build: ## build the three programs into bin/
	$(GO) build -o $(BIN)/ $(addprefix ./cmd/,$(COMMANDS))

# Of a package, and what its programs tell as theirs.
VERSION ?= 0.0~$(shell TZ=UTC git log -1 --date=format-local:%Y%m%d.%H%M%S --format=git%cd.%h 2>/dev/null || echo unknown)

.PHONY: package
package: ## a Debian package, an RPM, a tarball and SHA256SUMS, into dist/; VERSION=1.2.3 names them
	$(GO) build -ldflags '-X $(shell $(GO) list ./cmd/internal/release).name=$(VERSION)' -o dist/bin/ $(addprefix ./cmd/,$(COMMANDS))
	GO='$(GO)' deploy/package --rpm dist/bin dist $(VERSION)

.PHONY: kube image
kube: ## build migrate-kube, the Kubernetes controller and client, into bin/
	$(GO) build -C kube -ldflags '-s -X main.version=$(VERSION)' -o $(BIN)/ ./cmd/migrate-kube

IMAGE ?= localhost/pagurus:dev
DIST  ?= $(CURDIR)/dist

image: ## the image of the Helm chart, as dist/pagurus-image.tar; IMAGE=NAME:TAG names it
	@$(MAKE) --no-print-directory kube BIN=$(DIST)/image/usr/bin
	$(GO) build -ldflags '-s -X $(shell $(GO) list ./cmd/internal/release).name=$(VERSION)' -o $(DIST)/image/usr/bin/ $(addprefix ./cmd/,$(COMMANDS))
	$(GO) run ./deploy/image $(DIST)/image $(IMAGE) $(DIST)/pagurus-image.tar

include tests.mk

# The packages of the current module that have a gate.
GATES = $$(grep -rl --include='*_test.go' --exclude-dir=kube --exclude-dir=tools '^func TestReleased' . | xargs dirname | sort -u)

.PHONY: compat
compat: ## all compatibility gates; lint and test each run a part
	tools/compat
	$(GO) test -count=1 -run '^TestReleased' $(GATES)
	cd kube && $(GO) test -count=1 -run '^TestReleased' $(GATES)

.PHONY: demo
demo: ## migrate a process between three lab hosts (root)
	$(GO) run ./e2e/demo

.PHONY: bench
bench: ## downtime against revision BASELINE and CRIU, with a chart (root); BENCHFLAGS=-quick is shorter
	$(GO) run ./e2e/bench -baseline $(BASELINE) -chart docs/downtime.svg $(BENCHFLAGS)
	$(if $(BENCHFLAGS),,$(GO) run ./e2e/bench -memory -moves 3 -baseline $(BASELINE))

.PHONY: bench-more
bench-more: ## downtime by memory size, with clients and with carried data (root); page stream throughput
	$(GO) run ./e2e/bench -sizes
	$(GO) run ./e2e/bench -storage
	$(GO) test -run '^$$' -bench . ./pageserver

# How often the targets below repeat their tests, and how long each decoder is fuzzed.
ROUNDS   ?= 10
FUZZTIME ?= 1m
DECODERS ?= ./...

.PHONY: soak
soak: soak-moves simulate fuzz ## soak-moves, simulate and fuzz

.PHONY: soak-moves
soak-moves: ## repeat migrations of real programs, random trees and corrupted images ROUNDS times (root)
	$(GO) test -count=1 -timeout 0 -run '^TestAnything$$' ./migrate/target -seeds $$((100 * $(ROUNDS)))
	$(GO) test -count=1 -timeout 0 -run '^(TestMangledImages|TestExtremeNumbers)$$' ./migrate/target -mangled $$((200 * $(ROUNDS))) -every 1
	$(GO) test -count=1 -timeout 0 -run '^(TestConnections|TestGuests)$$' ./e2e -trips 5 -rto 200ms
	$(GO) test -count=1 -timeout 0 -v -run '^TestAborts$$' ./e2e -rto 200ms -aborts 200
	for n in $$(seq $(ROUNDS)); do $(GO) test -count=1 -timeout 0 -run '^(TestSmallPrograms|TestPrograms|TestRehearsals|TestServers|TestConnections|TestNewConnections|TestAcceptQueue|TestGuestsWait|TestDatagrams)$$' ./e2e -trips 5 || exit 1; done

.PHONY: simulate
simulate: ## run 100,000 x ROUNDS schedules of the simulated protocol
	cd e2e/sim && $(GO) test -count=1 -timeout 0 -v -run '^TestSchedules$$' -schedules $$((100000 * $(ROUNDS)))

.PHONY: sim
sim: ## compare the balancer with two baselines on 1,000 simulated hosts; RECORDING=FILE replays your load
	$(GO) run ./coordinator/balance/sim $(or $(RECORDING),coordinator/balance/sim/testdata/lab.jsonl.gz)

.PHONY: fuzz
fuzz: ## run each fuzz target in DECODERS for FUZZTIME, JOBS at a time (default: one per CPU)
	tools/fuzz $(FUZZTIME) $(DECODERS)

.PHONY: chaos
chaos: ## inject faults into 104 x ROUNDS migrations and tabulate the outcomes (root)
	cd e2e && $(GO) test -count=1 -timeout 0 -run '^(TestChaos|TestVanish)' -profile production -labs 12 -seed 0 -chaos $$((13 * $(ROUNDS))) -vanish
	$(GO) test -count=1 -v -run '^TestStrangers$$' ./e2e -labs 1

.PHONY: generate
generate: ## regenerate the protobuf code, the PodMigration CRD and docs/cli.md
	tools/generate-kube
	cd proto && $(BUF) generate
	reference=$$(tools/cli-reference) && printf '%s\n' "$$reference" >docs/cli.md

.PHONY: lint
lint: ## check formatting, static analysis, generated files, go.mod, API compatibility and workflows
	cd proto && $(BUF) lint
	@dir=$$(mktemp -d) && trap 'rm -rf "$$dir"' EXIT && (cd proto && $(BUF) generate -o "$$dir") && \
		(cd "$$dir" && find . -name '*.go') | while read -r f; do \
			cmp -s "$$dir/$$f" "proto/$$f" || { echo "proto/$$f is not what its .proto file gives: make generate"; exit 1; }; \
		done
	@tools/cli-reference | diff -u docs/cli.md - || { echo "docs/cli.md is out of date: run make generate"; exit 1; }
	$(GO) mod tidy -diff
	$(GO) mod tidy -C kube -diff
	tools/compat
	tools/dashboard lint
	tools/actionlint
	$(GO) vet ./...
	$(TOOL) github.com/golangci/golangci-lint/v2/cmd/golangci-lint run ./...
	$(TOOL) -exec 'env -C kube' github.com/golangci/golangci-lint/v2/cmd/golangci-lint run ./...
	$(TOOL) -exec 'env -C tools/lab-network' github.com/golangci/golangci-lint/v2/cmd/golangci-lint run ./...

.PHONY: help
help: ## this list
	@sed -En 's/^##@ (.*)/\n\1:/p; s/^([a-z0-9-]+):.*## /\1\t/p' $(MAKEFILE_LIST) | expand -t 25
