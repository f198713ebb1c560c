# The test tiers and their shards. CONTRIBUTING.md says what each covers.

# UNIT packages use only memory and loopback. KERNEL packages, which are all the
# others, trace processes and create cgroups and namespaces.
UNIT   := . ./agent ./agent/internal/network ./agent/internal/session ./agent/internal/uplink ./cluster/... ./coordinator/... ./docs ./doctor/... ./cmd/internal/... ./internal/systemd ./migrate ./migrate/image ./migrate/wire ./pageserver/... ./trust
KERNEL  = $(filter-out $(shell $(GO) list -e $(UNIT) ./e2e ./e2e/sim ./e2e/vm ./e2e/vm/machines),$(shell $(GO) list -e ./...))
SHORT   = $(findstring -short,$(TESTFLAGS))

# $(call gotest,ARGUMENTS[,TESTS]) runs go test. If TESTS are named, it runs only these, and each must pass.
# Results are never cached, because the cache cannot see the programs that tests
# build and run. The timeout only catches hangs, and prints their stacks before CI gives up. `make lint` runs vet.
GOTEST := $(GO) run ./internal/testenv/gotest
gotest  = $(GOTEST) $(if $2,-only '$(strip $2)') -- $1 -count=1 -vet=off -timeout $(if $(SHORT),25m,90m) $(TESTFLAGS)
# A tier makes its targets in turn, continues after a failure, and lists its slowest tests.
TIER    = $(GOTEST) -slowest 20 -- make --no-print-directory -j1 -k

# Every documented target below the heading "Shards" is one.
SHARDS := $(shell sed -En '/^..@ Shards/,$$s/^(test-[a-z0-9-]+): .. .*/\1/p' tests.mk)
PARTS  := short-e2e short-others release-e2e release-verify release-kube release-machines

.PHONY: test test-release test-full census deps shards short-packages $(SHARDS) $(PARTS)
# Programs that tests build link faster without DWARF. System programs come
# before wrappers such as pyenv's python3.
$(SHARDS) $(PARTS): export GOFLAGS += -ldflags=-w
$(SHARDS) $(PARTS): export PATH := $(shell $(GO) env GOROOT)/bin:/usr/bin:$(PATH):/usr/sbin
$(SHARDS) $(PARTS): deps

##@ Test tiers (root)

test: ## every package, with real migrations of processes, a container and a unit
	@$(TIER) short-packages short-e2e TESTFLAGS="-short $(TESTFLAGS)"

test-release: ## lint, test, and each promise of the README once; a missing prerequisite is a failure
	@CI=true $(TIER) deps lint test release-e2e release-verify release-kube release-machines

test-full: ## every shard
	@$(TIER) $(SHARDS)

census: ## the two shards of stock servers
	@$(TIER) test-census test-census-popular

deps: ## install the packages that the tests need
	@tools/install-deps $(if $(SHORT),,--full)

shards: ## print the names of the shards
	@echo $(SHARDS)

# The kernel tests run one at a time and leave a core idle, so the unprivileged ones run beside them.
short-packages:
	@$(MAKE) --no-print-directory -j2 test-kernel test-unit test-sim short-others

short-e2e:
	$(call gotest,./e2e -skip '$(FIREWALLED)')
	$(call gotest,./e2e -run '$(FIREWALLED)' -profile production)

short-others:
	$(call gotest,./e2e/vm ./e2e/vm/machines)
	$(call gotest,-C kube ./...)

# Longest first, because the labs take them in this order.
RELEASE_E2E := TestTwinsPodman5Crun TestTwinsDocker29 TestContainerCurrent TestServiceData TestPackagedServers/postgresql \
	TestPackagedServers/redis-server TestContainerCompose TestDataOfGeneratedUnits TestDataOfProject TestMixedVersions TestGroupsPodman5/pod TestPackage TestPackageRPM \
	TestDrain TestDashboard TestBalance TestPostCopyLosesSource TestThrottleIsLifted TestChaosKills TestChaosLeader TestChaosPartitions TestChaosPostCopy

release-e2e:
	$(call gotest,./e2e -trips 1 -chaos 1 -data-services 3 -old $(OLD),$(RELEASE_E2E))
	$(GO) run ./e2e/demo

