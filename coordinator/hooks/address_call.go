package hooks

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// addressHooks returns the hooks for a routed address at a point, sorted by name.
func (k *Keeper) addressHooks(a netip.Addr, point migrate.Point) []migrate.Hook {
	return slices.DeleteFunc(k.config.Settings.Hooks.All(), func(h migrate.Hook) bool { return !h.Covers(a) || !slices.Contains(h.Points, point) })
}

// callAddressHooks calls each responsible hook once and returns their names. It stops at the first failure.
func (k *Keeper) callAddressHooks(ctx context.Context, call migrate.AddressCall) (called []string, err error) {
	call.HostAddress = k.config.Address(call.Host)
	for _, h := range k.addressHooks(call.Address, call.Point) {
		call.ID, call.Hook, call.At = rand.Text(), h.Name, time.Now().UTC()
		err := k.callAddressHook(ctx, h, call)
		d := migrate.Delivery{Hook: h.Name, Point: call.Point, Result: migrate.ResultDelivered, Tries: 1, At: call.At, MS: migrate.Milliseconds(time.Since(call.At))}
		if err != nil {
			d.Result, d.Detail = migrate.ResultFailed, migrate.Clip(err.Error(), maxDetailBytes)
		}
		k.config.Ended(d)
		k.config.Logger.Info("address hook", "hook", h.Name, "point", d.Point, "address", call.Address.String(), logline.KeyHost, call.Host,
			"result", d.Result, logline.KeyReason, d.Detail)
		if err != nil {
			return nil, fmt.Errorf("hook %s failed at %s: %s", h.Name, d.Point, d.Detail)
		}
		called = append(called, h.Name)
	}
	return called, nil
}

func (k *Keeper) callAddressHook(ctx context.Context, h migrate.Hook, call migrate.AddressCall) error {
	body, err := json.Marshal(call)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, h.Timeout)
	defer cancel()
	if h.URL != "" {
		err = k.post(ctx, h, call.ID, body)
	} else {
		host := h.Host
		if host == "" || host == migrate.AtDestination {
			host = call.Host
		}
		err = k.runOn(ctx, host, &migratev1.RunHookRequest{Program: h.Program, Point: string(call.Point), Call: body, Migration: call.Migration})
	}
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("no answer within %v", h.Timeout)
	}
	return err
}
