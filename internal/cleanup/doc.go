// Package cleanup releases resources in the reverse order of their acquisition.
package cleanup
