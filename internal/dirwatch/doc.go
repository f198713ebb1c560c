// Package dirwatch reports which entries of a set of directories were created,
// removed, renamed or modified, using inotify(7). It says only where to look:
// callers read the current state themselves. Unlike general-purpose watchers it
// is synchronous: Take includes every change that completed before the call.
//
// A Watcher is for one goroutine at a time.
package dirwatch
