// Package installation tests what an existing etcd installation needs from a gateway besides its data: passwords, TLS,
// several endpoints, metrics and health checks.
package installation

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"quorate/tests/servers"
)

const password = "correct horse"

var gateway = servers.Gateway(0)

// Panics if there is an error. It is for steps of the setup that cannot fail.
func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func patient(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), servers.Patience)
	t.Cleanup(cancel)
	return ctx
}

// Creates users that all have the same password, and returns the gateway's arguments for them.
func withUsers(cluster *servers.Cluster, names ...string) []string {
	for _, name := range names {
		cluster.RunWithInput(password+"\n", "user", "add", name, "--users", "users")
	}
	return []string{"--users", cluster.Path("users")}
}

func connect(t *testing.T, config clientv3.Config) *clientv3.Client {
	t.Helper()
	config.Logger = zap.NewNop()
	config.DialTimeout = servers.Patience
	client, err := clientv3.New(config)
	servers.Check(t, err)
	t.Cleanup(func() { client.Close() })
	return client
}

func connectAs(t *testing.T, cluster *servers.Cluster, name string) *clientv3.Client {
	t.Helper()
	return connect(t, clientv3.Config{Endpoints: []string{cluster.Address(gateway)}, Username: name, Password: password})
}

// A connection without etcd's client, which would log in and retry by itself.
func dial(t *testing.T, address string, options ...grpc.DialOption) *grpc.ClientConn {
	options = append(options, grpc.WithTransportCredentials(insecure.NewCredentials()))
	connection := must(grpc.NewClient(address, options...))
	t.Cleanup(func() { connection.Close() })
	return connection
}

func awaitLog(t *testing.T, cluster *servers.Cluster, text string) {
	t.Helper()
	servers.Await(t, "the gateway logs "+text, func() bool { return strings.Contains(cluster.Log(gateway), text) })
}

// A certificate authority.
type authority struct{ own tls.Certificate }

func newAuthority(name string) authority { return authority{sign(authorityTemplate(name), nil)} }

// Creates an intermediate authority.
func (a authority) delegate(name string) authority {
	return authority{sign(authorityTemplate(name), &a.own)}
}

func authorityTemplate(name string) *x509.Certificate {
	return &x509.Certificate{
		Subject:               pkix.Name{CommonName: name},
		IsCA:                  true,
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}
}

// Issues a certificate that a server at this address can use, and any client.
func (a authority) issue(host string) tls.Certificate {
	return sign(&x509.Certificate{IPAddresses: []net.IP{net.ParseIP(host)}}, &a.own)
}

// Without an issuer, the certificate signs itself.
func sign(template *x509.Certificate, issuer *tls.Certificate) tls.Certificate {
	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	template.NotBefore = time.Now().Add(-time.Hour)
	template.NotAfter = time.Now().Add(24 * time.Hour)
	if issuer == nil {
		issuer = &tls.Certificate{Leaf: template, PrivateKey: key}
	}
	der := must(x509.CreateCertificate(rand.Reader, template, issuer.Leaf, key.Public(), issuer.PrivateKey))
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: must(x509.ParseCertificate(der))}
}

// Returns a revocation list in DER format.
func (a authority) revoke(certificates ...tls.Certificate) []byte {
	list := &x509.RevocationList{Number: big.NewInt(1), ThisUpdate: time.Now(), NextUpdate: time.Now().Add(time.Hour)}
	for _, certificate := range certificates {
		entry := x509.RevocationListEntry{SerialNumber: certificate.Leaf.SerialNumber, RevocationTime: time.Now()}
		list.RevokedCertificateEntries = append(list.RevokedCertificateEntries, entry)
	}
	return must(x509.CreateRevocationList(rand.Reader, list, a.own.Leaf, a.own.PrivateKey.(*ecdsa.PrivateKey)))
}

// The configuration of a client that trusts this authority, and presents these certificates whatever the server asks for.
func (a authority) client(certificates ...tls.Certificate) *tls.Config {
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AddCert(a.own.Leaf)
	if len(certificates) > 0 {
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return &certificates[0], nil
		}
	}
	return config
}

func writeFile(path string, bytes []byte) string { return must(path, os.WriteFile(path, bytes, 0o600)) }

func writePEM(path, kind string, der []byte) string {
	return writeFile(path, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
}

// Writes the gateway's certificate and key, and returns its arguments for them.
func withCertificate(cluster *servers.Cluster, certificate tls.Certificate) []string {
	return []string{
		"--tls-cert", writePEM(cluster.Path("gateway.crt"), "CERTIFICATE", certificate.Leaf.Raw),
		"--tls-key", writePEM(cluster.Path("gateway.key"), "PRIVATE KEY", must(x509.MarshalPKCS8PrivateKey(certificate.PrivateKey))),
	}
}
