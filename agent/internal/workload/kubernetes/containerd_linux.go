package kubernetes

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"slices"

	"github.com/containerd/containerd/api/services/containers/v1"
	"github.com/containerd/containerd/api/services/snapshots/v1"
	"github.com/containerd/containerd/api/services/version/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/oci"
	"github.com/pagurus-project/pagurus/internal/podop"
)

func ask(ctx context.Context, socket string, f func(context.Context, *grpc.ClientConn) (string, error)) (string, error) {
	conn, err := grpc.NewClient("unix://"+socket, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return "", err
	}
	defer conn.Close()
	answer, err := f(metadata.AppendToOutgoingContext(ctx, "containerd-namespace", criNamespace), conn)
	if err != nil {
		return "", fmt.Errorf("querying containerd: %w", err)
	}
	return answer, nil
}

// imageLayers returns the digest of all layers of a container's image.
func (t *task) imageLayers(ctx context.Context) (string, error) {
	return ask(ctx, command.Flag(t.args, "-address"), func(ctx context.Context, conn *grpc.ClientConn) (string, error) {
		got, err := containers.NewContainersClient(conn).Get(ctx, &containers.GetContainerRequest{ID: t.id()})
		if err != nil {
			return "", err
		}
		c := got.GetContainer()
		snapshot, err := snapshots.NewSnapshotsClient(conn).Stat(ctx, &snapshots.StatSnapshotRequest{Snapshotter: c.GetSnapshotter(), Key: c.GetSnapshotKey()})
		return snapshot.GetInfo().GetParent(), err
	})
}

func (t *task) runtimeVersion(ctx context.Context) (string, error) {
	return ask(ctx, command.Flag(t.args, "-address"), func(ctx context.Context, conn *grpc.ClientConn) (string, error) {
		v, err := version.NewVersionClient(conn).Version(ctx, &emptypb.Empty{})
		return v.GetVersion(), err
	})
}

// ready fails unless containerd would pass a replacement pod to the wrapper. With a handler of the right
// name and the wrong settings, the pod would start as a second copy.
func (k Manager) ready(ctx context.Context, _ string, _ podop.None) error {
	sockets, err := containerdSockets()
	if err := errors.Join(err, k.Gates.Install(oci.Default)); err != nil {
		return err
	}
	problem := errors.New("the node does not run containerd with its CRI plugin")
	for _, socket := range sockets {
		config, err := ask(ctx, socket, criInfo("config"))
		if status.Code(err) == codes.Unimplemented { // Docker's containerd
			continue
		}
		if problem = cmp.Or(err, checkHandler(config, k.Wrapper(oci.Default))); problem != nil {
			break
		}
	}
	return problem
}

// containerdSockets returns the socket of the daemon that runs the node's pods or, if there are none, those of all daemons.
func containerdSockets() ([]string, error) {
	if running, err := tasks((*task).isSandbox); err != nil {
		return nil, err
	} else if len(running) > 0 {
		return []string{command.Flag(running[0].args, "-address")}, nil
	}
	_, all, err := command.Listeners("containerd")
	return slices.DeleteFunc(slices.Clone(all), func(s string) bool { return !slices.Contains(all, s+".ttrpc") }), err // others are for NRI or debugging
}

func checkHandler(config, wrapper string) error {
	var c struct {
		Containerd struct {
			Runtimes map[string]struct {
				PodAnnotations []string
				Options        struct{ BinaryName string }
			}
		}
	}
	if err := json.Unmarshal([]byte(config), &c); err != nil {
		return fmt.Errorf("decoding containerd's configuration: %w", err)
	}
	handler := c.Containerd.Runtimes[podop.Handler]
	passes := func(pattern string) bool {
		matches, _ := path.Match(pattern, podop.Annotation) // as containerd does
		return matches
	}
	if handler.Options.BinaryName != wrapper || !slices.ContainsFunc(handler.PodAnnotations, passes) {
		return fmt.Errorf(`containerd needs a runtime named %s, with pod_annotations = ["pagurus/*"] and options.BinaryName = %q`, podop.Handler, wrapper)
	}
	return nil
}

// criInfo returns a query for a part of the CRI plugin's running configuration. It decodes the one field that it needs
// of StatusResponse, so that the agent does not link Kubernetes's API.
func criInfo(key string) func(context.Context, *grpc.ClientConn) (string, error) {
	return func(ctx context.Context, conn *grpc.ClientConn) (string, error) {
		const infoField, keyField, valueField = 2, 1, 2
		var response emptypb.Empty
		if err := conn.Invoke(ctx, "/runtime.v1.RuntimeService/Status", wrapperspb.Bool(true), &response); err != nil { // verbose
			return "", err
		}
		for _, entry := range fieldsOf(response.ProtoReflect().GetUnknown(), infoField) {
			if string(slices.Concat(fieldsOf(entry, keyField)...)) == key {
				return string(slices.Concat(fieldsOf(entry, valueField)...)), nil
			}
		}
		return "", fmt.Errorf("its status lacks %q", key)
	}
}

// fieldsOf returns the values of a length-delimited field in a protobuf message.
func fieldsOf(message []byte, wanted protowire.Number) (values [][]byte) {
	for {
		number, kind, n := protowire.ConsumeField(message)
		if n < 0 {
			return values
		}
		if number == wanted && kind == protowire.BytesType {
			value, _ := protowire.ConsumeBytes(message[protowire.SizeTag(number):])
			values = append(values, value)
		}
		message = message[n:]
	}
}
