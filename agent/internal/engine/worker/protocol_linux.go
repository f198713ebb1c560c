package worker

import (
	"net/netip"
	"time"

	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/source"
	"github.com/pagurus-project/pagurus/migrate/target"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
)

// Calls from the agent to the worker. All but the last are methods of the engine contract.
const (
	callInspect     method[sourceRequest, inspection]  = "inspect"
	callStart       method[sourceRequest, none]        = "start" // or Recover, if there is a plan
	callRun         method[endpoints, none]            = "run"
	callMeasured    method[none, migrate.Measured]     = "measured"
	callResume      method[none, engine.Resumed]       = "resume"
	callDispose     method[none, string]               = "dispose"
	callServeMemory method[int, migrate.PostCopy]      = "serve-memory" // on this descriptor of the agent
	callHandOver    method[none, bool]                 = "hand-over"
	callReserve     method[targetRequest, reservation] = "reserve" // or Recover, if there is a plan
	callReceive     method[endpoints, none]            = "receive"
	callCommit      method[none, engine.Ran]           = "commit"
	callRelease     method[none, none]                 = "release"
	callFinish      method[none, none]                 = "finish" // waits for the engine's background work
)

// Calls from the worker to the agent. Each is a callback of the contract, of [SourceHooks] or of a [Receiver].
const (
	onSave         method[[]byte, none]                    = "save"
	onLive         method[string, bool]                    = "live"
	onAwaitFreeze  method[time.Duration, none]             = "await-freeze"
	onProgress     method[migrate.Progress, none]          = "progress"
	onFrozen       method[bool, none]                      = "frozen" // false: Unfrozen
	onPromise      method[migrate.Measured, none]          = "promise"
	onPrepared     method[none, none]                      = "prepared"
	onAnnounce     method[none, none]                      = "announce"
	onRetire       method[none, none]                      = "retire"
	onTranslate    method[[]forward.Flow, []image.Tracked] = "translate"
	onTranslateUDP method[none, []image.Tracked]           = "translate-udp"
	onDivert       method[[]byte, []byte]                  = "divert"
	onSourceStage  method[source.Meeting, bool]            = "source-stage"
	onTargetStage  method[target.Stage, bool]              = "target-stage"
	onPlanForward  method[[]netip.Addr, none]              = "plan-forward"
	onForward      method[none, none]                      = "forward"
	onCapture      method[none, []byte]                    = "capture"
	onState        method[[]byte, none]                    = "state"
	onPager        method[target.PagerRequest, none]       = "pager"
	onLanes        method[int, []int]                      = "lanes"    // returns descriptors of the agent
	onExchange     method[exchangeRequest, []int]          = "exchange" // likewise
	onExpect       method[[]image.Tracked, []netip.Addr]   = "expect"
)

// A request is the plain data that the configurations of both sides have in common.
type request struct {
	Migration string
	Options   migrate.Options
	Plan      []byte
	Advertise netip.Addr
}

type sourceRequest struct {
	Common      request
	Setup       SourceSetup
	Preflight   *source.Preflight
	Epoch       uint64
	PID         int
	Addresses   []netip.Prefix
	AwaitFreeze bool
}

type targetRequest struct {
	Common        request
	Setup         TargetSetup
	Inventory     []byte
	InventoryRead time.Time
}

// An inspection is an engine.Inspection in a form that gob preserves.
type inspection struct {
	Preflight          *source.Preflight
	Tree               []migrate.Process
	Blockers, Warnings []migrate.Finding
	Objects            []migrate.Object
	FDs                map[int]int // by object; gob drops a pointer to zero
	Inventory          []byte
}

type reservation struct {
	PID                int
	Blockers, Warnings []migrate.Finding
}

// endpoints are the addresses of the page connection that the agent proxies.
type endpoints struct {
	Local, Remote netip.AddrPort
	Lanes         bool // it is a wire.LaneConn
}
