package docker

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/container"
	"github.com/pagurus-project/pagurus/agent/internal/workload/oci"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
)

// Compose recreates a container whose label does not have the hash of its service's definition. If the service uses
// the namespaces or volumes of another, the definition has that container's ID, which a migration changes. So the
// source reconstructs the hashed text and verifies it against the label, and the destination hashes it with the new IDs.

const serviceLabel = "com.docker.compose.service"

// A hashedService is the hashed text of a service.
type hashedService struct {
	Text string
	IDs  map[string]string // in it, by the name of their container
}

func (d *hashedService) hash() string { return fmt.Sprintf("%x", sha256.Sum256([]byte(d.Text))) }

func refersToOthers(c *inspection) bool {
	return len(oci.Field[[]string](c.HostConfig, "VolumesFrom")) > 0 || slices.ContainsFunc([]string{"NetworkMode", "IpcMode"}, func(mode string) bool {
		return strings.HasPrefix(oci.Field[string](c.HostConfig, mode), "container:")
	})
}

// noteDefinition must see the container's own HostConfig.
func (s *containerSpec) noteDefinition(ctx context.Context, c *inspection, m *sandbox.Member) {
	labels := oci.Field[map[string]string](c.Config, "Labels")
	if labels[container.HashLabel] == "" || !refersToOthers(c) && labels[refersLabel] == "" {
		return
	}
	var err error
	if s.Definition, err = findDefinition(ctx, labels); err != nil {
		m.Warn(migrate.CodeDegraded, "add --no-recreate to that command to keep it",
			"the next `docker compose up` may recreate container %s, whose service refers to another container by its ID: %s", m.Name, migrate.Clip(err.Error(), 300))
	} else {
		m.Joins = slices.AppendSeq(m.Joins, maps.Keys(s.Definition.IDs)) // they must exist first
	}
}

// refersLabel marks a migrated container that has a definition, since it gets other containers' volumes as its own.
const refersLabel = "io.pagurus.refers"

func findDefinition(ctx context.Context, labels map[string]string) (*hashedService, error) {
	model, err1 := composeModel(ctx, labels)
	others, err2 := listLabelled(ctx, container.ProjectLabel, labels[container.ProjectLabel])
	if err := errors.Join(err1, err2); err != nil {
		return nil, err
	}
	var project struct{ Services map[string]json.RawMessage }
	if err := json.Unmarshal([]byte(model), &project); err != nil {
		return nil, fmt.Errorf("decoding the output of Compose: %w", err)
	}
	service := project.Services[labels[serviceLabel]]
	for _, text := range [][]byte{bytes.ReplaceAll(service, []byte("$$"), []byte("$")), service} { // some versions escape their output
		if d, err := definitionOf(text, others); err == nil && d.hash() == labels[container.HashLabel] {
			return d, nil
		}
	}
	return nil, errors.New("its definition has changed, or depends on the environment of that command")
}

// composeModel runs Compose as Docker's plugin, or as a program in the search path or beside dockerd.
func composeModel(ctx context.Context, labels map[string]string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	args := []string{"--project-name=" + labels[container.ProjectLabel], "--project-directory=" + labels[container.ProjectLabel+".working_dir"], "--profile=*"}
	for flag, label := range map[string]string{"--file=": ".config_files", "--env-file=": ".environment_file"} {
		for file := range strings.FieldsFuncSeq(labels[container.ProjectLabel+label], func(r rune) bool { return r == ',' }) {
			args = append(args, flag+file)
		}
	}
	programs := [][]string{{program, "compose"}, {"docker-compose"}}
	daemons, err := command.Daemons("dockerd")
	for _, pid := range daemons {
		if exe, err := (procfs.Process{PID: pid}).Link("exe"); err == nil {
			programs = append(programs, []string{"env", filepath.Join(filepath.Dir(exe), "docker-compose")})
		}
	}
	for _, p := range programs {
		if _, missing := command.Output(ctx, p[0], append(p[1:], "version")...); missing == nil {
			return command.Output(ctx, p[0], slices.Concat(p[1:], args, []string{"config", "--format=json"})...)
		}
	}
	return "", errors.Join(errors.New("the source's agent cannot run Compose"), err)
}

// definitionOf does to a service what Compose does before it takes the hash.
func definitionOf(service []byte, containers []listed) (*hashedService, error) {
	d := &hashedService{IDs: make(map[string]string)}
	idOf := func(service string) string {
		for _, c := range containers {
			if c.Labels[serviceLabel] == service && c.Labels["com.docker.compose.container-number"] == "1" {
				d.IDs[c.name()] = c.ID
				return c.ID
			}
		}
		return ""
	}
	text, err := editObject(service, func(key string, value json.RawMessage) (any, error) {
		switch key {
		case "build", "pull_policy", "scale", "depends_on", "profiles":
			return nil, nil
		case "deploy":
			return editObject(value, func(key string, value json.RawMessage) (any, error) {
				return map[bool]any{false: value}[key == "replicas"], nil
			})
		case "network_mode", "ipc":
			if name, ok := strings.CutPrefix(strings.Trim(string(value), `"`), "service:"); ok {
				return "container:" + idOf(name), nil
			}
		case "volumes_from":
			var sources []string
			err := json.Unmarshal(value, &sources)
			for i, source := range sources {
				if parts := strings.Split(source, ":"); parts[0] == "container" && len(parts) > 1 {
					sources[i] = parts[1]
				} else {
					sources[i] = idOf(parts[0])
				}
			}
			return sources, err
		}
		return value, nil
	})
	d.Text = string(text)
	return d, err
}

// editObject returns a compact JSON object with its fields in the same order. edit returns nil to delete one.
func editObject(object []byte, edit func(key string, value json.RawMessage) (any, error)) (json.RawMessage, error) {
	decoder := json.NewDecoder(bytes.NewReader(object))
	var fields []string
	_, err := decoder.Token()
	for err == nil && decoder.More() {
		var value json.RawMessage
		key, err1 := decoder.Token()
		err2 := decoder.Decode(&value)
		edited, err3 := edit(fmt.Sprint(key), value)
		text, err4 := json.Marshal(edited)
		if err = errors.Join(err1, err2, err3, err4); edited != nil {
			fields = append(fields, fmt.Sprintf("%q:%s", key, text))
		}
	}
	return json.RawMessage("{" + strings.Join(fields, ",") + "}"), err
}

// updateHash labels the container for the IDs that the others have on this host.
func (s *containerSpec) updateHash(ctx context.Context) error {
	labels := oci.Field[map[string]string](s.Config, "Labels")
	if s.Definition == nil || labels == nil {
		return nil
	}
	for name, id := range s.Definition.IDs {
		var other inspection
		if found, err := find(ctx, "/containers/"+url.PathEscape(name)+"/json", &other); !found { // Compose creates that one first, and then this one again
			return err
		}
		s.Definition.Text = strings.ReplaceAll(s.Definition.Text, id, other.ID)
	}
	labels[container.HashLabel], labels[refersLabel] = s.Definition.hash(), "true"
	s.Config.Set("Labels", labels)
	return nil
}
