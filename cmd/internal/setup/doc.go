// Package setup configures and starts this host's daemons for "migratectl init" and "migratectl join".
//
// Each step creates only what is missing, so an interrupted run can be repeated. Keys are
// never replaced, and a configuration that this package did not create is never changed.
// Runs exclude each other with a lock on the configuration directory. They need root.
package setup
