// Package group combines the migrations of several containers into one, with one freeze, one promise and one commit.
//
// Each member is a complete migration with an engine of its own. The members share the page stream, which is
// multiplexed, and wait for each other at the stages that packages migrate/source and migrate/target define.
// A failure of one member ends the attempt for all. The caller journals the members' plans together.
package group
