package source

import (
	"context"
	"slices"

	"github.com/pagurus-project/pagurus/internal/dirwatch"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/mirror"
	"github.com/pagurus-project/pagurus/migrate/wire"
)

// layers describes the workload's layers without the carried directories.
func (m managedTree) layers(carried []string) (mirror.Layers, error) {
	l, err := mirror.NewLayers(m.Workload.Layers, carried)
	l.Upper, l.Only = map[string]string{"/": m.Upper}, m.Partial
	return l, err
}

// outlineLayers lets the destination's preflight see the directories and links of the layers.
func (m managedTree) outlineLayers(ctx context.Context) ([]byte, error) {
	layers, err := m.layers(nil)
	if err != nil {
		return nil, err
	}
	layers.Roots = slices.DeleteFunc(layers.Roots, func(root string) bool { return layers.Only[root] != nil })
	return mirror.Outline(ctx, layers, m.Workload.Layers)
}

// startLayers returns the layers that the mirror is to send. There are none for
// a destination of the second release, which gets them from sendLegacyLayers.
func (m managedTree) startLayers(ctx context.Context, heard *replies) (mirror.Layers, error) {
	if len(m.Workload.Layers) == 0 {
		return mirror.Layers{}, nil
	}
	layers, err := m.layers(m.dump.Mirrored)
	if err != nil {
		return layers, err
	}
	if reply, err := m.stream.barrier(ctx, heard, wire.AskLayers); err != nil || reply.Layers {
		return layers, err
	}
	m.storage.legacy = mirror.NewLegacySender(mirror.SenderConfig{Layers: layers, Writes: m.trackWrites(), Names: dirwatch.New()}, m.Workload.Layers)
	return mirror.Layers{}, nil
}

// sendLegacyLayers leaves out the open files, which such a destination stages as carried files.
func (m *Migration) sendLegacyLayers(ctx context.Context, final bool) error {
	if m.storage.legacy == nil {
		return nil
	}
	carried := make(map[string]bool)
	for _, o := range file.Objects(m.dump) {
		if o.Carried != nil {
			for _, path := range o.Carried.Paths {
				carried[path] = true
			}
		}
	}
	return m.storage.legacy.Round(ctx, final, func(path string) bool { return carried[path] }, func(message []byte) error {
		return m.stream.sender.Message(ctx, wire.KindLayer, message)
	})
}
