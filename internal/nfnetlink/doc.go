// Package nfnetlink sends many netfilter requests in one system call.
//
// The kernel handles requests inside sendmsg and reports only failures unless it
// is asked for more. So nothing here blocks or needs a buffer that grows with the
// number of requests. A Socket is for one goroutine at a time.
package nfnetlink
