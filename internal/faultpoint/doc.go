// Package faultpoint lets a test have a daemon stand at a named point until it has killed whom it wants to kill there. The test
// writes the name into the file "hold" of the daemon's directory. No daemon writes that file; without it a point costs an open(2)
// that fails. Any goroutine may call.
package faultpoint
