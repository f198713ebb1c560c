# Pagurus: see CONTRIBUTING.md for what each target is for.
GO       ?= go
TOOL     := $(GO) tool -modfile=$(CURDIR)/tools/go.mod
BIN      := $(CURDIR)/bin
COMMANDS := migratectl migrate-agent migrate-coordinator

# Packages whose tests touch nothing but their own memory and loopback: they run
# under the race detector where there is a C compiler for it. The tests of the
# others stop processes, join control groups and bring labs up: one package
# after the other. Only three of them have a reason to take long.
PURE := . ./agent ./coordinator/... ./doctor/... ./cmd/internal/... ./migrate ./migrate/image ./migrate/wire ./pageserver/... ./trust
LONG := ./e2e ./e2e/sim ./e2e/vm
REST  = $(filter-out $(shell $(GO) list $(PURE) $(LONG)),$(shell $(GO) list ./...))

export CGO_ENABLED ?= 0

.PHONY: build
build: ## the three programs, into bin/
	$(GO) build -trimpath -o $(BIN)/ $(addprefix ./cmd/,$(COMMANDS))

# Of a package, and what its programs tell as theirs.
VERSION ?= 0.0~$(shell TZ=UTC git log -1 --date=format-local:%Y%m%d.%H%M%S --format=git%cd.%h 2>/dev/null || echo unknown)

.PHONY: package
package: ## a Debian package and a tarball, into dist/; VERSION=1.2.3 names them
	$(GO) build -trimpath -ldflags '-X $(shell $(GO) list ./cmd/internal/release).name=$(VERSION)' -o dist/bin/ $(addprefix ./cmd/,$(COMMANDS))
	deploy/package dist/bin dist $(VERSION)

# The second half is never taken from the cache, which does not know what programs
# the tests build and run.
.PHONY: test
test: ## all tests, end to end included; without root those that do not need it
	@[ "$$(id -u)" = 0 ] || echo "Not root: tests that stop processes, join control groups or bring a lab up are left out."
	@command -v qemu-system-x86_64 >/dev/null || echo "No qemu-system-x86_64 (Debian: qemu-system-x86): tests on another kernel are left out."
	@apt-cache show linux-image-cloud-amd64 >/dev/null 2>&1 || echo "No package linux-image-cloud-amd64 (apt-get update?): tests on another kernel are left out."
	@for p in python3 node javac redis-server memcached nginx mosquitto dnsmasq iperf3; do command -v $$p >/dev/null || echo "No $$p: moves of programs that need it are left out."; done
	@command -v cc >/dev/null || echo "No C compiler: the race detector and the small programs are left out."
	if command -v cc >/dev/null; then \
		CGO_ENABLED=1 $(GO) test -race -timeout 15m $(PURE); \
	else \
		$(GO) test -timeout 15m $(PURE); \
	fi
	$(GO) test -count=1 -p 1 -timeout 12m $(REST)
	$(GO) test -count=1 -timeout 15m ./e2e/sim
	$(GO) test -count=1 -timeout 30m ./e2e
	$(GO) test -count=1 -timeout 25m ./e2e/vm

.PHONY: test-vm
test-vm: ## the tests on Debian's own kernel in qemu: the soft-dirty tracker, another kernel's interfaces
	$(GO) test -v -count=1 -timeout 50m ./e2e/vm

# The oldest revision that this one is known to work with.
OLD ?= 6ea4285

.PHONY: test-versions
test-versions: ## the daemons of this tree with those of the revision OLD, each way round, and with an agent of a later format (root, git)
	$(GO) test -v -count=1 -timeout 30m -run '^(TestMixedVersions|TestLaterFormat)$$' ./e2e -labs 1 -old $(OLD)

.PHONY: demo
demo: ## three hosts in this machine and a process that moves between them (root)
	$(GO) run ./e2e/demo

.PHONY: bench
bench: ## downtime over resident size and under clients of the API (root), page stream against memory copy and raw TCP
	$(GO) run ./e2e/bench
	$(GO) test -run '^$$' -bench . ./pageserver

