// Package containerd manages containers that were created through containerd's gRPC API, as ctr does.
package containerd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"os"
	"slices"
	"strings"

	containers "github.com/containerd/containerd/api/services/containers/v1"
	snapshots "github.com/containerd/containerd/api/services/snapshots/v1"
	tasks "github.com/containerd/containerd/api/services/tasks/v1"
	version "github.com/containerd/containerd/api/services/version/v1"
	"github.com/containerd/containerd/api/types/runc/options"
	tasktypes "github.com/containerd/containerd/api/types/task"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/container"
	"github.com/pagurus-project/pagurus/agent/internal/workload/oci"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/agent/internal/workload/settings"
	"github.com/pagurus-project/pagurus/migrate"
)

const program = "containerd"

// Manager is a [container.Manager].
type Manager struct{ container.Base }

var traits = container.Traits{Manager: program, Client: "ctr", NamedByID: true}

// New returns the manager of a host.
func New(gates oci.Gates) Manager { return Manager{container.Base{Gates: gates, Traits: traits}} }

// Claim implements [container.Manager].
func (c Manager) Claim(_ context.Context, candidates []*sandbox.Found) (err error) {
	for _, f := range candidates {
		if _, ok := container.ShimNamespace(f); ok {
			err = errors.Join(err, container.TakeFromShim(f, c, func(id string) string { return id }))
		}
	}
	return err
}

type containerSpec struct {
	sandbox.Attachments
	Address   string // of the source's daemon
	Namespace string
	Container []byte // a containers.Container
	Parent    string // the snapshot of its image, named by the digest of all layers
	Log       string // a URI; empty: output is discarded
}

// runcOptions is the type under which containerd's shim knows options.Options.
const runcOptions = "containerd.runc.v1.Options"

// use calls f with a connection to the containerd that runs on this host.
func (s *containerSpec) use(ctx context.Context, f func(context.Context, *grpc.ClientConn) error) error {
	_, sockets, err := command.Listeners(program)
	if err != nil {
		return fmt.Errorf("looking for containerd: %w", err)
	}
	sockets = slices.DeleteFunc(sockets, func(path string) bool { return strings.HasSuffix(path, ".ttrpc") || strings.Contains(path, "debug") })
	if slices.Contains(sockets, s.Address) {
		sockets = []string{s.Address}
	}
	if len(sockets) != 1 {
		return sandbox.Refusef("start containerd there with the socket "+s.Address, "cannot find the socket of containerd")
	}
	conn, err := grpc.NewClient("unix://"+sockets[0], grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return err
	}
	defer conn.Close()
	return f(metadata.AppendToOutgoingContext(ctx, "containerd-namespace", s.Namespace), conn)
}

// Describe implements [sandbox.Manager].
func (c Manager) Describe(ctx context.Context, f *sandbox.Found, _ migrate.Options, s *sandbox.Sandbox, member *sandbox.Member) error {
	spec := containerSpec{Address: command.Flag(f.Arguments, "-address"), Namespace: command.Flag(f.Arguments, "-namespace")}
	if spec.Namespace == "k8s.io" {
		return sandbox.Refusef("run it in another namespace", "container %s is in the namespace of Kubernetes, but belongs to no pod", f.Name)
	}
	runtime, err := container.ShimRuntime(f)
	if err != nil {
		return err
	}
	config, err := traits.Describe(f, s, member, runtime)
	if err != nil {
		return err
	}
	if oci.HasHooks(config.Hooks) {
		return sandbox.Refusef("create it with ctr, Podman or Docker", "container %s has OCI hooks, whose state would stay on the source", f.Name)
	}
	container.DescribeBinds(member, f.Bundle, config.Mounts)
	err = spec.use(ctx, func(ctx context.Context, conn *grpc.ClientConn) error {
		got, err := containers.NewContainersClient(conn).Get(ctx, &containers.GetContainerRequest{ID: f.ID})
		if err != nil {
			return err
		}
		record := got.GetContainer()
		if record.GetRuntime().GetName() != "io.containerd.runc.v2" || record.GetSnapshotKey() == "" {
			return sandbox.Refusef("run it from an image, with the runtime io.containerd.runc.v2", "container %s has another runtime or no snapshot", f.Name)
		}
		if err := traits.CheckService(ctx, f, container.Origin{Image: record.GetImage()}); err != nil {
			return err
		}
		snapshot, err1 := snapshots.NewSnapshotsClient(conn).Stat(ctx, &snapshots.StatSnapshotRequest{Snapshotter: record.GetSnapshotter(), Key: record.GetSnapshotKey()})
		task, err2 := tasks.NewTasksClient(conn).Get(ctx, &tasks.GetRequest{ContainerID: f.ID})
		if task.GetProcess().GetStatus() == tasktypes.Status_PAUSED {
			return container.RefusePaused(f.Name, "ctr -n "+spec.Namespace+" tasks resume")
		}
		if uri, err := url.Parse(task.GetProcess().GetStdout()); err == nil && uri.Scheme != "" {
			spec.Log = task.GetProcess().GetStdout()
		}
		spec.Parent = snapshot.GetInfo().GetParent()
		if s.Has("uts") {
			if err := pinHostname(record.GetSpec()); err != nil {
				return err
			}
		}
		spec.Container, err = proto.Marshal(record)
		return errors.Join(err1, err2, err)
	})
	if err != nil {
		return err
	}
	member.Spec, err = json.Marshal(spec)
	return err
}

