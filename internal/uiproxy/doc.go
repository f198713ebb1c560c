// Package uiproxy connects a local browser to the coordinator's dashboard.
//
//	browser ── HTTP on loopback, session key ──► Proxy ── the CLI's credentials ──► coordinator
//
// The proxy lends its owner's credentials, so it must keep out other local
// users and other web pages. API requests need a random session key. The key is
// sent in a header and not in a cookie, because browsers send cookies to every
// port of a host and attach them to requests that other pages make.
package uiproxy
