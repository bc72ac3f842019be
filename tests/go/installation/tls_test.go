package installation

import (
	"crypto/tls"
	"encoding/pem"
	"io"
	"net/http"
	"slices"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/tests/servers"
)

// Fetches a page on a new connection.
func fetchVersion(t *testing.T, url string, config *tls.Config) (*http.Response, error) {
	request := must(http.NewRequestWithContext(patient(t), "GET", url+"/version", nil))
	response, err := (&http.Transport{TLSClientConfig: config, DisableKeepAlives: true}).RoundTrip(request)
	if err == nil {
		response.Body.Close()
	}
	return response, err
}

func TestRenewedCertificateNeedsNoRestart(t *testing.T) {
	t.Parallel()
	ca := newAuthority("ca")
	cluster := startWithTLSAndUsers(t, ca)
	url := "https://" + cluster.Address(gateway)
	old := ca.client()
	old.MaxVersion = tls.VersionTLS12
	client := connect(t, clientv3.Config{Endpoints: []string{url}, TLS: old, Username: "app", Password: password})
	must(client.Put(patient(t), "a", "1"))

	// A certificate whose key has not arrived yet changes nothing.
	renewed := ca.issue(cluster.Host())
	writePEM(cluster.Path("gateway.crt"), "CERTIFICATE", renewed.Leaf.Raw)
	awaitLog(t, cluster, "a change has no effect")
	must(fetchVersion(t, url, ca.client()))

	withCertificate(cluster, renewed)
	servers.Await(t, "the gateway presents the new certificate", func() bool {
		return must(fetchVersion(t, url, ca.client())).TLS.PeerCertificates[0].Equal(renewed.Leaf)
	})
	must(client.Put(patient(t), "a", "2"))
}

func TestRefusedCertificatesAreExplained(t *testing.T) {
	t.Parallel()
	ca := newAuthority("ca")
	other := newAuthority("other")
	good := ca.issue("10.0.0.1")
	revoked := ca.issue("10.0.0.2")
	// An operator may append the new list to the old one.
	asPEM := func(list []byte) []byte { return pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: list}) }
	cluster := servers.StartCluster(t, servers.Options{Gateways: 1, GatewayArguments: func(cluster *servers.Cluster) []string {
		return append(withCertificate(cluster, ca.issue(cluster.Host())),
			"--tls-client-ca", writePEM(cluster.Path("ca.crt"), "CERTIFICATE", ca.own.Leaf.Raw),
			"--tls-client-crl", writeFile(cluster.Path("ca.crl"), slices.Concat(asPEM(ca.revoke()), asPEM(ca.revoke(revoked)))))
	}})
	url := "https://" + cluster.Address(gateway)
	tooOld := ca.client(good)
	tooOld.MinVersion = tls.VersionTLS10
	tooOld.MaxVersion = tls.VersionTLS11
	for cause, config := range map[string]*tls.Config{
		"no_certificate":      ca.client(),
		"certificate_revoked": ca.client(revoked),
		"invalid_certificate": ca.client(other.issue("10.0.0.3")),
		"distrusted":          other.client(good),
		"handshake":           tooOld,
	} {
		if _, err := fetchVersion(t, url, config); err == nil {
			t.Errorf("served despite %s", cause)
		}
		awaitLog(t, cluster, `cause="`+cause+`"`)
	}
	if _, err := fetchVersion(t, "http://"+cluster.Address(gateway), nil); err == nil {
		t.Error("served without TLS")
	}
	awaitLog(t, cluster, "use https://")

	// A revocation also ends an open connection, and a session that the client could resume.
	resuming := ca.client(good)
	resuming.ClientSessionCache = tls.NewLRUClientSessionCache(1)
	must(fetchVersion(t, url, resuming))
	if !must(fetchVersion(t, url, resuming)).TLS.DidResume {
		t.Error("the client has not resumed its session")
	}
	open := must(tls.Dial("tcp", cluster.Address(gateway), ca.client(good)))
	defer open.Close()
	watch := `{"create_request":{"key":"YQ=="}}`
	must(io.WriteString(open, "POST /v3/watch HTTP/1.1\r\nContent-Length: 33\r\n\r\n"+watch))
	must(open.Read(make([]byte, 1)))

	writeFile(cluster.Path("ca.crl"), ca.revoke(revoked, good))
	awaitLog(t, cluster, `cause="certificate_withdrawn"`)
	io.Copy(io.Discard, open)
	if _, err := fetchVersion(t, url, resuming); err == nil {
		t.Error("a revoked client has resumed its session")
	}
	must(fetchVersion(t, url, ca.client(ca.issue("10.0.0.4"))))
}

func TestRevokedIntermediateAdmitsNobody(t *testing.T) {
	t.Parallel()
	root := newAuthority("root")
	// The operator's file has the first two. Clients present the third, which has the root's name.
	listed := root.delegate("listed")
	below := listed.delegate("below")
	presented := root.delegate("root")
	cluster := servers.StartCluster(t, servers.Options{Gateways: 1, GatewayArguments: func(cluster *servers.Cluster) []string {
		var bundle []byte
		for _, ca := range []authority{root, listed, below} {
			bundle = append(bundle, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: ca.own.Leaf.Raw})...)
		}
		return append(withCertificate(cluster, root.issue(cluster.Host())),
			"--tls-client-ca", writeFile(cluster.Path("ca.crt"), bundle),
			"--tls-client-crl", writeFile(cluster.Path("ca.crl"), root.revoke()))
	}})
	url := "https://" + cluster.Address(gateway)
	withChain := presented.issue("10.0.0.1")
	withChain.Certificate = append(withChain.Certificate, presented.own.Leaf.Raw)
	clients := []tls.Certificate{listed.issue("10.0.0.2"), below.issue("10.0.0.4"), withChain}
	for _, client := range clients {
		must(fetchVersion(t, url, root.client(client)))
	}

	writeFile(cluster.Path("ca.crl"), root.revoke(listed.own, presented.own))
	awaitLog(t, cluster, "reloaded")
	for index, client := range clients {
		if _, err := fetchVersion(t, url, root.client(client)); err == nil {
			t.Errorf("client %d is served", index)
		}
	}
	must(fetchVersion(t, url, root.client(root.issue("10.0.0.3"))))

	writePEM(cluster.Path("ca.crt"), "CERTIFICATE", listed.own.Leaf.Raw)
	servers.Await(t, "a file with only a revoked CA replaces the earlier one", func() bool {
		_, err := fetchVersion(t, url, root.client(root.issue("10.0.0.3")))
		return err != nil
	})
	if _, err := fetchVersion(t, url, root.client(clients[0])); err == nil {
		t.Error("a client of the only CA is served")
	}
}
