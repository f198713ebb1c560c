package kmem

import (
	"sync"
	"weak"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/btf"
)

var known struct {
	sync.Mutex
	cache weak.Pointer[btf.Cache]
}

// Cache keeps the kernel's description of itself (BTF) as long as somebody holds on to it: to read it takes a tenth of a second, and to keep
// it some megabytes. Who makes several things of this project that need it keeps it alive meanwhile.
func Cache() *btf.Cache {
	known.Lock()
	defer known.Unlock()
	cache := known.cache.Value()
	if cache == nil {
		cache = btf.NewCache()
		known.cache = weak.Make(cache)
	}
	return cache
}

// Types are that description. The error may be errors.ErrUnsupported.
func Types() (*btf.Spec, error) { return Cache().Kernel() }

// Load loads a program that is attached to something of the kernel's, which is looked up there.
func Load(spec *ebpf.ProgramSpec) (*ebpf.Program, error) {
	all, err := ebpf.NewCollectionWithOptions(&ebpf.CollectionSpec{Programs: map[string]*ebpf.ProgramSpec{spec.Name: spec}}, ebpf.CollectionOptions{Cache: Cache()})
	if err != nil {
		return nil, err
	}
	return all.Programs[spec.Name], nil
}
