package wire

import "math"

// The kinds of messages in the page stream. A number is never reused.
const (
	// Every release knows these.
	KindLayout  uint8 = 1 // image.Layout, before a round's pages
	KindState   uint8 = 2 // State, after the last round's
	KindSignals uint8 = 3 // Signals, after COMMIT
	KindBarrier uint8 = 4 // EncodeBarrier, after a round before the last: answered with Placed
	KindQueues  uint8 = 5 // image.AcceptQueues, as the answer to Accepting
	KindEarly   uint8 = 6 // image.Early, before one of the last rounds
	KindNeeds   uint8 = 7 // image.Needs, before a layout or the state: answered with Lacking

	// A destination that does not know these refuses the options or the inventory that need them.
	KindMissing uint8 = 30 // the pages that are left to post-copy, before the state
	KindLayer   uint8 = 35 // changes to a workload's layers in the second release's format, before a layout
	KindPackets uint8 = 36 // packets that were held in a container's network namespace, after Running

	// These need a field of the Welcome.
	KindStorage   uint8 = 20 // Storage: []ProbeResult, as the first message; answered with Carrying
	KindFiles     uint8 = 21 // Storage: operations on carried files; answered with Lacking if they offer blocks
	KindDatabases uint8 = 40 // Rekeys: []Database, before the final round

	// These need a field of the answer to AskFeatures.
	KindCompare     uint8 = 31 // Compares: the runs of the next state's Verify, so that both hosts can hash them at once
	KindBase        uint8 = 32 // an equal Schema: image.Base, once, before the first round
	KindLayoutPatch uint8 = 33 // an equal Schema: replaces the final round's KindLayout
	KindLanes       uint8 = 39 // Lanes: the round's pages follow on as many lanes as its one byte says
	// KindStateOverlapped needs a complete answer. It replaces KindState, and only anonymous and private memory follows.
	KindStateOverlapped uint8 = 41
	KindStateAhead      uint8 = 37 // its form in earlier releases, which any pages can follow
	KindPagesEnd        uint8 = 38 // empty: follows those pages
)

// Barriers with these numbers are questions. A release that does not know one answers it like any other barrier.
const (
	// AskFeatures is answered with the fields of all four questions below. Such a complete answer has a Schema.
	// Earlier releases have to be asked each question.
	AskFeatures = AskLanes

	AskCompare   = math.MaxUint32 // Reply.Compares
	AskBase      = AskCompare - 1 // Reply.Schema
	AskListeners = AskCompare - 2 // Reply.NoQueues and Reply.HalfOpen
	AskLanes     = AskCompare - 4 // Reply.Lanes

	// AskLayers has the destination accept a workload's layers in KindFiles and the page stream. Without Reply.Layers, it gets KindLayer.
	AskLayers = AskCompare - 3
)
