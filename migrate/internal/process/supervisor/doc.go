// Package supervisor detects service managers, such as systemd and runit, that
// would restart a migrated process on the source and so create a second copy.
// It changes nothing and keeps no state.
package supervisor
