package machines

import "testing"

// A machineCase removes its workloads and service addresses when it passes.
type machineCase struct {
	name string
	test func(*testing.T, cluster)
}

// cases run one after the other on each pair of machines.
var cases = []machineCase{
	{"Databases", testDatabases}, // reboots, which is quicker before Docker is enabled
	{"Activation", testActivation},
	{"DockerProfile", testDockerProfile},
	{"UnitProfiles", testUnitProfiles},
	{"PIDConflict", testPIDConflict},
	{"Drain", testDrain},
}

func runCases(t *testing.T, c cluster, first ...machineCase) {
	for _, tt := range append(first, cases...) {
		t.Run(tt.name, func(t *testing.T) {
			c := c.with(t)
			tt.test(t, c)
			c.wantNoLeftovers()
		})
	}
}

// A move there and back covers both directions between the kernels.
func TestDebian12(t *testing.T) { runCases(t, newCluster(t, Debian12, "6.12", "6.1")) }

func TestDebian13(t *testing.T) {
	runCases(t, newCluster(t, Debian13, "6.12", "6.12"), machineCase{"PodmanProfile", testPodmanProfile}, machineCase{"Quadlet", testQuadlet})
}
