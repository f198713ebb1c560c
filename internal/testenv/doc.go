// Package testenv decides whether a test runs in the current environment.
//
// [Long] assigns a test to `make test-full`. [Tool] and [Missing] skip a test
// whose prerequisites are not installed, and fail it if CI=true. [Feature] skips
// a test only on kernels that predate the feature it needs.
//
// Only tests and test support packages import testenv.
package testenv
