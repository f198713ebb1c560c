package image

import (
	"fmt"

	"github.com/pagurus-project/pagurus/tcprepair"
)

// maxGroup is one more than the number of processes that --with can name.
const maxGroup = 101

// others decodes the further inventories of a group. w may be nil.
func (w *Workload) others() (all []*Image, err error) {
	if w == nil {
		return nil, nil
	}
	if len(w.Group) >= maxGroup || len(w.Group) > 0 && !w.Container() {
		return nil, invalid("a group must consist of at most %d containers", maxGroup)
	}
	for _, data := range w.Group {
		written := writtenImage{Image: &Image{}}
		if err := decode(data, &written); err != nil {
			return nil, fmt.Errorf("decoding a member of the group: %w", err)
		}
		if !written.Workload.Container() || len(written.Workload.Group) > 0 {
			return nil, invalid("a member of the group is not a single container")
		}
		m, err := written.validated(nil)
		if err != nil {
			return nil, err
		}
		all = append(all, m)
	}
	return all, nil
}

// Members returns an inventory for each container of a group, beginning with a copy of m without the others.
// Any other valid inventory is its only member. The Addresses of m are those of the whole group.
func (m *Image) Members() []*Image {
	others, _ := m.Workload.others() // Validate has decoded them
	if len(others) == 0 {
		return []*Image{m}
	}
	first := changed(m, func(m *Image) { m.Workload = changed(m.Workload, func(w *Workload) { w.Group = nil }) })
	return append([]*Image{first}, others...)
}

// HostView returns the image as far as it concerns the host's network. Of a workload with a network
// namespace, that is only the connections that the host translates.
func (m *Image) HostView() *Image {
	members := m.Members()
	if len(members) == 1 && !m.Workload.Has("net") {
		return m
	}
	view := &Image{Addresses: m.Addresses}
	for _, member := range members {
		if !member.Workload.Has("net") {
			view.Files, view.Tracked = append(view.Files, member.Files...), append(view.Tracked, member.Tracked...)
		} else if member.Workload.Network != nil {
			view.addTranslated(member.Workload.Network.NAT)
		}
	}
	return view
}

func (m *Image) addTranslated(entries []Tracked) {
	for _, e := range entries {
		if e.Translated() && !e.UDP {
			m.Tracked = append(m.Tracked, e)
			m.Files = append(m.Files, File{Kind: FileTCP, TCP: &tcprepair.Socket{State: tcprepair.Established, Local: e.Local, Remote: e.Remote}})
		}
	}
}
