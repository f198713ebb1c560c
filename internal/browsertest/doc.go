// Package browsertest runs the dashboard's browser tests from Go tests, which
// provide the cluster. The scripts are in coordinator/internal/dashboard/test.
package browsertest
