package image

import (
	"net/netip"

	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
	"github.com/pagurus-project/pagurus/tcprepair/packet"
	"github.com/pagurus-project/pagurus/tcprepair/raw"
	"github.com/pagurus-project/pagurus/tcprepair/udp"
)

// A Descriptor is one entry of a process's table.
type Descriptor struct {
	_       struct{} `cbor:",toarray"` // there are many
	FD      int
	File    Index
	CloExec bool
}

// FileKind says what kind of thing an open file description is of, and so
// which of a File's parts are filled in.
type FileKind string

const (
	FileRegular   FileKind = "regular"   // Path, Identity; also what is only mapped
	FileDirectory FileKind = "directory" // Path, and Identity or Removed
	FilePath      FileKind = "path"      // O_PATH: likewise
	FileDevice    FileKind = "device"    // Path: /dev/null and its kin
	FileObject    FileKind = "object"    // Object: memfd or deleted file
	FilePipe      FileKind = "pipe"      // Pipe; of a named one also Path, Identity
	FileEvent     FileKind = "eventfd"   // Event
	FileEpoll     FileKind = "epoll"     // Epoll
	FileTimer     FileKind = "timerfd"   // Timer
	FileSignal    FileKind = "signalfd"  // SignalMask
	FileInotify   FileKind = "inotify"   // Inotify
	FileFanotify  FileKind = "fanotify"  // Fanotify
	FileSocket    FileKind = "socket"    // Socket
	FileTCP       FileKind = "tcp"       // TCP
	FileUDP       FileKind = "udp"       // UDP
	FileNetlink   FileKind = "netlink"   // Netlink
	FileRaw       FileKind = "raw"       // Raw
	FilePacket    FileKind = "packet"    // Packet
	FileTerminal  FileKind = "terminal"  // Terminal, Master; Path, if it was opened as the process's own (/dev/tty)
	FileProcess   FileKind = "pidfd"     // Of
	FileKernel    FileKind = "kernel"    // Path: in /proc or /sys
	FileLog       FileKind = "log"       // Path: where a detached process writes to, on whichever host
	FileQueue     FileKind = "queue"     // Queue
	FileGroup     FileKind = "group"     // Path: its name; Text: a file of the control group that the process is in
	FileNamespace FileKind = "namespace" // Path: its name in /proc/PID/ns; Of: the process that is in it, 0: the host's own
	FileTun       FileKind = "tun"       // Tun
	FileHungUp    FileKind = "hung-up"   // a terminal whose other end has gone
)

