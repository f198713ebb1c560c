package forward

import (
	"errors"
	"slices"
	"strings"
	"sync"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/firewall"
)

// flowChain has the rules that the chains of all devices jump to. A table from an
// earlier release lacks it, and repeats the rules for each device.
const flowChain = "flows"

// attaching serializes changes to the devices' chains.
var attaching sync.Mutex

func devicesOf(chains []string) (devices []string) {
	for _, chain := range chains {
		if device, ok := strings.CutPrefix(chain, inChain); ok {
			devices = append(devices, device)
		}
	}
	return devices
}

// attach hooks a table that has the old chains to these devices and no others. It
// keeps chains that are still needed, because packets could miss a replacement.
func attach(b *firewall.Batch, old, devices []string) error {
	devices, err := firewall.Existing(devices)
	if err != nil {
		return err
	}
	stale := make(map[string]bool)
	for _, device := range devicesOf(old) {
		stale[device] = true
	}
	jumps := slices.Contains(old, flowChain)
	for _, device := range devices {
		chain := firewall.Chain{Name: inChain + device, Hook: nftables.ChainHookIngress, Priority: priority, Device: device}
		if stale[device] && jumps {
			b.AddChain(chain) // hooks it again if the device was recreated
		} else {
			b.SetChain(chain, firewall.Jump(flowChain))
		}
		delete(stale, device)
	}
	for device := range stale {
		b.DeleteChain(inChain + device)
	}
	return nil
}

// AddDevices extends every Forward to these devices, and removes the devices that
// have disappeared.
func AddDevices(devices []string) error {
	attaching.Lock()
	defer attaching.Unlock()
	conn, err := firewall.New()
	if err != nil {
		return err
	}
	names, err := named(conn, nftables.TableFamilyNetdev, homeTable)
	for _, name := range names {
		err = errors.Join(err, addDevices(table(name), devices))
	}
	return err
}

func addDevices(t *nftables.Table, devices []string) error {
	for try := 1; ; try++ {
		old, err := chains(t)
		if err != nil || !slices.Contains(old, flowChain) {
			return err
		}
		all := slices.Concat(devicesOf(old), devices)
		slices.Sort(all)
		b := firewall.Batch{Table: t}
		if err = attach(&b, old, slices.Compact(all)); err == nil {
			err = firewall.Commit(&b)
		}
		if !errors.Is(err, unix.ENOENT) || try == mostTries { // a device or the table has just gone
			return err
		}
	}
}
