package replog

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/internal/cleanup"
	"github.com/pagurus-project/pagurus/trust"
)

// A Place is where a real server's log is.
type Place struct {
	Dir         string // for the log and the snapshots
	Listener    net.Listener
	Credentials *trust.Credentials
	// Address says where a server listens at present; without an answer the
	// address in raft's own configuration is used.
	Address func(name string) (string, bool)
	Logger  *slog.Logger
}

// Connections to a peer that are kept, and raft's deadline on each message.
const (
	pooledConns = 3
	ioTimeout   = 10 * time.Second
)

const keptSnapshots = 2

// Open is [New] with files and TLS.
func Open(c Config, at Place) (_ *Log, err error) {
	lines := logline.NewWriter(at.Logger)
	stream := newStream(at.Listener, at.Credentials, at.Logger)
	opened := cleanup.Stack{lines.Close, stream.Close}
	defer func() {
		if err != nil {
			err = errors.Join(err, opened.Close())
		}
	}()

	if err := os.MkdirAll(at.Dir, 0o700); err != nil {
		return nil, fmt.Errorf("creating the Raft directory: %w", err)
	}
	path := filepath.Join(at.Dir, "log.db")
	// A second coordinator on the same directory is told so instead of waiting.
	options := raftboltdb.Options{Path: path, BoltOptions: &bbolt.Options{Timeout: time.Second}}
	store, err := raftboltdb.New(options)
	ballast := ballastFile(filepath.Join(at.Dir, "ballast"))
	for isFull(err) && ballast.Drop() { // to open it is to write
		store, err = raftboltdb.New(options)
	}
	if errors.Is(err, bolterrors.ErrTimeout) {
		return nil, fmt.Errorf("opening %s (is another coordinator running?): %w", path, err)
	} else if err != nil {
		return nil, fmt.Errorf("opening %s: %w", path, err)
	}
	opened = append(opened, store.Close)
	conf := raft.DefaultConfig()
	conf.Logger = hclog.New(&hclog.LoggerOptions{Name: "raft", Output: lines, DisableTime: true, Level: hclog.Debug})
	snapshots, err := raft.NewFileSnapshotStoreWithLogger(at.Dir, keptSnapshots, conf.Logger)
	if err != nil {
		return nil, fmt.Errorf("opening the snapshots: %w", err)
	}
	transport := newTransport(stream, addresses(at.Address), conf.Logger)
	opened = append(opened, transport.Close)

	l, err := New(c, Parts{Store: store, Ballast: ballast, Snapshots: snapshots, Transport: transport, Raft: conf})
	if err != nil {
		return nil, err
	}
	l.close = append(opened, l.close...)
	return l, nil
}

// addresses asks membership for the address of a server.
type addresses func(name string) (string, bool)

func (a addresses) ServerAddr(id raft.ServerID) (raft.ServerAddress, error) {
	if address, ok := a(string(id)); ok {
		return raft.ServerAddress(address), nil
	}
	// The transport falls back to the address in raft's configuration.
	return "", fmt.Errorf("server %s is not a known member", id)
}

func newTransport(stream raft.StreamLayer, peers raft.ServerAddressProvider, logger hclog.Logger) *raft.NetworkTransport {
	return raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		ServerAddressProvider: peers, Logger: logger, Stream: stream, MaxPool: pooledConns, Timeout: ioTimeout,
		// No pipelining: in raft 1.7.3 a failed append can deadlock the pipeline. The follower
		// then gets heartbeats but no entries, and the leader cannot shut down.
		MaxRPCsInFlight: 1,
	})
}