// A File is an open file description (open(2)): what descriptors made by dup
// or fork share.
type File struct {
	Kind     FileKind  `cbor:"kind"`
	Flags    int       `cbor:"flags"` // F_GETFL
	Position int64     `cbor:"position"`
	Owner    *Owner    `cbor:"owner,omitempty"`
	Path     string    `cbor:"path,omitempty"`
	Identity *Identity `cbor:"identity,omitempty"`
	Carried  bool      `cbor:"carried,omitempty"` // Path is among those of an object that is
	Removed  *Removed  `cbor:"removed,omitempty"`
	// WriteHint is how long what is written to the file is likely to stay (F_SET_RW_HINT).
	WriteHint uint64 `cbor:"write_hint,omitempty"`
	// WriteLease repeats what Locks say, so that the first release refuses the file instead of taking a read lease.
	WriteLease bool   `cbor:"write_lease,omitempty"`
	Reopened   bool   `cbor:"reopened,omitempty"` // of a memfd: opened for writing through /proc
	Locks      []Lock `cbor:"locks,omitempty"`    // flock and OFD locks and leases, which belong to the description

	Object     Index     `cbor:"object"`
	Pipe       Index     `cbor:"pipe"`
	Socket     Index     `cbor:"socket"`
	Event      *Event    `cbor:"event,omitempty"`
	Epoll      []Watch   `cbor:"epoll,omitempty"`
	BusyPoll   uint64    `cbor:"busy_poll,omitempty"` // struct epoll_params of an epoll set
	Timer      *TimerFD  `cbor:"timer,omitempty"`
	SignalMask uint64    `cbor:"signal_mask,omitempty"`
	Text       []byte    `cbor:"text,omitempty"`
	Terminal   Index     `cbor:"terminal,omitempty"`
	Queue      Index     `cbor:"queue,omitempty"`     // of POSIX
	Of         int       `cbor:"of,omitempty"`        // of a pidfd: the process or thread; 0: one that is gone
	Status     int       `cbor:"status,omitempty"`    // of a pidfd of one that is gone: as wait(2) tells it
	Reaped     int       `cbor:"reaped,omitempty"`    // of pidfds of one reaped process: a number that they share
	Master     bool      `cbor:"master,omitempty"`    // of a terminal: that side of it
	Exclusive  bool      `cbor:"exclusive,omitempty"` // likewise: that nobody else may open (TIOCEXCL)
	Inotify    *Inotify  `cbor:"inotify,omitempty"`
	Fanotify   *Fanotify `cbor:"fanotify,omitempty"`
	Ring       *Ring     `cbor:"ring,omitempty"`

	TCP     *tcprepair.Socket `cbor:"tcp,omitempty"`
	Early   int               `cbor:"early,omitempty"` // TCP is still what has this number, from 1 on, in Early, to which it leads
	Cut     *Cut              `cbor:"cut,omitempty"`   // of a checkpoint: TCP is what a copy has of a connection with somebody else
	UDP     *udp.Socket       `cbor:"udp,omitempty"`
	Netlink *Netlink          `cbor:"netlink,omitempty"`
	Raw     *raw.Socket       `cbor:"raw,omitempty"`
	Packet  *packet.Socket    `cbor:"packet,omitempty"`
	// PeerInGroup marks a loopback connection whose other end belongs to another container of the group.
	PeerInGroup bool `cbor:"peer_in_group,omitempty"`
	// Freebind: the socket is bound to an address that its host does not have, although it lacks IP_FREEBIND.
	Freebind bool `cbor:"freebind,omitempty"`
	// Generic are options of a unix or netlink socket that programs rarely change.
	Generic []Option  `cbor:"generic,omitempty"`
	Tun     *TunQueue `cbor:"tun,omitempty"`
	Unread  int       `cbor:"unread,omitempty"` // of Raw and Packet: bytes of memory of what has come and is left behind
}

// Cut is a TCP connection that a checkpoint leaves out, as its peer has it with the original. Remote is
// not valid if it had come to its end.
type Cut struct {
	Local  netip.AddrPort `cbor:"local"`
	Remote netip.AddrPort `cbor:"remote"`
}

// Cuts are the connections that were left out.
func (m *Image) Cuts() (all []Cut) {
	for i := range m.Files {
		if cut := m.Files[i].Cut; cut != nil {
			all = append(all, *cut)
		}
	}
	return all
}

// Owner is who gets the signals of a descriptor (F_SETOWN_EX, F_SETSIG).
type Owner struct {
	Type   int `cbor:"type"` // F_OWNER_TID, F_OWNER_PID, F_OWNER_PGRP
	ID     int `cbor:"id"`
	Signal int `cbor:"signal"`
	// Who has said so: he must be allowed to send them.
	UID  uint32 `cbor:"uid,omitempty"`
	EUID uint32 `cbor:"euid,omitempty"`
}

// Removed is a directory or symbolic link that was removed and is still in use.
type Removed struct {
	Target string `cbor:"target,omitempty"` // of a link
	Device uint64 `cbor:"device"`
	Inode  uint64 `cbor:"inode"`
	Mode   uint32 `cbor:"mode"`
	UID    uint32 `cbor:"uid"`
	GID    uint32 `cbor:"gid"`
}

