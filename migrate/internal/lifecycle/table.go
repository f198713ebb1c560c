package lifecycle

import (
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/afunix"
	"github.com/pagurus-project/pagurus/migrate/internal/state/anon"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ipc"
	"github.com/pagurus-project/pagurus/migrate/internal/state/mm"
	"github.com/pagurus-project/pagurus/migrate/internal/state/netsock"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ns"
	"github.com/pagurus-project/pagurus/migrate/internal/state/stdio"
	"github.com/pagurus-project/pagurus/migrate/internal/state/task"
	"github.com/pagurus-project/pagurus/migrate/internal/state/uring"
)

// treeKinds lists the state that spans processes. Each phase runs from top to bottom.
var treeKinds = []kind.Tree{
	{Check: task.CheckHost},
	{Check: file.CheckTrees},
	{Check: mm.CheckMemory},
	{Check: netsock.CheckCongestionControl},
	{Check: netsock.CheckOptions},
	{Check: netsock.CheckAcceptQueues},
	{Check: CheckProcesses},              // see processKinds
	{Restore: descriptorStep(reconcile)}, // see prestages
	task.Zombies,
	task.Sessions,
	task.StopSignals,
	{Restore: ns.AdvancePIDs}, // needs descriptor 0 to be free
	{Restore: descriptorStep(ipc.MakePosixQueues)},
	{Restore: descriptorStep(afunix.MakeUnixSockets)},
	netsock.TunDevices,
	{Dump: (*kind.TreeDump).RunLast, Check: checkFiles, Restore: descriptorStep(openFiles)}, // see fileTable
	{Dump: afunix.PairSockets, Restore: descriptorStep(afunix.FillUnixSockets)},
	{Restore: descriptorStep(file.TakeFlocks)},
	stdio.OutsideStreams,
	uring.Tree,
	{Dump: ipc.FindDetached},
	{Dump: file.FinishObjects},
	{Check: netsock.CheckHomes},
	ipc.SharedIPC,
	{Restore: task.ExitZombies}, // zombies may have created sockets and IPC objects
	{Restore: ipc.SetSegments},
	{Dump: anon.RecheckTimers},
	{Dump: netsock.IdleListeners},
	{Dump: netsock.CheckStaying},
}

// processKinds are all of them, in the order of restoring: what needs
// privileges comes before the credentials, and what a later step would undo
// comes after it.
var processKinds = []kind.Process{
	ns.Namespaces,
	ns.ControlGroups,
	mm.MemoryMarks,
	mm.AsyncIO,
	mm.PacketRings,
	descriptors,
	anon.PlainEpolls,
	connectedFiles,
	task.Directories,
	stdio.ControllingTerminal,
	file.RecordLocks,
	task.EndedChildren,
	task.SignalActions,
	task.Processor,
	mm.MemoryPolicies,
	task.ThreadRegistrations,
	task.Scheduling,
	task.Cores,
	mm.ProtectionKeys,
	mm.Protection,
	task.Personality, // of which one changes how memory is protected from then on
	ipc.SystemV,
	ipc.Notifications,
	uring.Lend,
	task.Headroom,
	task.PendingSignals,
	task.Timers,
	task.Membarrier,
	task.Login,
	task.Root,
	task.ExitedLeader,
	task.Seccomp,
	task.IOFlusher,
	task.Keyrings,
	task.Credentials,
	task.Landlock,
	task.LandlockProbe,
	task.Switches,
	task.Label,  // which may forbid what the others do
	uring.Rings, // an SQPOLL thread inherits the credentials and the label
	task.Limits,
}

// fileTable lists what a descriptor can refer to. The first match wins. Kinds without
// a match are assigned by the dump of a more general kind.
var fileTable = []fileEntry{
	{image.FileEvent, kind.AnonInode("[eventfd]"), anon.EventFile},
	{image.FileEpoll, kind.AnonInode("[eventpoll]"), anon.EpollFile},
	{image.FileTimer, kind.AnonInode("[timerfd]"), anon.TimerFile},
	{image.FileSignal, kind.AnonInode("[signalfd]"), anon.SignalFile},
	{image.FileProcess, kind.AnonInode("[pidfd]"), anon.ProcessFile},
	{image.FileInotify, kind.AnonInode("inotify", "[inotify]"), anon.InotifyFile},
	{image.FileFanotify, kind.AnonInode("[fanotify]"), anon.FanotifyFile},
	{image.FileRing, kind.AnonInode("[io_uring]"), uring.File},
	{image.FileQueue, ipc.MatchQueue, ipc.PosixQueue},
	{image.FilePath, kind.PathOnly, file.RegularFile},
	{image.FileRegular, kind.FileType(unix.S_IFREG), file.RegularFile},
	{image.FileDirectory, kind.FileType(unix.S_IFDIR), file.RegularFile},
	{image.FilePipe, kind.FileType(unix.S_IFIFO), stdio.PipeEnd},
	{image.FileTerminal, stdio.MatchTerminal, stdio.TerminalFile},
	{image.FileTun, netsock.MatchTun, netsock.TunFile},
	{image.FileDevice, file.MatchDevice, file.DeviceFile},
	{image.FileSocket, kind.FileType(unix.S_IFSOCK), netsock.AnySocket},
	{image.FileObject, nil, file.ObjectFile},
	{image.FileKernel, nil, file.ProcFile},
	{image.FileGroup, nil, file.GroupFile},
	{image.FileNamespace, nil, ns.NamespaceFile},
	{image.FileInherited, nil, stdio.InheritedStream},
	{image.FileLog, nil, stdio.LogFile},
	{image.FileHungUp, nil, stdio.HungUpTerminal},
	{image.FileTCP, nil, netsock.TCP},
	{image.FileUDP, nil, netsock.UDP},
	{image.FileNetlink, nil, netsock.NetlinkSocket},
	{image.FileRaw, nil, netsock.RawSocket},
	{image.FilePacket, nil, netsock.PacketSocket},
}

// prestages lists what the destination builds during pre-copy. Each step runs from top to bottom.
var prestages = []kind.Prestage{
	uring.StagedRings,
	netsock.IdleConnections,
	file.StagedPaths,
	kind.BeginFiles,
	anon.StagedEvents,
	stdio.StagedPipes,
	netsock.StagedConnections,
	anon.StagedEpolls, // after the files that they watch
	kind.EndFiles,
	task.StagedActions,
	task.StagedScheduling,
	task.StagedBarriers,
	task.StagedThreads,
}
