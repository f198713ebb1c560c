package main

import (
	"net"
	"strings"
	"testing"
)

func TestUIListensOnLoopbackOnly(t *testing.T) {
	for _, address := range []string{"", "0", ":0", "localhost", "127.0.0.1", "127.0.0.1:0"} {
		listener, err := listenLoopback(address)
		if err != nil {
			t.Fatalf("%q: %v", address, err)
		}
		if !listener.Addr().(*net.TCPAddr).IP.IsLoopback() {
			t.Errorf("%q listens on %v", address, listener.Addr())
		}
		if _, err := listenLoopback(listener.Addr().String()); err == nil || !strings.Contains(err.Error(), "another port") {
			t.Errorf("port in use: %v", err)
		}
		listener.Close()
	}
	for _, address := range []string{"0.0.0.0:0", "0.0.0.0", "[::]:0"} {
		if _, err := listenLoopback(address); err == nil || !strings.Contains(err.Error(), "not a loopback") {
			t.Errorf("%q: %v", address, err)
		}
	}
}
