// Package kmem knows where what lies in the structs of the running kernel, by the kernel's own
// description (BTF, /sys/kernel/btf): who has a copy of a struct asks it where to look. A Memory
// makes such copies, where no iterator hands them out. Nothing is ever written.
//
// All of it may be used from any goroutine.
package kmem