// Identity is what tells whether a path at the destination leads to the same
// file, or to one with the same content.
type Identity struct {
	Device  uint64 `cbor:"device"`
	Inode   uint64 `cbor:"inode"`
	Parent  uint64 `cbor:"parent"` // inode of the directory that it is in
	Mode    uint32 `cbor:"mode"`
	Bytes   int64  `cbor:"bytes"`
	Held    uint64 `cbor:"held"`  // how many bytes of it take up memory or disk
	MTime   int64  `cbor:"mtime"` // nanoseconds
	FSType  int64  `cbor:"fs_type"`
	FSID    uint64 `cbor:"fs_id"`
	Handle  []byte `cbor:"handle"` // name_to_handle_at(2), if the file system has them
	Digest  []byte `cbor:"digest"` // of the content, where it decides: SHA-256, of a program that is mapped its build ID, and where a link leads
	Written bool   `cbor:"written"`
	Mapped  bool   `cbor:"mapped"`
	Holder  int    `cbor:"holder,omitempty"` // a process outside of the tree that has it open, too
	// ByNumber: the program remembers its inode, and works with no other.
	ByNumber bool `cbor:"by_number,omitempty"`
	// Listed: it is in a directory that goes along. If size and time of change are the same, so is the content.
	Listed bool `cbor:"listed,omitempty"`
	// Memory: it is shared memory of POSIX that the tree alone has. That goes along without being asked for.
	Memory bool `cbor:"memory,omitempty"`
	// Log: it is somebody else's, and a standard stream of the tree. That is relayed if the destination lacks it.
	Log bool `cbor:"log,omitempty"`
	// ACL is the attribute that holds its access control list, if it has one.
	ACL string `cbor:"acl,omitempty"`
}

// LockKind is one of the kinds of file locks (fcntl(2), flock(2)), or a lease.
type LockKind string

const (
	LockPOSIX LockKind = "posix"
	LockOFD   LockKind = "ofd"
	LockFlock LockKind = "flock"
	LockLease LockKind = "lease" // of the whole file
)

// A Lock is one lock that is held.
type Lock struct {
	Kind  LockKind `cbor:"kind"`
	File  Index    `cbor:"file"` // for a POSIX lock: a description of the locked file
	Write bool     `cbor:"write"`
	Start int64    `cbor:"start"`
	Len   int64    `cbor:"len"` // 0: to the end
	// Owner is the process that took a flock; 0: the first one that has the description open.
	Owner int `cbor:"owner,omitempty"`
}

// A Pipe is a pipe whose ends are inside the tree, or one that is relayed.
type Pipe struct {
	Bytes   int      `cbor:"bytes"`   // its capacity
	Content [][]byte `cbor:"content"` // what is in it; of a pipe in packet mode, packet by packet
	// Who may open one without a name again, as by /dev/stdout. Mode 0: as it is made.
	UID  uint32 `cbor:"uid,omitempty"`
	GID  uint32 `cbor:"gid,omitempty"`
	Mode uint32 `cbor:"mode,omitempty"`
	// Left: who has written to it has gone, which readers can tell from that nobody has come yet.
	Left bool `cbor:"left,omitempty"`
	// Relay: the other end is elsewhere. What waits in that pipe stays there.
	Relay *Relay `cbor:"relay,omitempty"`
}

// A Relay is the way to an end of a pipe that is on another host than the tree. The agents of both relay what
// flows through it (package agent/relay).
type Relay struct {
	ID        string `cbor:"id" json:"id"`               // empty in an inventory
	Token     []byte `cbor:"token" json:"token"`         // who has it may go on with the stream
	Host      string `cbor:"host" json:"host"`           // where that end is
	Address   string `cbor:"address" json:"address"`     // of its agent
	Migration string `cbor:"migration" json:"migration"` // with which the tree has left it
	Input     bool   `cbor:"input" json:"input"`         // the tree reads from the pipe
	// Terminal says that the tree's side is a pseudo-terminal, not a pipe.
	Terminal bool `cbor:"terminal,omitempty" json:"terminal,omitempty"`
	// Place is how far the stream has come. Unsent follows: it was taken out of the pipe already, and may not have arrived.
	Place  uint64 `cbor:"place" json:"-"`
	Unsent []byte `cbor:"unsent,omitempty" json:"-"`
}

// MaxUnsent is the most that a stream has under way.
const MaxUnsent = 64 << 10

// MaxTerminal is more than a pseudo-terminal holds of what one side has to read.
const MaxTerminal = 1 << 20