release-verify:
	PAGURUS_TEST_EXACT=verify $(call gotest,./e2e -trips 1,TestSmallPrograms)

release-kube:
	$(call gotest,-C kube ./e2e,TestHelm/Current)

release-machines:
	$(call gotest,./e2e/vm/machines,TestKernelUpgrade)

##@ Shards of test-full, with a budget of 30 minutes each (root)

# Where shards divide a package, one of them runs every test that the others do not select.

# The root package only reads source files. The race detector triples the time of
# the other two, so they get it only in the full tier.
NO_RACE = $(shell $(GO) list . $(if $(SHORT),./coordinator ./pageserver))

test-unit: ## packages that need no privileges, under the race detector
	@if command -v cc >/dev/null || [ "$$CI" = true ]; then \
		CGO_ENABLED=1 $(call gotest,-race $(filter-out $(NO_RACE),$(shell $(GO) list $(UNIT)))) && $(call gotest,$(NO_RACE)); \
	else \
		echo "No C compiler: running without the race detector."; $(call gotest,$(UNIT)); \
	fi

# The short tier keeps migrate/target with the others, so that they run one at a time.
test-kernel: ## the parts of the migration engine, the commands and stored-data compatibility
	@$(call gotest,-p 1 $(filter-out $(if $(SHORT),,%/migrate/target),$(KERNEL)))

test-engine: ## whole migrations without daemons
	$(call gotest,./migrate/target)

test-sim: ## the migration protocol under simulated faults
	$(call gotest,./e2e/sim)

test-exact: ## random trees, small programs and servers with --verify, then with the fast path off
	for mode in verify no-fast-path; do \
		PAGURUS_TEST_EXACT=$$mode $(call gotest,-p 1 ./migrate/target ./e2e,TestAnything TestAnythingChanges TestSmallPrograms TestPrograms TestServers) || exit; \
	done

FIREWALLED := ^Test(Connections|NewConnections|AcceptQueue|Guests|GuestsWait)$$
PROGRAMS   := ^Test(Programs|SmallPrograms|Servers|Stock|Rehearsals)
FAULTS     := Kill|Chaos|Vanish|Fence|Disk|Hostile|Aborts
SERVICES   := ^Test(Unit|Service|Package|Systemd|InitAndJoin|DrainWithSystemd|DrainSees)
SERVERS    := ^TestPackagedServers
CENSUS     := ^Test(Census|Guides)
CONTAINERS := ^TestContainer
DOCKER     := ^Test(Twins|Groups)Docker
PODMAN     := ^Test(Twins|Groups)Podman
DATA       := ^Test(Data[A-Z]|SQLite)
VERSIONS   := ^Test(MixedVersions|LaterFormat)

test-e2e: ## processes, sockets and files between lab hosts, and the demo
	$(call gotest,./e2e -skip '$(FIREWALLED)|$(PROGRAMS)|$(FAULTS)|$(SERVICES)|$(CENSUS)|$(CONTAINERS)|$(DOCKER)|$(PODMAN)|$(DATA)|$(VERSIONS)')
	$(GO) run ./e2e/demo

test-programs: ## small and stock programs, also in post-copy and with carried files
	$(call gotest,./e2e -run '$(PROGRAMS)')

test-firewalled: ## the main connection tests, behind firewalls
	$(call gotest,./e2e -run '$(FIREWALLED)' -profile production)

test-faults: ## killed daemons, full disks, and lost or hostile hosts
	$(call gotest,./e2e -run '$(FAULTS)')

test-chaos: ## one round of chaos
	@$(MAKE) --no-print-directory chaos ROUNDS=1

test-services: ## systemd units and the packages
	$(call gotest,./e2e -run '$(SERVICES)' -skip '$(SERVERS)')

test-servers: ## Debian's servers through reload, restart, reboot and the move back
	$(call gotest,./e2e -run '$(SERVERS)')

test-census: ## stock servers with ties to their host, a drain of several, and the guides
	$(call gotest,./e2e -run '$(CENSUS)' -skip Popular)

test-census-popular: ## twenty more of Debian's servers
	$(call gotest,./e2e -run '$(CENSUS)Popular')

test-containers: ## each container runtime, Compose and Quadlet
	$(call gotest,./e2e -run '$(CONTAINERS)')

