package e2e

import (
	"fmt"
	"net/netip"
	"testing"
)

// The hosts' own subnet is on a bridge, and the container has an address in it.
func TestContainerSharedBridge(t *testing.T) {
	need(t, redisProgram)
	s := containerLab(t, "docker", redisProgram)
	for i, name := range []string{"host-a", "host-b"} {
		s.sh(name, fmt.Sprintf(`own=10.77.0.%d
			ip link add br0 address $(cat /sys/class/net/eth0/address) up type bridge
			ip address add $own/24 dev br0; ip link set eth0 master br0; ip address del $own/24 dev eth0
			/run/rt network create --subnet 10.77.0.0/24 --gateway $own \
				-o com.docker.network.bridge.name=br0 -o com.docker.network.bridge.enable_ip_masquerade=false lan`, i+1))
	}
	at := netip.MustParseAddrPort("10.77.0.150:7400")
	s.sh("host-a", fmt.Sprintf("%s --name redis -w /data --network lan --ip %v localhost/test %s --port %d --protected-mode no", runImage, at.Addr(), redisProgram, at.Port()))
	s.serveRedis(at, "--container redis", func(to string) {
		s.sh(to, "/run/rt ps | grep -q redis")
		s.sh(opposite(to), "! /run/rt ps | grep redis")
	})
}