// A Terminal is a pair of pseudo-terminals (pty(7)) whose master is inside the tree.
type Terminal struct {
	Number int    `cbor:"number"` // in the slave's path, /dev/pts/N
	Mode   uint32 `cbor:"mode"`   // of that file, as its owner
	UID    uint32 `cbor:"uid"`
	GID    uint32 `cbor:"gid"`
	Locked bool   `cbor:"locked"` // it cannot be opened (unlockpt(3))

	Settings TerminalSettings `cbor:"settings"`
	Rows     uint16           `cbor:"rows"`
	Columns  uint16           `cbor:"columns"`
	Width    uint16           `cbor:"width"` // pixels
	Height   uint16           `cbor:"height"`

	Packets bool `cbor:"packets"` // TIOCPKT
	Stopped bool `cbor:"stopped"` // output is, as by ^S
	// Suspended: it is by TCOOFF, and only TCOON lets it go on.
	Suspended bool `cbor:"suspended"`
	Left      bool `cbor:"left"`    // who had the slave open has gone
	Session   int  `cbor:"session"` // whose controlling terminal it is; 0: nobody's
	// Foreground is the process group that its signals go to, and that may read from it.
	Foreground int `cbor:"foreground"`

	Input  TerminalQueue `cbor:"input"`  // what the slave has to read
	Output TerminalQueue `cbor:"output"` // what the master has to read

	Relay   *TerminalRelay `cbor:"relay,omitempty"`   // instead of a master in the tree
	Console bool           `cbor:"console,omitempty"` // the container's manager has the master
}

// TerminalSettings are struct termios2 (include/uapi/asm-generic/termbits.h).
type TerminalSettings struct {
	Input       uint32 `cbor:"input"`
	Output      uint32 `cbor:"output"`
	Control     uint32 `cbor:"control"`
	Local       uint32 `cbor:"local"`
	Characters  []byte `cbor:"characters"`
	InputSpeed  uint32 `cbor:"input_speed"`
	OutputSpeed uint32 `cbor:"output_speed"`
}

// A TerminalQueue is what one side of a terminal has to read.
type TerminalQueue struct {
	Taken   []byte `cbor:"taken"`   // by its line discipline
	Ends    []int  `cbor:"ends"`    // of Taken, the places of what ends a line
	Literal bool   `cbor:"literal"` // the next character will be taken as it is (^V)
	Behind  []byte `cbor:"behind"`  // what the line discipline had no room for yet
}

// Event is an eventfd.
type Event struct {
	Count     uint64 `cbor:"count"`
	Semaphore bool   `cbor:"semaphore"`
}

// A Watch is one registration in an epoll set.
type Watch struct {
	_      struct{} `cbor:",toarray"` // there are many
	FD     int      // the number it was registered under
	File   Index    // what that was
	Events uint32
	Data   uint64
}

// TimerFD is a timerfd; times are nanoseconds.
type TimerFD struct {
	Clock    int    `cbor:"clock"`
	Ticks    uint64 `cbor:"ticks"` // expirations not yet read
	Flags    int    `cbor:"flags"` // of timerfd_settime
	Value    int64  `cbor:"value"` // until it expires; 0: disarmed
	Interval int64  `cbor:"interval"`
}

