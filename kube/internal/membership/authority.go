package membership

import (
	"context"
	"crypto/tls"
	"errors"
	"os"
	"path/filepath"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/client-go/util/cert"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pagurus-project/pagurus/trust"
)

const (
	authoritySecret   = "pagurus-authority"
	authorityLifetime = 20 * 365 * 24 * time.Hour
)

// An Authority has the keys that all replicas of the controller share.
type Authority struct {
	CA *trust.Authority
	// Webhook is the webhook's certificate, and WebhookCA what the API server verifies it with.
	Webhook   tls.Certificate
	WebhookCA []byte
}

// LoadAuthority reads the keys, and generates them if the chart's Secret is still empty. webhookHost is the name or address that the API server calls.
func LoadAuthority(ctx context.Context, kube client.Client, namespace, webhookHost string) (*Authority, error) {
	for {
		var secret corev1.Secret
		if err := kube.Get(ctx, client.ObjectKey{Namespace: namespace, Name: authoritySecret}, &secret); err != nil {
			return nil, err
		}
		if d := secret.Data; string(d["webhook.host"]) == webhookHost {
			ca, err1 := trust.ParseAuthority(d["ca.pem"], d["ca.key"])
			webhook, err2 := tls.X509KeyPair(d["webhook.pem"], d["webhook.key"])
			return &Authority{ca, webhook, d["webhook.pem"]}, errors.Join(err1, err2)
		}
		err := generate(&secret, webhookHost)
		if err == nil {
			err = kube.Update(ctx, &secret)
		}
		if err != nil && !apierrors.IsConflict(err) { // another replica was faster
			return nil, err
		}
	}
}

func generate(secret *corev1.Secret, webhookHost string) (err error) {
	if secret.Data["ca.key"] == nil {
		ca, err := trust.NewAuthority("kubernetes", authorityLifetime)
		if err != nil {
			return err
		}
		key, err := ca.KeyPEM()
		if err != nil {
			return err
		}
		secret.Data = map[string][]byte{"ca.pem": ca.CertificatePEM(), "ca.key": key}
	}
	d := secret.Data
	d["webhook.host"] = []byte(webhookHost)
	d["webhook.pem"], d["webhook.key"], err = cert.GenerateSelfSignedCertKeyWithOptions(cert.SelfSignedCertKeyOptions{Host: webhookHost, MaxAge: authorityLifetime})
	return err
}

func operatorFiles(dir string) trust.Files {
	return trust.Files{CA: filepath.Join(dir, "ca.pem"), Cert: filepath.Join(dir, "operator.pem"), Key: filepath.Join(dir, "operator.key")}
}

// operator issues the controller's own certificate into a directory.
func (a *Authority) operator(dir string) (*tls.Config, error) {
	certificate, key, err := a.CA.Issue(trust.Identity{Role: trust.RoleOperator, Name: "migrate-kube"}, authorityLifetime)
	f := operatorFiles(dir)
	if err := errors.Join(err, os.WriteFile(f.CA, a.CA.CertificatePEM(), 0o600), os.WriteFile(f.Cert, certificate, 0o600), os.WriteFile(f.Key, key, 0o600)); err != nil {
		return nil, err
	}
	credentials, err := trust.Load(f)
	if err != nil {
		return nil, err
	}
	return credentials.Client(trust.AllowRoles(trust.RoleCoordinator)), nil
}
