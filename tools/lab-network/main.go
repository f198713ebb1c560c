// Command lab-network runs Flannel's VXLAN back end and kube-router's policy enforcer on a lab's Kubernetes node.
// Their own commands would add cloud SDKs and a BGP stack. This version of kube-router has known flaws: use it only in labs.
//
//	NODE_NAME=HOST lab-network KUBECONFIG FLANNEL-CONFIG ADDRESS
package main

import (
	"context"
	"errors"
	"log"
	"net"
	"os"
	"sync"

	"github.com/cloudnativelabs/kube-router/v2/pkg/controllers/netpol"
	"github.com/cloudnativelabs/kube-router/v2/pkg/healthcheck"
	"github.com/cloudnativelabs/kube-router/v2/pkg/options"
	"github.com/flannel-io/flannel/pkg/backend"
	"github.com/flannel-io/flannel/pkg/backend/vxlan"
	"github.com/flannel-io/flannel/pkg/ip"
	"github.com/flannel-io/flannel/pkg/subnet/kube"
	"github.com/flannel-io/flannel/pkg/trafficmngr/iptables"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/clientcmd"
)

func main() {
	if len(os.Args) != 4 {
		log.Fatal("usage: lab-network KUBECONFIG FLANNEL-CONFIG ADDRESS")
	}
	ctx := context.Background()
	go func() { log.Fatal("policies: ", enforcePolicies(ctx, os.Args[1])) }()
	log.Fatal("flannel: ", runFlannel(ctx, os.Args[1], os.Args[2], net.ParseIP(os.Args[3])))
}

func runFlannel(ctx context.Context, kubeconfig, configFile string, address net.IP) error {
	const resyncSeconds = 300
	device, err1 := ip.GetInterfaceByIP(address)
	subnets, err2 := kube.NewSubnetManager(ctx, "", kubeconfig, "flannel.alpha.coreos.com", configFile, true)
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	config, err1 := subnets.GetNetworkConfig(ctx)
	overlay, err2 := vxlan.New(subnets, &backend.ExternalInterface{Iface: device, IfaceName: device.Name, IfaceAddr: address, ExtAddr: address})
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	var rules iptables.IPTablesManager
	var running sync.WaitGroup
	network, err := overlay.RegisterNetwork(ctx, &running, config)
	if err := errors.Join(err, rules.Init(ctx)); err != nil {
		return err
	}
	lease := network.Lease()
	err = rules.SetupAndEnsureMasqRules(ctx, config.Network, lease.Subnet, config.Network, ip.IP6Net{}, ip.IP6Net{}, ip.IP6Net{}, lease, resyncSeconds, false)
	rules.SetupAndEnsureForwardRules(ctx, config.Network, ip.IP6Net{}, resyncSeconds)
	if err = errors.Join(err, subnets.CompleteLease(ctx, lease, &running)); err == nil {
		network.Run(ctx)
	}
	return err
}

func enforcePolicies(ctx context.Context, kubeconfig string) error {
	connection, err := clientcmd.BuildConfigFromFlags("", kubeconfig)
	if err != nil {
		return err
	}
	config := options.NewKubeRouterConfig()
	config.EnableIPv4 = true
	client, err1 := kubernetes.NewForConfig(connection)
	tables, sets, err2 := netpol.NewIPTablesHandlers(config)
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	all := informers.NewSharedInformerFactory(client, 0)
	pods, namespaces, policies := all.Core().V1().Pods().Informer(), all.Core().V1().Namespaces().Informer(), all.Networking().V1().NetworkPolicies().Informer()
	all.Start(ctx.Done())
	all.WaitForCacheSync(ctx.Done())
	enforcer, err := netpol.NewNetworkPolicyController(client, config, pods, policies, namespaces, new(sync.Mutex), tables, sets)
	if err != nil {
		return err
	}
	_, err1 = pods.AddEventHandler(enforcer.PodEventHandler)
	_, err2 = namespaces.AddEventHandler(enforcer.NamespaceEventHandler)
	if _, err = policies.AddEventHandler(enforcer.NetworkPolicyEventHandler); errors.Join(err, err1, err2) != nil {
		return errors.Join(err, err1, err2)
	}
	heartbeats, running := make(chan *healthcheck.ControllerHeartbeat), new(sync.WaitGroup)
	running.Add(1)
	go enforcer.Run(heartbeats, ctx.Done(), running)
	for {
		<-heartbeats // it blocks until each is taken
	}
}
