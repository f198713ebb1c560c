// Package stage stages carried files beside their final paths on the destination, then publishes or discards them.
package stage
