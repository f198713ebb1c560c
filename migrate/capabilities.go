package migrate

// Capabilities are what a host's agent has found out about its machine when it started. Whether one process fits there a [Check] says.
type Capabilities struct {
	CPUVendor   string   `json:"cpu_vendor"`
	CPUFeatures []string `json:"cpu_features" doc:"CPU flags from /proc/cpuinfo, sorted"`
	// DirtyTracker is how it learns which pages a process writes.
	DirtyTracker string `json:"dirty_tracker" doc:"Dirty page tracking method: userfaultfd or soft-dirty"`
	// Lacks are what its kernel cannot do, for people. Freezes take longer for it, or some processes do not move.
	Lacks []string `json:"lacks" doc:"Human-readable list of missing kernel features"`
	// Users are those whose processes it takes; none: everybody's.
	Users []uint32 `json:"users,omitempty" doc:"UIDs whose processes the host accepts; empty means all users"`
}
