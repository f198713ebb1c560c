package container

import (
	"cmp"
	"path/filepath"
	"slices"
	"strings"

	specs "github.com/opencontainers/runtime-spec/specs-go"

	"github.com/pagurus-project/pagurus/agent/internal/workload/oci"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/agent/internal/workload/storage"
)

// DescribeBinds is for runc and containerd, which add no bind mounts of their own to a bundle.
func DescribeBinds(member *sandbox.Member, bundle string, mounts []specs.Mount) {
	for _, m := range mounts {
		if !oci.IsBind(m) {
			continue
		}
		if !filepath.IsAbs(m.Source) {
			m.Source = filepath.Join(bundle, m.Source)
		}
		member.AddBind(m.Source, m.Destination, !slices.Contains(m.Options, "ro") && !slices.Contains(m.Options, "rro"))
	}
}

// ProjectIn returns the directory and files of the Compose project that a container's labels name, or nil.
func ProjectIn(labels map[string]string) *storage.Project {
	dir := filepath.Clean(labels[ProjectLabel+".working_dir"])
	if !filepath.IsAbs(dir) {
		return nil
	}
	p := &storage.Project{Dir: dir}
	for file := range strings.SplitSeq(labels[ProjectLabel+".config_files"]+","+cmp.Or(labels[ProjectLabel+".environment_file"], ".env"), ",") {
		if !filepath.IsAbs(file) {
			file = filepath.Join(dir, file)
		}
		p.Files = append(p.Files, filepath.Clean(file))
	}
	return p
}

// IsAnonymous reports a volume that only its container can find.
func IsAnonymous(volume string) bool { return isGenerated(volume) }
