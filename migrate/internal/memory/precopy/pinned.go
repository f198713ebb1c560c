package precopy

import (
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/addrset"
	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
)

// AddPinned adds pages to the result of Collect that the kernel can write without the page tables showing it.
func (m *Memory) AddPinned(tree tracee.Tree, pinned func(pid int) []image.AddressRange) error {
	for _, p := range m.processes(tree) {
		all := addrset.Union(pinned(p.PID))
		if len(all) == 0 {
			continue
		}
		for i, place := range p.found.places {
			mapping, c := &p.found.state.Mappings[place], &p.found.changes[i]
			for _, part := range all.Within(addrset.Set{mapping.AddressRange}) {
				pages := addrset.Set{part}
				if mapping.Private() { // a buffer may have been unregistered and discarded since
					var err error
					if pages, err = p.populated(mapping, part); err != nil {
						return err
					}
				}
				c.Content = addrset.Union(c.Content, pages)
			}
		}
	}
	return nil
}
