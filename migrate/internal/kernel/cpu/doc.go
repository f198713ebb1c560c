// Package cpu compares processors and converts register state between them.
//
// It decides which features a program can depend on, and translates XSAVE areas,
// whose component offsets differ between vendors (CPUID leaf 0xD) and in the
// kernel's compacted format. It never touches a process, and may be used from
// any goroutine.
package cpu
