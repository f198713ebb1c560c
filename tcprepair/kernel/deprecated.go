// Package kernel forwards to the internal package that reads the kernel's memory.
//
// Deprecated: the package is kept for existing importers and gains no features.
package kernel

import (
	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/btf"

	"github.com/pagurus-project/pagurus/internal/kmem"
)

// Field is [kmem.Field].
//
// Deprecated: internal to Pagurus.
type Field = kmem.Field

// Deprecated: internal to Pagurus.
func Find(s *btf.Struct, path string) (f Field, ok bool) { return kmem.Find(s, path) }

// Deprecated: internal to Pagurus.
func Has(types *btf.Spec, name, path string) bool { return kmem.Has(types, name, path) }

// Deprecated: internal to Pagurus.
func Rest(s *btf.Struct, but []string) []Field { return kmem.Rest(s, but) }

// Deprecated: internal to Pagurus.
func Join(all []Field) []Field { return kmem.Join(all) }

// Memory is [kmem.Memory].
//
// Deprecated: internal to Pagurus.
type Memory = kmem.Memory

// Deprecated: internal to Pagurus.
func NewMemory(types *btf.Spec) (*Memory, error) { return kmem.NewMemory(types) }

// Pages is [kmem.Pages].
//
// Deprecated: internal to Pagurus.
type Pages = kmem.Pages

// Deprecated: internal to Pagurus.
func NewPages(types *btf.Spec, m *Memory) (*Pages, error) { return kmem.NewPages(types, m) }

// Deprecated: internal to Pagurus.
func PerCPU(types *btf.Spec) ([]uint64, error) { return kmem.PerCPU(types) }

// Structs is [kmem.Structs].
//
// Deprecated: internal to Pagurus.
type Structs = kmem.Structs

// Deprecated: internal to Pagurus.
func NewStructs(types *btf.Spec, wanted map[string][]string) (*Structs, error) {
	return kmem.NewStructs(types, wanted)
}

// Struct is [kmem.Struct].
//
// Deprecated: internal to Pagurus.
type Struct = kmem.Struct

// Deprecated: internal to Pagurus.
func Cache() *btf.Cache { return kmem.Cache() }

// Deprecated: internal to Pagurus.
func Types() (*btf.Spec, error) { return kmem.Types() }

// Deprecated: internal to Pagurus.
func Load(spec *ebpf.ProgramSpec) (*ebpf.Program, error) { return kmem.Load(spec) }
