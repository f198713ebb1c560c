// Package anon dumps, checks and restores anonymous inodes: epoll, eventfd, timerfd, signalfd,
// pidfd, inotify and fanotify.
package anon
