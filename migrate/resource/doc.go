// Package resource exposes the parts of the kernel-state engine that an agent needs beside
// packages source and target. The implementation is in migrate/internal; start at package lifecycle.
package resource
