package kubelab

import (
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"github.com/pagurus-project/pagurus/trust"
)

const kubeconfig = `apiVersion: v1
kind: Config
current-context: lab
contexts: [{name: lab, context: {cluster: lab, user: lab}}]
clusters: [{name: lab, cluster: {server: %q, certificate-authority: %q}}]
users: [{name: lab, user: {token: %q}}]
`

func (c *Cluster) server() string { return fmt.Sprintf("https://%v:6443", c.ControlPlane.Address()) }

// WriteKubeconfig writes one for a token, and returns its path.
func (c *Cluster) WriteKubeconfig(name, token string) (string, error) {
	path := c.file(name + ".conf")
	return path, os.WriteFile(path, fmt.Appendf(nil, kubeconfig, c.server(), c.file("lab.pem"), token), 0o600)
}

// writeCredentials makes one self-signed certificate, for the API server and the kubelets, and a token for each component.
func (c *Cluster) writeCredentials() error {
	key, keyPEM, err := trust.NewKey()
	if err != nil {
		return err
	}
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: "kube-lab"}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().AddDate(1, 0, 0),
		IsCA: true, BasicConstraintsValid: true, IPAddresses: []net.IP{c.ControlPlane.Address().AsSlice(), {10, 96, 0, 1}},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	accounts := [][3]string{
		{"admin", "admin", "system:masters"},
		{"controllers", "system:kube-controller-manager", "lab"},
		{"scheduler", "system:kube-scheduler", "lab"},
		{"proxy", "system:kube-proxy", "lab"},
	}
	for _, h := range c.nodes {
		accounts = append(accounts, [3]string{h.Name(), "system:node:" + h.Name(), "system:nodes"})
	}
	var tokens []byte
	for _, a := range accounts {
		token := rand.Text()
		_, failed := c.WriteKubeconfig(a[0], token)
		tokens, err = fmt.Appendf(tokens, "%s,%s,%[2]s,%s\n", token, a[1], a[2]), errors.Join(err, failed)
	}
	return errors.Join(err,
		os.WriteFile(c.file("tokens.csv"), tokens, 0o600), os.WriteFile(c.file("lab.key"), keyPEM, 0o600),
		os.WriteFile(c.file("lab.pem"), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o600))
}
