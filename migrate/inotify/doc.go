// Package inotify puts events into a new instance of inotify(7), for which the kernel has no call: what they tell of is acted out
// in a file system that nobody else sees, under watches with their numbers.
//
// To remove these watches would be events, too, but not when the queue is full and says so already. So it is filled first:
//
//	junk junk junk junk OVERFLOW                 full
//	               junk OVERFLOW event event     room was made for just these: full again, and the watches go
//	                             event event     the rest is read
//
// Sources: fs/notify/notification.c (fsnotify_insert_event) and fs/notify/inotify/ of Linux.
package inotify
