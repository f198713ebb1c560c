package membership

import (
	"cmp"
	"context"
	"crypto"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"time"

	certificatesv1 "k8s.io/api/certificates/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/trust"
)

const (
	signerName          = "pagurus.io/node"
	nodeAccount         = "pagurus-node"
	certificateLifetime = 30 * 24 * time.Hour
	// boundNodeKey is the attribute in which the API server names the node of a pod's token.
	boundNodeKey = "authentication.kubernetes.io/node-name"
)

// RequestCertificate waits for the controller to certify a key for a role of the calling pod's node.
func RequestCertificate(ctx context.Context, kube client.Client, role trust.Role, key crypto.Signer) ([]byte, error) {
	der, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{Subject: pkix.Name{CommonName: string(role)}}, key)
	if err != nil {
		return nil, err
	}
	csr := &certificatesv1.CertificateSigningRequest{
		ObjectMeta: metav1.ObjectMeta{GenerateName: "pagurus-" + string(role) + "-"},
		Spec: certificatesv1.CertificateSigningRequestSpec{
			SignerName: signerName, Request: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE REQUEST", Bytes: der}),
			Usages: []certificatesv1.KeyUsage{certificatesv1.UsageDigitalSignature, certificatesv1.UsageClientAuth, certificatesv1.UsageServerAuth},
		},
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for err = kube.Create(ctx, csr); err == nil && len(csr.Status.Certificate) == 0; err = kube.Get(ctx, client.ObjectKeyFromObject(csr), csr) {
		if why := denial(csr); why != "" {
			return nil, fmt.Errorf("the request for a %s certificate was denied: %s", role, why)
		}
		wait.Sleep(ctx, 500*time.Millisecond)
	}
	if err != nil {
		return nil, fmt.Errorf("asking the controller for a %s certificate: %w", role, err)
	}
	return csr.Status.Certificate, nil
}

func denial(csr *certificatesv1.CertificateSigningRequest) string {
	for _, c := range csr.Status.Conditions {
		if c.Type != certificatesv1.CertificateApproved {
			return cmp.Or(c.Message, string(c.Type))
		}
	}
	return ""
}

// signAll answers the open requests.
func (s *Service) signAll(ctx context.Context, c *Cluster) error {
	var all certificatesv1.CertificateSigningRequestList
	err := s.kube.List(ctx, &all, client.MatchingFields{"spec.signerName": signerName})
	for _, csr := range all.Items {
		if len(csr.Status.Certificate) == 0 && denial(&csr) == "" {
			err = errors.Join(err, s.sign(ctx, c, &csr))
		}
	}
	return err
}

func (s *Service) sign(ctx context.Context, c *Cluster, csr *certificatesv1.CertificateSigningRequest) (err error) {
	claims, refused := claimsOf(&csr.Spec, s.namespace, c)
	if len(csr.Status.Conditions) == 0 {
		verdict := certificatesv1.CertificateSigningRequestCondition{Type: certificatesv1.CertificateApproved, Status: corev1.ConditionTrue, Reason: "Pagurus"}
		if refused != nil {
			verdict.Type, verdict.Message = certificatesv1.CertificateDenied, refused.Error()
		}
		csr.Status.Conditions = append(csr.Status.Conditions, verdict)
		err = s.kube.SubResource("approval").Update(ctx, csr)
	}
	if err != nil || refused != nil {
		return err
	}
	if csr.Status.Certificate, err = s.authority.CA.Sign(claims); err != nil {
		return err
	}
	return s.kube.Status().Update(ctx, csr)
}

// claimsOf takes only the key and the role from the request. The name is the API server's word.
func claimsOf(spec *certificatesv1.CertificateSigningRequestSpec, namespace string, c *Cluster) (claims trust.Claims, err error) {
	nodes := spec.Extra[boundNodeKey]
	if spec.Username != "system:serviceaccount:"+namespace+":"+nodeAccount || len(nodes) != 1 {
		return claims, errors.New("the requester is not a pod of the Pagurus DaemonSet")
	}
	block, _ := pem.Decode(spec.Request)
	request, err := x509.ParseCertificateRequest(cmp.Or(block, new(pem.Block)).Bytes)
	if err != nil {
		return claims, err
	}
	id, now := trust.Identity{Role: trust.Role(request.Subject.CommonName), Name: nodes[0]}, time.Now()
	if id.Role != trust.RoleAgent && (id.Role != trust.RoleCoordinator || !c.Has(id.Name)) {
		return claims, fmt.Errorf("node %s may not have the role %.20q", id.Name, id.Role)
	}
	return trust.Claims{Identity: id, Key: request.PublicKey, Issued: now, Expires: now.Add(certificateLifetime)}, cmp.Or(id.Validate(), request.CheckSignature())
}
