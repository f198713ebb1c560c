//go:build !linux

package faultpoint

// stop does nothing where there are no labs.
func stop() {}
