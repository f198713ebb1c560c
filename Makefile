# Pagurus: see CONTRIBUTING.md for what each target is for.
GO       ?= go
# Unlike go tool, go run honours -trimpath and so shares the tests' build cache.
TOOL     := $(GO) run -modfile=$(CURDIR)/tools/go.mod
BUF      := $(TOOL) github.com/bufbuild/buf/cmd/buf
BIN      := $(CURDIR)/bin
COMMANDS := migratectl migrate-agent migrate-coordinator

# UNIT packages use only memory and loopback. KERNEL packages, which are all the
# others, trace processes and create cgroups and namespaces.
UNIT   := . ./agent ./agent/internal/network ./agent/internal/session ./agent/internal/uplink ./cluster/... ./coordinator/... ./docs ./doctor/... ./cmd/internal/... ./internal/systemd ./migrate ./migrate/image ./migrate/wire ./pageserver/... ./trust
KERNEL  = $(filter-out $(shell $(GO) list -e $(UNIT) ./e2e ./e2e/sim ./e2e/vm ./e2e/vm/machines),$(shell $(GO) list -e ./...))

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
	$(GO) build -ldflags '-s -X $(shell $(GO) list ./cmd/internal/release).name=$(VERSION)' -o $(DIST)/image/usr/bin/ ./cmd/migrate-agent ./cmd/migrate-coordinator
	$(GO) run ./deploy/image $(DIST)/image $(IMAGE) $(DIST)/pagurus-image.tar

.PHONY: deps
deps: ## install the packages that the tests need (root)
	@tools/install-deps $(if $(findstring -short,$(TESTFLAGS)),,--full)

# Results are never cached, because the cache cannot see the programs that tests
# build and run. The timeout only catches hangs. `make lint` runs vet.
GOTEST = $(GO) test -count=1 -vet=off -timeout 4h $(TESTFLAGS)
SUITES := test-unit test-kernel test-sim test-e2e test-kube test-vm test-machines

# Programs that tests build link faster without DWARF. System programs come
# before wrappers such as pyenv's python3.
$(SUITES) test-exact: export GOFLAGS += -ldflags=-w
$(SUITES) test-exact: export PATH := $(shell $(GO) env GOROOT)/bin:/usr/bin:$(PATH):/usr/sbin
$(SUITES) test-exact: deps

.PHONY: test test-full test-exact $(SUITES)
test: ## the short tier: every package and one real migration of each main kind (root)
	@$(MAKE) --no-print-directory -j1 -k $(SUITES) TESTFLAGS="-short $(TESTFLAGS)"

test-full: ## every test: the next eight targets and the demo (root)
	@$(MAKE) --no-print-directory -j1 -k $(SUITES) test-exact demo

# The root package only reads source files. The race detector triples the time of
# the other two, so they get it only in the full tier.
NO_RACE = $(shell $(GO) list . $(if $(findstring -short,$(TESTFLAGS)),./coordinator ./pageserver))

test-unit: ## packages that need no privileges, under the race detector
	@if command -v cc >/dev/null || [ "$$CI" = true ]; then \
		CGO_ENABLED=1 $(GOTEST) -race $(filter-out $(NO_RACE),$(shell $(GO) list $(UNIT))) && $(GOTEST) $(NO_RACE); \
	else \
		echo "No C compiler: running without the race detector."; $(GOTEST) $(UNIT); \
	fi

test-kernel: ## the migration engine, the commands and stored-data compatibility (root)
	@$(GOTEST) -p 1 $(KERNEL)

test-sim: ## the migration protocol under simulated faults
	$(GOTEST) ./e2e/sim

# The main connection tests run behind firewalls.
CONNECTIONS := '^Test(Connections|NewConnections|AcceptQueue|Guests|GuestsWait)$$'

test-e2e: ## real migrations between lab hosts (root)
	$(GOTEST) ./e2e -skip $(CONNECTIONS)
	$(GOTEST) ./e2e -run $(CONNECTIONS) -profile production

test-kube: ## the Kubernetes module; the full tier migrates pods in a real cluster (root)
	cd kube && $(GOTEST) ./...
	$(if $(findstring -short,$(TESTFLAGS)),,tools/generate-kube --check)

test-exact: ## random trees, small programs and servers with --verify, then with the fast path off (root)
	for mode in verify no-fast-path; do \
		PAGURUS_TEST_EXACT=$$mode $(GOTEST) -p 1 ./migrate/target ./e2e -run '^Test(Anything|AnythingChanges|SmallPrograms|Programs|Servers)$$' || exit; \
	done

test-vm: ## kernel-dependent tests on Debian's kernels in QEMU
	$(GOTEST) ./e2e/vm

test-machines: ## the installed package on two complete Debian machines in QEMU (root)
	$(GOTEST) ./e2e/vm/machines

.PHONY: compat
compat: ## all compatibility gates; lint and test each run a part
	tools/compat
	$(GOTEST) -run '^TestReleased' ./internal/compat ./agent/internal/session ./agent/internal/network ./cmd/migrate-agent ./cmd/migrate-coordinator

# The release that this tree must work with.
OLD ?= 5088287

.PHONY: test-versions
test-versions: ## run a cluster that mixes this tree with revision OLD (root, git)
	$(GO) test -v -count=1 -timeout 30m -run '^(TestMixedVersions|TestMixedVersionsLayers|TestLaterFormat)$$' ./e2e -labs 1 -old $(OLD)

.PHONY: demo
demo: ## migrate a process between three lab hosts (root)
	$(GO) run ./e2e/demo

.PHONY: bench
bench: ## downtime against revision BASELINE and CRIU, with a chart (root); BENCHFLAGS=-quick is shorter
	$(GO) run ./e2e/bench -baseline $(or $(BASELINE),5088287) -chart docs/downtime.svg $(BENCHFLAGS)
	$(if $(BENCHFLAGS),,$(GO) run ./e2e/bench -memory -moves 3 -baseline $(or $(BASELINE),5088287))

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

.PHONY: help
help: ## this list
	@grep -hE '^[a-z0-9-]+:.*##' $(MAKEFILE_LIST) | sed 's/:.*##/\t/' | expand -t 16
