package main

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"net/http/pprof"
	"os"
	"path/filepath"
	"runtime/trace"
	"sync"
	"time"
)

// serveProfiles serves Go's profiles on a Unix socket that only the agent's user may use.
func serveProfiles(path string) (stop func() error, err error) {
	listener, err := listenPrivately(path)
	if err != nil {
		return nil, fmt.Errorf("--profile %s: %w", path, err)
	}
	mux := http.NewServeMux()
	mux.HandleFunc("/debug/pprof/", pprof.Index)
	mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("/debug/pprof/trace", pprof.Trace)
	var r recorder
	mux.HandleFunc("POST /debug/recorder/start", r.start)
	mux.HandleFunc("POST /debug/recorder/stop", r.stop)
	server := &http.Server{Handler: mux, ReadHeaderTimeout: 10 * time.Second}
	go func() { _ = server.Serve(listener) }() // until Close
	return func() error { return errors.Join(server.Close(), os.Remove(path)) }, nil
}

// listenPrivately binds in a private directory, so that the socket is never reachable with a wider mode.
func listenPrivately(path string) (net.Listener, error) {
	if old, err := os.Lstat(path); err == nil && old.Mode().Type() != fs.ModeSocket {
		return nil, errors.New("the path exists and is not a socket")
	}
	dir, err := os.MkdirTemp(filepath.Dir(path), ".p")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	bound := filepath.Join(dir, "s")
	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: bound})
	if err != nil {
		return nil, err
	}
	listener.SetUnlinkOnClose(false)
	if err = os.Chmod(bound, 0o600); err == nil {
		err = os.Rename(bound, path)
	}
	if err != nil {
		return nil, errors.Join(err, listener.Close())
	}
	return listener, nil
}

// A recorder keeps the last minute of the execution trace, for a migration whose duration is not known in advance.
type recorder struct {
	mu     sync.Mutex
	flight *trace.FlightRecorder // nil if it is stopped
}

func (r *recorder) start(w http.ResponseWriter, _ *http.Request) {
	r.mu.Lock()
	defer r.mu.Unlock()
	flight := trace.NewFlightRecorder(trace.FlightRecorderConfig{MinAge: time.Minute, MaxBytes: 256 << 20})
	if err := flight.Start(); err != nil {
		http.Error(w, err.Error(), http.StatusConflict)
		return
	}
	r.flight = flight
}

func (r *recorder) stop(w http.ResponseWriter, _ *http.Request) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.flight == nil {
		http.Error(w, "the recorder was not started", http.StatusConflict)
		return
	}
	var recorded bytes.Buffer
	_, err := r.flight.WriteTo(&recorded)
	r.flight.Stop()
	r.flight = nil
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	_, _ = recorded.WriteTo(w) // the client may have left
}