// pinHostname gives a container without a host name the one that it has inherited from this host.
func pinHostname(spec *anypb.Any) error {
	var config map[string]json.RawMessage
	if err := json.Unmarshal(spec.GetValue(), &config); err != nil || config == nil || config["hostname"] != nil {
		return err
	}
	name, err := os.Hostname()
	if err == nil {
		config["hostname"], err = json.Marshal(name)
	}
	if err == nil {
		spec.Value, err = json.Marshal(config)
	}
	return err
}

// Settings implements [sandbox.Comparer].
func (Manager) Settings(_ context.Context, f *sandbox.Found, _ *sandbox.Member) (settings.Set, error) {
	all, err := container.Configuration(f)
	if err == nil && all["config.hostname"] == "" && all["config.linux.namespaces[uts]"] != "" { // see pinHostname
		all["config.hostname"], err = os.Hostname()
	}
	return all, err
}

// with calls f with the instance's configuration and a connection.
func (c Manager) with(ctx context.Context, in *sandbox.Instance, f func(context.Context, *grpc.ClientConn, *containerSpec, *containers.Container) error) error {
	record := &containers.Container{}
	spec, err := sandbox.SpecOf[containerSpec](in)
	if err := errors.Join(err, proto.Unmarshal(spec.Container, record)); err != nil {
		return err
	}
	return spec.use(ctx, func(ctx context.Context, conn *grpc.ClientConn) error { return f(ctx, conn, &spec, record) })
}

// Check implements [sandbox.Manager].
func (c Manager) Check(ctx context.Context, in *sandbox.Instance) error {
	return c.with(ctx, in, func(ctx context.Context, conn *grpc.ClientConn, spec *containerSpec, record *containers.Container) error {
		v, err := version.NewVersionClient(conn).Version(ctx, &emptypb.Empty{})
		if err != nil {
			return err
		}
		_, err = oci.Check(ctx, spec.Runtime)
		if err := errors.Join(command.CheckVersion(program, v.GetVersion(), 1, 6), err); err != nil {
			return err
		}
		if _, err := snapshots.NewSnapshotsClient(conn).Stat(ctx, &snapshots.StatSnapshotRequest{Snapshotter: record.GetSnapshotter(), Key: spec.Parent}); status.Code(err) == codes.NotFound {
			return sandbox.Refusef("copy the source's image to the destination (ctr images export, ctr images import)", "the destination has not unpacked the same image %s", record.GetImage())
		} else if err != nil {
			return fmt.Errorf("asking containerd for the image: %w", err)
		}
		if _, err := containers.NewContainersClient(conn).Get(ctx, &containers.GetContainerRequest{ID: in.Name}); err == nil {
			return container.RefuseName(in.Name, "ctr containers delete")
		} else if status.Code(err) != codes.NotFound {
			return fmt.Errorf("asking containerd for its containers: %w", err)
		}
		return nil
	})
}

