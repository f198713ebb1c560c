package main

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/cmd/internal/scope"
	"github.com/pagurus-project/pagurus/migrate/freezer"
)

// scopeCheckInterval bounds how long migrations fail after an operator stops the scope.
const scopeCheckInterval = 2 * time.Second

// acquireCgroup returns the parent cgroup of migrated processes, and a function
// to call at shutdown. Under systemd the default is a delegated scope.
func (s settings) acquireCgroup(ctx context.Context, logger *slog.Logger) (dir string, release func(), err error) {
	if dir, err = s.groups(); err != nil || s.Cgroup != "" {
		return dir, func() {}, err
	}
	mount, err := freezer.Mount()
	delegated, ok := scope.Find(mount)
	if err != nil || !ok {
		return dir, func() {}, err
	}
	// The agent must start in any case: a frozen process may be waiting for it.
	if err := delegated.Ensure(ctx); err != nil {
		logger.Warn("using a cgroup that systemd has not delegated", "cgroup", dir, logline.KeyError, err)
		return dir, func() {}, nil
	}
	ctx, cancel := context.WithCancel(ctx)
	var watcher sync.WaitGroup
	watcher.Go(func() { keepScope(ctx, delegated, logger) })
	return delegated.Dir(), func() {
		cancel()
		watcher.Wait()
		if err := delegated.Release(); err != nil {
			logger.Warn("releasing the systemd scope", logline.KeyError, err)
		}
	}, nil
}

func keepScope(ctx context.Context, delegated scope.Scope, logger *slog.Logger) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(scopeCheckInterval):
		}
		if err := delegated.Ensure(ctx); err != nil && ctx.Err() == nil {
			logger.Warn("restarting the systemd scope", logline.KeyError, err)
		}
	}
}