# How often the targets below repeat their tests, and how long each decoder is fuzzed.
ROUNDS   ?= 10
FUZZTIME ?= 1h
# Packages that decode what comes from the network or from a file of somebody's.
DECODERS ?= ./agent/... ./cmd/migratectl ./coordinator/... ./migrate/checkpoint ./migrate/image ./migrate/resource ./migrate/unixsock ./migrate/vdso ./migrate/wire ./pageserver ./parasite ./tcprepair/... ./trust

.PHONY: soak
soak: soak-moves simulate fuzz ## the next three

.PHONY: soak-moves
soak-moves: ## real programs back and forth, ROUNDS times (root), each in a lab of its own, whose PIDs are far apart; before, 100 times as many trees that chance has made, and twice as many images that it has mangled
	$(GO) test -count=1 -timeout 0 -run '^TestAnything$$' ./migrate/target -seeds $$((100 * $(ROUNDS)))
	$(GO) test -count=1 -timeout 0 -run '^(TestMangledImages|TestExtremeNumbers)$$' ./migrate/target -mangled $$((200 * $(ROUNDS))) -every 1
	$(GO) test -count=1 -timeout 0 -run '^(TestConnections|TestGuests)$$' ./e2e -trips 5 -rto 200ms
	$(GO) test -count=1 -timeout 0 -v -run '^TestAborts$$' ./e2e -rto 200ms -aborts 200
	for n in $$(seq $(ROUNDS)); do $(GO) test -count=1 -timeout 0 -run '^(TestSmallPrograms|TestPrograms|TestRehearsals|TestServers|TestConnections|TestNewConnections|TestAcceptQueue|TestGuestsWait|TestDatagrams)$$' ./e2e -trips 5 || exit 1; done

.PHONY: simulate
simulate: ## 100,000 times ROUNDS schedules of the simulated protocol; a table of their faults and ends
	cd e2e/sim && $(GO) test -count=1 -timeout 0 -v -run '^TestSchedules$$' -schedules $$((100000 * $(ROUNDS)))

.PHONY: sim
sim: ## the balancer over 1,000 simulated hosts, beside doing nothing and greedy choice; RECORDING=FILE replays yours
	$(GO) run ./coordinator/balance/sim $(or $(RECORDING),coordinator/balance/sim/testdata/lab.jsonl.gz)

.PHONY: fuzz
fuzz: ## each decoder for FUZZTIME on a processor of its own, which is 30 hours on two; a table of what was found
	tools/fuzz $(FUZZTIME) $(DECODERS)

.PHONY: chaos
chaos: ## 104 times ROUNDS migrations in which daemons are killed and stopped, links cut and slowed, disks filled; tables of what came of it; hosts that vanish; what each port answers to a stranger (root)
	cd e2e && $(GO) test -count=1 -timeout 0 -run '^(TestChaos|TestVanish)' -labs 9 -seed 0 -chaos $$((13 * $(ROUNDS))) -vanish
	$(GO) test -count=1 -v -run '^TestStrangers$$' ./e2e -labs 1

.PHONY: generate
generate: ## regenerate the protobuf code and docs/cli.md
	cd proto && $(TOOL) buf generate
	reference=$$(tools/cli-reference) && printf '%s\n' "$$reference" >docs/cli.md

.PHONY: lint
lint: ## formatting, static analysis; generated code and go.mod as they must be
	cd proto && $(TOOL) buf lint
	@dir=$$(mktemp -d) && trap 'rm -rf "$$dir"' EXIT && (cd proto && $(TOOL) buf generate -o "$$dir") && \
		(cd "$$dir" && find . -name '*.go') | while read -r f; do \
			cmp -s "$$dir/$$f" "proto/$$f" || { echo "proto/$$f is not what its .proto file gives: make generate"; exit 1; }; \
		done
	@tools/cli-reference | diff -u docs/cli.md - || { echo "docs/cli.md is out of date: run make generate"; exit 1; }
	$(GO) mod tidy -diff
	$(GO) vet ./...
	$(TOOL) golangci-lint run ./...

.PHONY: help
help: ## this list
	@grep -hE '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed 's/:.*##/\t/' | expand -t 16
