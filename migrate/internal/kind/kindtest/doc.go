// Package kindtest has helpers for the tests of the kind packages.
package kindtest