test-docker: ## run options and groups of containers on each version of Docker
	$(call gotest,./e2e -run '$(DOCKER)')

test-podman: ## the same on each version of Podman, and its pods
	$(call gotest,./e2e -run '$(PODMAN)')

test-data: ## storage plans of generated services and Compose projects, and each build of SQLite
	$(call gotest,./e2e -run '$(DATA)')

test-versions: ## a cluster that mixes this tree with revision OLD (git)
	$(call gotest,./e2e -run '$(VERSIONS)' -old $(OLD))

test-versions-older: ## the same with the release before the latest
	@$(MAKE) --no-print-directory test-versions OLD=$(PREVIOUS_RELEASE)

KUBE_FAULTS   := ^Test(Kill|ReplaceCoordinators)$$
KUBE_PLATFORM := ^Test(Address|Platform|Upgrade)$$
KUBE_DRAIN    := ^Test(Drain|Helm|Guide)$$
KUBE_VOLUMES  := ^Test(Databases|Volumes)$$

test-kube: ## moves and refusals of pods in a real Kubernetes cluster
	$(call gotest,-C kube ./... -skip '$(KUBE_FAULTS)|$(KUBE_PLATFORM)|$(KUBE_DRAIN)|$(KUBE_VOLUMES)|^TestSchedules$$')
	tools/generate-kube --check

test-kube-drain: ## drains, the chart and the guide in that cluster
	$(call gotest,-C kube ./e2e -run '$(KUBE_DRAIN)')

test-kube-volumes: ## databases and other pods with claims
	$(call gotest,-C kube ./e2e -run '$(KUBE_VOLUMES)')

test-kube-platform: ## former addresses, Flannel with policies and DNS, and the upgrade from revision OLD (git)
	$(call gotest,-C kube ./e2e -run '$(KUBE_PLATFORM)' -old $(OLD))

test-kube-faults: ## killed components and lost nodes
	$(call gotest,-C kube ./e2e -run '$(KUBE_FAULTS)')

test-kube-schedules: ## the controller's seeded schedules, under a real API server
	$(call gotest,-C kube ./internal/controller,TestSchedules)

VM_61   := ^TestDebianKernel$$
VM_PAIR := ^TestTwoKernels$$

test-vm: ## kernel-dependent tests on Linux 6.12 in QEMU
	$(call gotest,./e2e/vm -skip '$(VM_61)|$(VM_PAIR)')

test-vm-oldest: ## the same on Linux 6.1
	$(call gotest,./e2e/vm -run '$(VM_61)')

# $(call pair,CASES) selects among NAME, HOST/GROUP/PROGRAM and HOST/FILE, where HOST is the one on which a program starts.
pair = $(call gotest,./e2e/vm -run '$(VM_PAIR)' -guest.run '$1')

test-vm-pair: ## migrations between these two kernels: a busy server, a Go program and the refusals
	$(call pair,^[^/]*$$|/.*/)

test-vm-pair-newer-1: ## the same for half of the small programs, which start on 6.12
	$(call pair,^host-a/[a-l][^/]*$$)

test-vm-pair-newer-2: ## the other half
	$(call pair,^host-a/[^a-l][^/]*$$)

test-vm-pair-oldest-1: ## the first half, starting on 6.1
	$(call pair,^host-b/[a-l][^/]*$$)

test-vm-pair-oldest-2: ## the other half
	$(call pair,^host-b/[^a-l][^/]*$$)

test-machines: ## the kernel upgrade on two complete Debian machines in QEMU
	$(call gotest,./e2e/vm/machines -skip '^TestDebian1[23](Databases)?$$')

test-debian12: ## AppArmor, Docker, socket activation and a drain on Debian 12 machines
	$(call gotest,./e2e/vm/machines -run '^TestDebian12$$')

test-debian13: ## the same on Debian 13, and Podman
	$(call gotest,./e2e/vm/machines -run '^TestDebian13$$')

test-debian12-databases: ## Redis and PostgreSQL through moves and reboots on Debian 12 machines
	$(call gotest,./e2e/vm/machines -run '^TestDebian12Databases$$')

test-debian13-databases: ## the same on Debian 13
	$(call gotest,./e2e/vm/machines -run '^TestDebian13Databases$$')
