// Package bundle writes what "migratectl debug bundle" collects: a tar archive, compressed by gzip, that can be given to a stranger.
//
// Secrets stay out of it because they are never read. What may have slipped into a log or a message is taken out here, by its looks:
// nothing gets in but through that. One goroutine at a time uses a [Writer].
package bundle
