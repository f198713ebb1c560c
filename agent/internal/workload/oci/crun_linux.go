package oci

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/internal/atomicfile"
)

// Crun is the [Runtime] for crun, which keeps a copy of each container's configuration beside its status.
type Crun struct{ Root string }

// Program implements [Runtime], as do the following methods.
func (Crun) Program() string { return "crun" }

func (c Crun) Check(ctx context.Context) error { return checkVersion(ctx, c, 1, 8) }

func (c Crun) Revoke(global []string, id, bundle string, _ json.RawMessage) error {
	dir := filepath.Join(cmp.Or(command.Flag(global, "--root"), c.Root), id)
	var status Object
	if err := readJSON(filepath.Join(dir, "status"), &status); err != nil {
		return err
	}
	if Field[string](status, "bundle") == "" || !command.Exists(filepath.Join(dir, "config.json")) {
		return fmt.Errorf("%s has an unknown format", dir)
	}
	config, err := os.ReadFile(filepath.Join(bundle, "config.json"))
	if err != nil {
		return err
	}
	status.Set("bundle", bundle)
	data, _ := json.Marshal(status)
	return errors.Join(atomicfile.WriteUnsynced(filepath.Join(dir, "config.json"), config, 0o600), atomicfile.WriteUnsynced(filepath.Join(dir, "status"), data, 0o600))
}
