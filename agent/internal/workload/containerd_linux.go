package workload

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

	"github.com/pagurus-project/pagurus/migrate"
)

// containerd manages containers that were created through containerd's gRPC API, as ctr does.
type containerd struct{ *Host }

type containerdSpec struct {
	Address   string // of the source's daemon
	Namespace string
	Container []byte // a containers.Container
	Parent    string // the snapshot of its image, named by the digest of all layers
	Log       string // a URI; empty: output is discarded
	Binds     []bind
}

// runcOptions is the type under which containerd's shim knows options.Options.
const runcOptions = "containerd.runc.v1.Options"

// use calls f with a connection to the containerd that runs on this host.
func (s *containerdSpec) use(ctx context.Context, f func(context.Context, *grpc.ClientConn) error) error {
	_, sockets, err := listeners(Containerd)
	if err != nil {
		return fmt.Errorf("looking for containerd: %w", err)
	}
	sockets = slices.DeleteFunc(sockets, func(path string) bool { return strings.HasSuffix(path, ".ttrpc") || strings.Contains(path, "debug") })
	if slices.Contains(sockets, s.Address) {
		sockets = []string{s.Address}
	}
	if len(sockets) != 1 {
		return refusef("start containerd there with the socket "+s.Address, "cannot find the socket of containerd")
	}
	conn, err := grpc.NewClient("unix://"+sockets[0], grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return err
	}
	defer conn.Close()
	return f(metadata.AppendToOutgoingContext(ctx, "containerd-namespace", s.Namespace), conn)
}

