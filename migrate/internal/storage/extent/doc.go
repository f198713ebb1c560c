// Package extent has sets of page-aligned byte ranges of a file, and finds the
// ranges that hold data or have space allocated. It keeps no state.
package extent
