package kind

import (
	"os"
	"strings"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// BootID is another one each time a kernel starts.
func BootID() (string, error) {
	text, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	return strings.TrimSpace(string(text)), err
}

// KernelMappings are the special mappings of a process, in address order.
func KernelMappings(pid int) ([]image.Mapping, error) {
	vmas, err := procfs.Process{PID: pid}.Maps()
	if err != nil {
		return nil, err
	}
	var all []image.Mapping
	for i := range vmas {
		if v := &vmas[i]; IsKernelMapping(v.Name) {
			all = append(all, image.Mapping{
				AddressRange: image.AddressRange{Start: v.Start, End: v.End}, Prot: v.Prot,
				Backing: image.BackingKernel, File: image.None, Object: image.None, Name: v.Name,
			})
		}
	}
	return all, nil
}

// IsKernelMapping reports whether a mapping of that name is the vDSO or its data.
func IsKernelMapping(name string) bool {
	return name == "[vdso]" || strings.HasPrefix(name, "[vvar")
}
