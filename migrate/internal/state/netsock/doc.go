// Package netsock dumps, checks and restores TCP, UDP, raw, packet and netlink sockets.
package netsock
