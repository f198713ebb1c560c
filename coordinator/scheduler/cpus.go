package scheduler

import "github.com/pagurus-project/pagurus/migrate"

// compareCPUs warns if the destination has more CPUs than the source. Older
// agents report zero. The counts are not in the inventory, because those agents
// refuse an inventory with an unknown field.
func (f *found) compareCPUs(source, destination uint32) {
	if source > 0 && destination > source {
		f.warnings = append(f.warnings, migrate.Findingf(migrate.CodeCPU,
			"if the program keeps per-CPU data (for example tcmalloc), first pin it to a subset of the source's CPUs: taskset -acp LIST PID",
			"the destination has %d CPUs and the source %d: tables that the program sized at startup may be too small", destination, source))
	}
}
