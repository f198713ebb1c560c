package wire

// Message kinds of containers and units. An older destination never receives them, because it refuses the inventory.
const (
	KindLayer   uint8 = 35 // changes to the workload's layers, before a layout
	KindPackets uint8 = 36 // packets that were held in a container's network namespace, after Running
)
