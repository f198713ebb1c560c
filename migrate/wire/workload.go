package wire

// Message kinds of containers and units. An older destination never receives them, because it refuses the inventory.
const (
	KindLayer   uint8 = 35 // changes to the workload's layers in the second release's format, before a layout
	KindPackets uint8 = 36 // packets that were held in a container's network namespace, after Running
)

// AskLayers is the round of a barrier that asks the destination to accept the workload's layers in KindFiles and
// the page stream. The second release answers it like any other barrier, and then gets KindLayer.
const AskLayers = AskListeners - 1
