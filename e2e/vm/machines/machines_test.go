package machines

import "testing"

// A machineCase removes its workloads and service addresses when it passes.
type machineCase struct {
	name string
	test func(*testing.T, cluster)
}

// cases run one after the other on each pair of machines.
var cases = []machineCase{
	{"Activation", testActivation},
	{"DockerProfile", testDockerProfile},
	{"UnitProfiles", testUnitProfiles},
	{"PIDConflict", testPIDConflict},
	{"Drain", testDrain},
}

func runCases(t *testing.T, c cluster, all ...machineCase) {
	for _, tt := range all {
		t.Run(tt.name, func(t *testing.T) {
			c := c.with(t)
			tt.test(t, c)
			c.wantNoLeftovers()
		})
	}
}

// A move there and back covers both directions between the kernels.
func debian12(t *testing.T) cluster { return newCluster(t, Debian12, "6.12", "6.1") }
func debian13(t *testing.T) cluster { return newCluster(t, Debian13, "6.12", "6.12") }

func TestDebian12(t *testing.T) { runCases(t, debian12(t), cases...) }

func TestDebian13(t *testing.T) {
	runCases(t, debian13(t), append([]machineCase{{"PodmanProfile", testPodmanProfile}, {"Quadlet", testQuadlet}}, cases...)...)
}

// The databases have their own machines, because their reboots fill a shard.
var databasesCase = machineCase{"Databases", testDatabases}

func TestDebian12Databases(t *testing.T) { runCases(t, debian12(t), databasesCase) }
func TestDebian13Databases(t *testing.T) { runCases(t, debian13(t), databasesCase) }
