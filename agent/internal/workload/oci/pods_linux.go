package oci

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	specs "github.com/opencontainers/runtime-spec/specs-go"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/atomicfile"
	"github.com/pagurus-project/pagurus/internal/podop"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/parasite"
)

// The kubelet chooses the IDs of a pod's containers, so their gates cannot be created in advance. The wrapper
// passes the creation of every container whose pod has [podop.Annotation] to [PodGate], until that pod has arrived:
//
//	pods/UID/expected   the containers, as the controller has described them
//	pods/UID/started/   a file for each container that was created
//	pods/UID/arrived    the migration has committed; names the kubelet's directory of the pod

// PodGateCommand is the first argument with which the wrapper calls the agent's program for such a container.
const PodGateCommand = "pod-gate"

// If a pod that has arrived has AddressesFile, the wrapper calls the agent's program with RetainCommand and the pod's
// directory after it has created a container. The container also starts if that fails.
const AddressesFile, RetainCommand = "addresses", "pod-retain"

// The annotations that containerd's CRI plugin puts into an OCI configuration.
const (
	TypeKey      = "io.kubernetes.cri.container-type"
	NameKey      = "io.kubernetes.cri.container-name"
	SandboxKey   = "io.kubernetes.cri.sandbox-id"
	PodUIDKey    = "io.kubernetes.cri.sandbox-uid"
	PodNameKey   = "io.kubernetes.cri.sandbox-name"
	NamespaceKey = "io.kubernetes.cri.sandbox-namespace"
)

const (
	expectedFile = "expected"
	arrivedFile  = "arrived"
	// hookFile is in the gate of a pod's container, and has the command of its postStart hook until that was skipped.
	hookFile = "post-start"
)

// podScript is the part of the wrapper for pods. Quotes inside a JSON string are escaped, so no value can imitate these patterns.
const podScript = `[ -n "$killed" ] && [ -e "$dir/gates/$killed/` + hookFile + `" ] && exec "$agent" ` + GateCommand + ` "$dir/gates/$killed" "$runtime" "$@"
if [ -n "$bundle" ]; then
	config=$(command -p cat "$bundle/config.json") || exit
	case $config in
	*[,{]'"` + TypeKey + `":"sandbox"'*) ;;
	*)
		for pod in "$dir"/pods/*; do
			case $config in *[,{]'"` + PodUIDKey + `":"'"${pod##*/}"'"'*) [ -e "$pod/` + arrivedFile + `" ] || continue ;; *) continue ;; esac
			[ -e "$pod/` + AddressesFile + `" ] && [ -x "$agent" ] || exec "$runtime" "$@"
			"$runtime" "$@" || exit
			"$agent" ` + RetainCommand + ` "$pod" </dev/null
			exit 0
		done
		case $config in *[,{]'"` + podop.Annotation + `":'*) exec "$agent" ` + PodGateCommand + ` "$dir" "$runtime" "$@" ;; esac
		;;
	esac
fi
`

// PodDir is the directory of a replacement pod.
func (g Gates) PodDir(uid string) string { return filepath.Join(g.Host.Dir, "pods", uid) }

// An expectation is a stored format.
type expectation struct {
	Containers []podop.Container `json:"containers"`
	Lent       []string          `json:"lent"`
}

// ExpectPod lets each container of a pod start once, as a placeholder.
func (g Gates) ExpectPod(uid string, containers []podop.Container) error {
	data, err := json.Marshal(expectation{containers, boundingSet()})
	if err := errors.Join(err, os.MkdirAll(filepath.Join(g.PodDir(uid), "started"), 0o700)); err != nil {
		return err
	}
	return atomicfile.Write(filepath.Join(g.PodDir(uid), expectedFile), data, 0o600)
}

// Placeholders returns the names of a pod's containers that must be migrated into.
func (g Gates) Placeholders(uid string) (names []string, err error) {
	var e expectation
	err = readJSON(filepath.Join(g.PodDir(uid), expectedFile), &e)
	for _, c := range e.Containers {
		if !c.Completed {
			names = append(names, c.Name)
		}
	}
	return names, err
}

// OpenPod lets a pod's containers start as usual, for as long as the kubelet's directory exists.
func (g Gates) OpenPod(uid, kubeletDir string) error {
	if err := os.MkdirAll(g.PodDir(uid), 0o700); err != nil {
		return err
	}
	if err := atomicfile.Write(filepath.Join(g.PodDir(uid), arrivedFile), []byte(kubeletDir), 0o600); err != nil {
		return err
	}
	return g.Open(&sandbox.Instance{Migration: uid})
}

