package lab

// AtBridge runs f on a thread in the network of the switch, and tells it the name of the bridge, which all that hosts send passes.
func (l *Lab) AtBridge(f func(device string) error) error {
	pid, err := l.initPID(switchName)
	if err != nil {
		return err
	}
	return inNetwork(pid, func() error { return f(bridgeName) })
}

// SetLink plugs the host's cable to the switch in or out. Without it the host
// keeps its addresses and routes, and has no carrier.
func (h *Host) SetLink(up bool) error {
	return h.lab.AtBridge(func(string) error { return setLink(h.Name(), up) })
}

// SetReach has what this host sends to another one's own address be lost without a word, or arrive again. The other way is as it was.
func (h *Host) SetReach(peer *Host, reaches bool) error {
	pid, err := h.lab.initPID(h.Name())
	if err != nil {
		return err
	}
	return inNetwork(pid, func() error { return setReach(peer.Address(), reaches) })
}

// LimitLink makes the host's cable carry no more than that many bytes a
// second, each way; 0 takes the limit away.
func (h *Host) LimitLink(bytesPerSecond uint64) error {
	for at, card := range map[string]string{switchName: h.Name(), h.Name(): nicName} {
		pid, err := h.lab.initPID(at)
		if err != nil {
			return err
		}
		if err := inNetwork(pid, func() error { return limitLink(card, bytesPerSecond) }); err != nil {
			return err
		}
	}
	return nil
}
