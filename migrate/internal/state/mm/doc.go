// Package mm dumps, checks and restores memory mappings and their attributes. It does not transfer pages.
package mm