// A Socket is one of a connected pair of unix sockets.
type Socket struct {
	Type     int       `cbor:"type"`     // SOCK_STREAM, SOCK_DGRAM, SOCK_SEQPACKET
	Peer     Index     `cbor:"peer"`     // of Sockets
	PeerPID  int       `cbor:"peer_pid"` // what SO_PEERCRED says
	PeerUID  uint32    `cbor:"peer_uid"`
	PeerGID  uint32    `cbor:"peer_gid"`
	Shutdown int       `cbor:"shutdown"` // bit 0: receiving, bit 1: sending
	Options  []Option  `cbor:"options"`
	Queue    []Message `cbor:"queue"` // received and not read

	Ended bool `cbor:"ended,omitempty"` // it was connected, and its peer is gone
	Reset bool `cbor:"reset,omitempty"` // that had not read all, which the program was not told yet (ECONNRESET)
	// Accepted: its name, an abstract one, is that of the listener that it came from, which
	// alone has it.
	Accepted bool `cbor:"accepted,omitempty"`

	Listens bool    `cbor:"listens,omitempty"` // with Backlog
	Backlog int     `cbor:"backlog,omitempty"`
	Clients []Index `cbor:"clients,omitempty"` // whose connections wait in it to be accepted, in order
	Client  *Client `cbor:"client,omitempty"`  // of one of those
	// ClosedClients counts further waiting connections, whose clients have closed. They follow as AcceptQueues.
	ClosedClients int         `cbor:"closed_clients,omitempty"`
	ToSelf        bool        `cbor:"to_self,omitempty"` // of datagrams: it is connected to itself
	Name          []byte      `cbor:"name,omitempty"`    // as getsockname(2) tells it: a path, or NUL and an abstract name
	File          *SocketFile `cbor:"file,omitempty"`    // if the name is a path, and the file is still there
	To            Index       `cbor:"to"`                // of datagrams: the socket that it is connected to, which is not to it
	ToName        []byte      `cbor:"to_name,omitempty"` // the same outside of the tree
	// Sibling is set if another container of the group has its peer. Only a destination that announces it gets one.
	Sibling *Sibling `cbor:"sibling,omitempty"`
}

// A Sibling is the peer of a unix socket in another container's image.
type Sibling struct {
	// ID is the same for both ends of a connection. For datagrams, it is the inode of the receiver's file, and Name is its name.
	ID   uint64 `cbor:"id"`
	Name []byte `cbor:"name,omitempty"`
	// Creates says that this container's restore makes the connection.
	Creates bool `cbor:"creates,omitempty"`
	// UID and GID are what SO_PEERCRED tells the peer.
	UID uint32 `cbor:"uid"`
	GID uint32 `cbor:"gid"`
}

// A Client is a unix socket of the tree whose connection a listener of the tree has not accepted yet.
type Client struct {
	// Ahead: it has sent something already, which follows after the decision (AcceptQueues).
	Ahead bool `cbor:"ahead,omitempty"`
	// Who has connected, as the listener's side will see it.
	PID int    `cbor:"pid"`
	UID uint32 `cbor:"uid"`
	GID uint32 `cbor:"gid"`
}

// A Netlink is a socket of netlink(7).
type Netlink struct {
	Type     int         `cbor:"type"`
	Protocol int         `cbor:"protocol"`
	Port     uint32      `cbor:"port"` // 0: not bound
	Groups   []int       `cbor:"groups"`
	ToPort   uint32      `cbor:"to_port"` // who it is connected to; 0: the kernel
	ToGroups uint32      `cbor:"to_groups"`
	Options  []Option    `cbor:"options"`
	Filter   inet.Filter `cbor:"filter"`
}

// A SocketFile is that of a unix socket.
type SocketFile struct {
	Path   string `cbor:"path" json:"path"`
	Device uint64 `cbor:"device" json:"device"`
	Inode  uint64 `cbor:"inode" json:"inode"`
	Mode   uint32 `cbor:"mode" json:"mode"`
	UID    uint32 `cbor:"uid" json:"uid"`
	GID    uint32 `cbor:"gid" json:"gid"`
	ACL    []byte `cbor:"acl,omitempty" json:"acl,omitempty"`
}

// Option is one option of a socket that has an integer or a struct as its value.
type Option struct {
	Level int    `cbor:"level"`
	Name  int    `cbor:"name"`
	Value []byte `cbor:"value"`
}

// A Message is one message in a socket's queue; of a stream, any piece of it.
type Message struct {
	Data []byte `cbor:"data"`
	From []byte `cbor:"from,omitempty"` // of a datagram: the sender's name, if it has one
	// Passed are the open file descriptions that are on their way with it (SCM_RIGHTS).
	Passed []Index `cbor:"passed,omitempty"`
	// Credentials of the sender, if they are known. The PID is 0 in another PID namespace.
	Known bool   `cbor:"known"`
	PID   int    `cbor:"pid"`
	UID   uint32 `cbor:"uid"`
	GID   uint32 `cbor:"gid"`
}

// Namespaces are the names that /proc/PID/ns has for the kinds of them (namespaces(7)).
var Namespaces = []string{"cgroup", "ipc", "mnt", "net", "pid", "time", "user", "uts"}
