package podman

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/pagurus-project/pagurus/agent/internal/workload/container"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
)

// inspection is the part of podman inspect from which a container is created again.
type inspection struct {
	ID, Name, Image, ImageName, Pod, OCIConfigPath string
	IsInfra                                        bool
	State                                          struct {
		Pid    int
		Paused bool
	}
	Mounts []struct {
		Type, Name, Source, Destination, Driver, Mode, Propagation, SubPath string
		Options                                                             []string
		RW                                                                  bool
	}
	NetworkSettings struct {
		Networks map[string]endpoint
	}
	Config struct {
		Hostname, User, WorkingDir, Umask, HealthcheckOnFailureAction string
		Timezone, HealthLogDestination, SdNotifyMode, SdNotifySocket  string
		Env, Cmd, CreateCommand                                       []string
		Labels, Annotations                                           map[string]string
		OpenStdin, SystemdMode, Tty                                   bool
		StopSignal                                                    any // a number or a name
		StopTimeout, Timeout                                          int
		HealthcheckMaxLogCount, HealthcheckMaxLogSize                 *int
		Passwd                                                        *bool
		ExposedPorts                                                  map[string]any
		Secrets                                                       []struct {
			Name           string
			UID, GID, Mode int
		}
		Healthcheck, StartupHealthCheck *healthCheck
	}
	HostConfig struct {
		NetworkMode, IpcMode, UTSMode, CgroupMode, CgroupParent, CpusetCpus, CpusetMems                        string
		CapAdd, CapDrop, SecurityOpt, GroupAdd, ExtraHosts, DNS, DNSOptions, DNSSearch                         []string
		AutoRemove, ReadonlyRootfs, Privileged, Init                                                           bool
		ShmSize, Memory, MemorySwap, MemoryReservation, CPUShares, CPUPeriod, CPUQuota, PidsLimit, OomScoreAdj int64
		BlkioWeight                                                                                            int64
		BlkioDeviceReadBps, BlkioDeviceWriteBps, BlkioDeviceReadIOps, BlkioDeviceWriteIOps                     []throttle
		Tmpfs, CgroupConf                                                                                      map[string]string
		PortBindings                                                                                           map[string][]struct{ HostIP, HostPort string }
		LogConfig                                                                                              struct{ Type, Tag, Size, Path string }
		Devices                                                                                                []struct{ PathOnHost, PathInContainer string }
		RestartPolicy                                                                                          struct {
			Name              string
			MaximumRetryCount int
		}
		Ulimits []struct {
			Name       string
			Soft, Hard int64
		}
	}

	raw json.RawMessage
}

type healthCheck struct {
	Test                           []string
	Interval, Timeout, StartPeriod time.Duration
	Retries, Successes             int
}

type throttle struct {
	Path string
	Rate uint64
}

type endpoint struct {
	Aliases                                  []string
	IPAddress, GlobalIPv6Address, MacAddress string
}

func (e *endpoint) addresses() (all []netip.Addr) {
	for _, text := range []string{e.IPAddress, e.GlobalIPv6Address} {
		if a, err := netip.ParseAddr(text); err == nil {
			all = append(all, a)
		}
	}
	return all
}

// aliases leaves out the short ID, which Podman adds itself.
func (c *inspection) aliases(network string) []string {
	return slices.DeleteFunc(slices.Clone(c.NetworkSettings.Networks[network].Aliases), func(alias string) bool { return alias == fmt.Sprintf("%.12s", c.ID) })
}

func (c *inspection) supported() error {
	switch {
	case c.State.Paused:
		return container.RefusePaused(c.Name, "podman unpause")
	case c.Image == "" && !c.IsInfra:
		return sandbox.Refusef("run it from an image", "container %s has no image (--rootfs)", c.Name)
	}
	return c.supportedNetwork()
}

func (c *inspection) supportedNetwork() error {
	if mode := c.HostConfig.NetworkMode; !slices.Contains([]string{"bridge", "host", "none"}, mode) && !strings.HasPrefix(mode, joinPrefix) {
		return sandbox.Refusef("use the host's network, a bridge or macvlan", "container %s has the unsupported network mode %s", c.Name, mode)
	}
	return nil
}
