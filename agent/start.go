package agent

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"

	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/cluster/member"
	"github.com/pagurus-project/pagurus/trust"
)

// Start makes an agent on this host, takes up what its predecessor has left, and returns
// when it answers orders.
func Start(c Config) (*Agent, error) {
	if err := c.Validate(); err != nil {
		return nil, err
	}
	if c.Source == nil || c.Target == nil || c.Addresses == nil {
		return nil, errors.New("the source engine, target engine and address manager are required")
	}
	a := newAgent(c)
	if err := a.start(); err != nil {
		return nil, errors.Join(err, a.Close())
	}
	return a, nil
}

func (a *Agent) start() error {
	c := &a.config
	for _, credentials := range []*trust.Credentials{c.Credentials, c.Operator} {
		if credentials != nil {
			credentials.OnChange(logline.Certificate(a.logger))
		}
	}
	// The journal comes first: its lock shows that no other agent has its
	// hands on the same processes.
	j, err := openJournal(c.StateDir)
	if err != nil {
		return err
	}
	entries, err := a.open(j)
	if err != nil {
		return err
	}

	// Every port is taken before gossip tells anybody of it.
	orders, err := a.listen("gRPC", c.GRPCPort)
	if err != nil {
		return err
	}
	pages, err := a.listen("pages", c.PagePort)
	if err != nil {
		return err
	}
	a.group, err = member.Join(a.alive, member.Config{
		Name: c.Host, Role: trust.RoleAgent, Bind: netip.AddrPortFrom(c.Advertise, c.GossipPort),
		Seeds: c.Join, Known: a.savedSeeds(), Key: c.Key, Credentials: c.Credentials, Logger: a.logger,
		Meta: member.Meta{GRPC: orders.Addr().String(), Version: c.Version},
	})
	if err != nil {
		return err
	}
	a.closeLast("gossip", a.group.Close)
	a.coordinators = &coordinators{
		credentials: c.Credentials, group: a.group, patience: a.timing.Report, open: map[string]link{},
	}
	a.closeLast("connections", a.coordinators.close)
	a.running.Go(a.stayConnected)
	a.running.Go(a.keepCertificates)

	if a.addresses.known.Index == 0 { // as after a boot
		a.logger.Info("no service address is configured until a coordinator confirms that this host owns it; see migratectl address wait")
	}
	if a.managesHostNetwork() {
		a.keepNetwork()
	}
	around := Surroundings{Ask: a.coordinators.ask, Dial: a.dialPages, PageAddress: pages.Addr().String(), Glance: a.glance}
	if err := a.begin(around, entries); err != nil {
		return err
	}
	a.servePages(pages)
	a.serveOrders(orders)
	if err := a.serveSockets(); err != nil {
		return err
	}
	a.logger.Info("serving", keyAddress, orders.Addr().String(), "pages", around.PageAddress, "recovered", len(entries))
	return nil
}

// listen takes a port on this host's address.
func (a *Agent) listen(what string, port uint16) (net.Listener, error) {
	address := net.JoinHostPort(a.config.Advertise.String(), strconv.Itoa(int(port)))
	l, err := net.Listen("tcp", address)
	if err != nil {
		return nil, fmt.Errorf("listening for %s: %w", what, err)
	}
	a.closeLast(what+" listener", func() error {
		if err := l.Close(); !errors.Is(err, net.ErrClosed) {
			return err
		}
		return nil
	})
	return l, nil
}

// gate lets those in who prove who they are.
func (a *Agent) gate(what string, l net.Listener, config *tls.Config) net.Listener {
	gate := a.config.Credentials.NewGate(l, config, logline.Refused(a.logger, what))
	a.closeLast(what, gate.Close)
	return gate
}

// GRPCAddress is where orders are taken.
func (a *Agent) GRPCAddress() string {
	m, _ := a.group.Member(trust.RoleAgent, a.config.Host)
	return m.Meta.GRPC
}

// GossipAddress is what others may join.
func (a *Agent) GossipAddress() string { return a.group.Address().String() }

// stayConnected keeps connections to the coordinators that gossip knows.
func (a *Agent) stayConnected() {
	for {
		changed := a.group.Changed()
		a.coordinators.warm()
		select {
		case <-changed:
		case <-a.alive.Done():
			return
		}
	}
}
