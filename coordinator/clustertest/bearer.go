package clustertest

import (
	"crypto/tls"
	"fmt"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/trust"
)

// TokenAddress is a coordinator's port for tokens.
func (c *Cluster) TokenAddress(server string) string {
	return fmt.Sprintf("127.0.0.1:%d", c.Config(server).TokenPort)
}

// BearerTLS is for who has no certificate.
func (c *Cluster) BearerTLS() *tls.Config {
	c.t.Helper()
	config, err := trust.BearerClient(c.CA.Files(c.t, trust.RoleViewer, "nobody").CA)
	if err != nil {
		c.t.Fatal(err)
	}
	return config
}

// Bearer asks some coordinators with the secret of a token.
func (c *Cluster) Bearer(secret string, servers ...string) *api.Client {
	c.t.Helper()
	config := api.Config{TLS: c.BearerTLS(), Token: secret, Patience: Patience}
	for _, server := range servers {
		config.Servers = append(config.Servers, c.TokenAddress(server))
	}
	client, err := api.NewClient(config)
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(client.Close)
	return client
}