func (c containerd) describe(ctx context.Context, f *Found, o migrate.Options, d *Description) error {
	spec := containerdSpec{Address: f.flag("-address"), Namespace: f.flag("-namespace")}
	if spec.Namespace == "k8s.io" {
		return refusef("let Kubernetes reschedule the pod", "container %s belongs to a Kubernetes pod, which is not supported", f.Name)
	}
	config, err := d.describeContainer(f, nil)
	if err != nil {
		return err
	}
	if len(config.Hooks) > 0 {
		return refusef("create it with ctr, Podman or Docker", "container %s has OCI hooks, whose state would stay on the source", f.Name)
	}
	if spec.Binds, err = d.describeBinds(f.bundle, config.Mounts, o); err != nil {
		return err
	}
	err = spec.use(ctx, func(ctx context.Context, conn *grpc.ClientConn) error {
		got, err := containers.NewContainersClient(conn).Get(ctx, &containers.GetContainerRequest{ID: f.ID})
		if err != nil {
			return err
		}
		container := got.GetContainer()
		if container.GetRuntime().GetName() != "io.containerd.runc.v2" || container.GetSnapshotKey() == "" {
			return refusef("run it from an image, with the runtime io.containerd.runc.v2", "container %s has another runtime or no snapshot", f.Name)
		}
		if err := checkService(ctx, f, origin{image: container.GetImage()}); err != nil {
			return err
		}
		snapshot, err1 := snapshots.NewSnapshotsClient(conn).Stat(ctx, &snapshots.StatSnapshotRequest{Snapshotter: container.GetSnapshotter(), Key: container.GetSnapshotKey()})
		task, err2 := tasks.NewTasksClient(conn).Get(ctx, &tasks.GetRequest{ContainerID: f.ID})
		if task.GetProcess().GetStatus() == tasktypes.Status_PAUSED {
			return refusePaused(f.Name, "ctr -n "+spec.Namespace+" tasks resume")
		}
		if uri, err := url.Parse(task.GetProcess().GetStdout()); err == nil && uri.Scheme != "" {
			spec.Log = task.GetProcess().GetStdout()
		}
		spec.Parent = snapshot.GetInfo().GetParent()
		if d.Workload.Has("uts") {
			if err := pinHostname(container.GetSpec()); err != nil {
				return err
			}
		}
		spec.Container, err = proto.Marshal(container)
		return errors.Join(err1, err2, err)
	})
	if err != nil {
		return err
	}
	d.Instance.Spec, err = json.Marshal(spec)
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

// with calls f with the instance's configuration and a connection.
func (c containerd) with(ctx context.Context, in *Instance, f func(context.Context, *grpc.ClientConn, *containerdSpec, *containers.Container) error) error {
	container := &containers.Container{}
	spec, err := specOf[containerdSpec](in)
	if err := errors.Join(err, proto.Unmarshal(spec.Container, container)); err != nil {
		return err
	}
	return spec.use(ctx, func(ctx context.Context, conn *grpc.ClientConn) error { return f(ctx, conn, &spec, container) })
}

func (c containerd) check(ctx context.Context, in *Instance) error {
	return c.with(ctx, in, func(ctx context.Context, conn *grpc.ClientConn, spec *containerdSpec, container *containers.Container) error {
		v, err := version.NewVersionClient(conn).Version(ctx, &emptypb.Empty{})
		if err != nil {
			return err
		}
		if err := errors.Join(checkVersion(Containerd, v.GetVersion(), "1.6.", "1.7.", "2."), checkRunc(ctx)); err != nil {
			return err
		}
		if _, err := snapshots.NewSnapshotsClient(conn).Stat(ctx, &snapshots.StatSnapshotRequest{Snapshotter: container.GetSnapshotter(), Key: spec.Parent}); status.Code(err) == codes.NotFound {
			return refusef("copy the source's image to the destination (ctr images export, ctr images import)", "the destination has not unpacked the same image %s", container.GetImage())
		} else if err != nil {
			return fmt.Errorf("asking containerd for the image: %w", err)
		}
		if _, err := containers.NewContainersClient(conn).Get(ctx, &containers.GetContainerRequest{ID: in.Name}); err == nil {
			return refuseName(in.Name, "ctr containers delete")
		} else if status.Code(err) != codes.NotFound {
			return fmt.Errorf("asking containerd for its containers: %w", err)
		}
		return checkBinds(spec.Binds)
	})
}

func (c containerd) start(ctx context.Context, s Start) (pid int, err error) {
	if err := c.closeGate(s, s.Name); err != nil {
		return 0, err
	}
	err = c.with(ctx, s.Instance, func(ctx context.Context, conn *grpc.ClientConn, spec *containerdSpec, container *containers.Container) error {
		runc := &options.Options{}
		if err := proto.Unmarshal(container.GetRuntime().GetOptions().GetValue(), runc); err != nil {
			return err
		}
		runc.BinaryName = c.Wrapper()
		encoded, err := proto.Marshal(runc)
		if err != nil {
			return err
		}
		labels := map[string]string{}
		maps.Copy(labels, container.GetLabels())
		labels[migrationLabel] = s.Migration
		container.ID, container.Labels, container.SnapshotKey = s.ID, labels, s.ID+"-"+s.Migration
		container.Runtime = &containers.Container_Runtime{Name: container.GetRuntime().GetName(), Options: &anypb.Any{TypeUrl: runcOptions, Value: encoded}}
		// The container comes first, so that the garbage collector keeps its snapshot.
		if _, err := containers.NewContainersClient(conn).Create(ctx, &containers.CreateContainerRequest{Container: container}); err != nil {
			return err
		}
		root, err := snapshots.NewSnapshotsClient(conn).Prepare(ctx, &snapshots.PrepareSnapshotRequest{Snapshotter: container.GetSnapshotter(), Key: container.GetSnapshotKey(), Parent: spec.Parent})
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

// remove leaves the snapshot to containerd's garbage collector.
func (c containerd) remove(ctx context.Context, in *Instance) error {
	if in.ID == "" {
		return nil
	}
	err := c.with(ctx, in, func(ctx context.Context, conn *grpc.ClientConn, _ *containerdSpec, was *containers.Container) error {
		store, running := containers.NewContainersClient(conn), tasks.NewTasksClient(conn)
		got, err := store.Get(ctx, &containers.GetContainerRequest{ID: in.ID})
		ours := got.GetContainer().GetLabels()[migrationLabel] == in.Migration
		if in.Migration == "" {
			ours = proto.Equal(got.GetContainer().GetCreatedAt(), was.GetCreatedAt())
		}
		if err != nil || !ours {
			return err
		}
		// The restart monitor goes by this label.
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
