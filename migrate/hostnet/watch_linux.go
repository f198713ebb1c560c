package hostnet

import (
	"context"
	"errors"
	"slices"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/tcprepair/forward"
	"github.com/pagurus-project/pagurus/tcprepair/hold"
)

// WatchDevices extends forwarding to each new network device until ctx ends. It
// passes failures to report and goes on.
func WatchDevices(ctx context.Context, report func(error)) {
	events, err := netlink.Dial(unix.NETLINK_ROUTE, &netlink.Config{Groups: unix.RTMGRP_LINK})
	if err != nil {
		report(err)
		return
	}
	defer context.AfterFunc(ctx, func() { events.Close() })()
	changed := make(chan struct{}, 1) // merges the events of a burst
	changed <- struct{}{}
	go func() {
		defer close(changed)
		defer events.Close()
		for {
			messages, err := events.Receive()
			switch {
			case ctx.Err() != nil:
				return
			case err != nil && !errors.Is(err, unix.ENOBUFS):
				report(err)
				return
			case err != nil, slices.ContainsFunc(messages, isHostDevice):
				select {
				case changed <- struct{}{}:
				default:
				}
			}
		}
	}()
	for range changed {
		devices, err := Devices()
		if err == nil {
			err = forward.AddDevices(devices)
		}
		if err != nil {
			report(err)
		}
	}
}

// isHostDevice is false for events about the devices that a migration creates to hold packets.
func isHostDevice(m netlink.Message) bool {
	attributes, _ := netlink.UnmarshalAttributes(m.Data[min(len(m.Data), unix.SizeofIfInfomsg):])
	return !slices.ContainsFunc(attributes, func(a netlink.Attribute) bool {
		return a.Type == unix.IFLA_IFNAME && hold.IsOwn(string(a.Data))
	})
}