// HasArrived reports whether OpenPod was called.
func (g Gates) HasArrived(uid string) (bool, error) {
	_, err := os.Stat(filepath.Join(g.PodDir(uid), arrivedFile))
	return err == nil, procfs.UnlessGone(err)
}

// ForgetPod removes the files of a pod that was deleted.
func (g Gates) ForgetPod(uid string) error {
	return errors.Join(g.Open(&sandbox.Instance{Migration: uid}), os.RemoveAll(g.PodDir(uid)))
}

// SweepPods calls ForgetPod for the pods that have arrived and were deleted since, and for those that never came.
func (g Gates) SweepPods(running func(uid string) bool) error {
	const abandonedAfter = 24 * time.Hour
	entries, err := os.ReadDir(g.PodDir(""))
	err = procfs.UnlessGone(err)
	for _, e := range entries {
		kubeletDir, unread := os.ReadFile(filepath.Join(g.PodDir(e.Name()), arrivedFile))
		info, unknown := e.Info()
		deleted := unread == nil && !command.Exists(string(kubeletDir))
		abandoned := errors.Is(unread, fs.ErrNotExist) && unknown == nil && time.Since(info.ModTime()) > abandonedAfter
		if (deleted || abandoned) && !running(e.Name()) {
			err = errors.Join(err, g.ForgetPod(e.Name()))
		}
	}
	return err
}

// PodGate creates a container of a replacement pod. args are the agent's directory, the path of the runtime and its arguments.
func PodGate(args []string) error {
	verb := slices.Index(args, "create")
	if verb < 2 {
		return errMigrating
	}
	return logFailure(args[2:verb], Gates{&sandbox.Host{Dir: args[0]}}.createInPod(args[1], args[2:verb], args[verb+1:]))
}

func (g Gates) createInPod(runc string, global, args []string) error {
	const timeout = 90 * time.Second // the kubelet waits for two minutes
	config, err := ReadConfig(command.Flag(args, "--bundle", "-b"))
	if err != nil {
		return err
	}
	id, uid, name := args[len(args)-1], config.Annotations[PodUIDKey], config.Annotations[NameKey]
	if !podop.ValidUID(uid) || !sandbox.ValidName(id) || !sandbox.ValidName(name) {
		return errors.New("containerd does not say which pod the container belongs to")
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	var expected expectation
	err = command.Await(ctx, "the migration into this pod, which has the annotation "+podop.Annotation, func() (bool, error) {
		err := readJSON(filepath.Join(g.PodDir(uid), expectedFile), &expected)
		return err == nil, procfs.UnlessGone(err)
	})
	if err != nil {
		return err
	}
	at := slices.IndexFunc(expected.Containers, func(c podop.Container) bool { return c.Name == name })
	if at < 0 || os.Mkdir(filepath.Join(g.PodDir(uid), "started", name), 0o700) != nil {
		return errMigrating
	}
	c, program := expected.Containers[at], parasite.Placeholder()
	if c.Completed {
		program = parasite.Success()
	}
	hook, err := json.Marshal(c.PostStart)
	if err := cmp.Or(err, g.create(uid, id, expected.Lent), os.WriteFile(filepath.Join(g.Dir(id), hookFile), hook, 0o600)); err != nil {
		return err
	}
	return createPlaceholder(g.Dir(id), runc, program, global, args)
}

// execInPod pretends to run a postStart hook, and fails any other command. The kubelet does not count that against a probe.
func execInPod(gate string, args []string) error {
	var hook []string
	var process specs.Process
	if err := errors.Join(readJSON(filepath.Join(gate, hookFile), &hook), readJSON(command.Flag(args, "--process", "-p"), &process)); err != nil {
		return err
	}
	if len(hook) == 0 || !slices.Equal(hook, process.Args) {
		return errors.New("the pod is being migrated to this node and cannot run commands yet")
	}
	child := exec.Command("/bin/sh", "-c", "") // the shim inherits it, and reports its exit status
	if err := cmp.Or(os.WriteFile(filepath.Join(gate, hookFile), []byte("null"), 0o600), child.Start()); err != nil {
		return err
	}
	return os.WriteFile(command.Flag(args, "--pid-file"), fmt.Append(nil, child.Process.Pid), 0o600)
}

// logFailure writes an error to the runtime's log, from which containerd takes its message.
func logFailure(global []string, failure error) error {
	path := command.Flag(global, "--log")
	if _, logged := errors.AsType[*exec.ExitError](failure); failure == nil || path == "" || logged {
		return failure
	}
	log, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		return errors.Join(failure, err)
	}
	return errors.Join(failure, json.NewEncoder(log).Encode(map[string]string{"level": "error", "msg": failure.Error()}), log.Close())
}