// Start implements [sandbox.Manager].
func (c Manager) Start(ctx context.Context, s sandbox.Start) (pid int, err error) {
	if err := c.Close(s, s.Name); err != nil {
		return 0, err
	}
	err = c.with(ctx, s.Instance, func(ctx context.Context, conn *grpc.ClientConn, spec *containerSpec, record *containers.Container) error {
		runc := &options.Options{}
		if err := proto.Unmarshal(record.GetRuntime().GetOptions().GetValue(), runc); err != nil {
			return err
		}
		runtime, err := oci.Of(spec.Runtime)
		if err != nil {
			return err
		}
		runc.BinaryName = c.Wrapper(runtime)
		encoded, err := proto.Marshal(runc)
		if err := errors.Join(err, c.Install(runtime)); err != nil {
			return err
		}
		labels := map[string]string{}
		maps.Copy(labels, record.GetLabels())
		labels[container.MigrationLabel] = s.Migration
		record.ID, record.Labels, record.SnapshotKey = s.ID, labels, s.ID+"-"+s.Migration
		record.Runtime = &containers.Container_Runtime{Name: record.GetRuntime().GetName(), Options: &anypb.Any{TypeUrl: runcOptions, Value: encoded}}
		// The container comes first, so that the garbage collector keeps its snapshot.
		if _, err := containers.NewContainersClient(conn).Create(ctx, &containers.CreateContainerRequest{Container: record}); err != nil {
			return err
		}
		root, err := snapshots.NewSnapshotsClient(conn).Prepare(ctx, &snapshots.PrepareSnapshotRequest{Snapshotter: record.GetSnapshotter(), Key: record.GetSnapshotKey(), Parent: spec.Parent})
		if err != nil {
			return err
		}
		if _, err := tasks.NewTasksClient(conn).Create(ctx, &tasks.CreateTaskRequest{ContainerID: s.ID, Rootfs: root.GetMounts(), Stdout: spec.Log, Stderr: spec.Log}); err != nil {
			return err
		}
		started, err := tasks.NewTasksClient(conn).Start(ctx, &tasks.StartRequest{ContainerID: s.ID})
		pid = int(started.GetPid())
		return err
	})
	if err != nil {
		return 0, fmt.Errorf("containerd: %w", err)
	}
	return pid, nil
}

// Remove leaves the snapshot to containerd's garbage collector.
func (c Manager) Remove(ctx context.Context, in *sandbox.Instance) error {
	if in.ID == "" {
		return nil
	}
	err := c.with(ctx, in, func(ctx context.Context, conn *grpc.ClientConn, _ *containerSpec, was *containers.Container) error {
		store, running := containers.NewContainersClient(conn), tasks.NewTasksClient(conn)
		got, err := store.Get(ctx, &containers.GetContainerRequest{ID: in.ID})
		ours := got.GetContainer().GetLabels()[container.MigrationLabel] == in.Migration
		if in.Migration == "" {
			ours = proto.Equal(got.GetContainer().GetCreatedAt(), was.GetCreatedAt())
		}
		if err != nil || !ours {
			return err
		}
		// The restart monitor reads this label.
		const restartStatus = "containerd.io/restart.status"
		if got.GetContainer().GetLabels()[restartStatus] != "" {
			if _, err := store.Update(ctx, &containers.UpdateContainerRequest{
				Container:  &containers.Container{ID: in.ID, Labels: map[string]string{restartStatus: "stopped"}},
				UpdateMask: &fieldmaskpb.FieldMask{Paths: []string{"labels." + restartStatus}},
			}); err != nil {
				return err
			}
		}
		_, _ = running.Kill(ctx, &tasks.KillRequest{ContainerID: in.ID, Signal: uint32(unix.SIGKILL)}) // it may have exited
		if _, err = running.Wait(ctx, &tasks.WaitRequest{ContainerID: in.ID}); err == nil {
			_, err = running.Delete(ctx, &tasks.DeleteTaskRequest{ContainerID: in.ID})
		}
		if err == nil || status.Code(err) == codes.NotFound {
			_, err = store.Delete(ctx, &containers.DeleteContainerRequest{ID: in.ID})
		}
		return err
	})
	if status.Code(err) == codes.NotFound {
		return nil
	}
	return err
}
