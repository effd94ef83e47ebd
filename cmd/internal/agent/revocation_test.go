package agent

import (
	"bufio"
	"crypto/tls"
	"errors"
	"io"
	"net/http"
	"os"
	"testing"
	"time"

	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/testutil/must"
)

func TestARevokedCertificateLosesItsConnectionsToTheEtcdAndConsulPorts(t *testing.T) {
	f := newFixture(t)
	ca := must.Get(pki.NewAuthority("test", time.Hour))
	f.ok(ca.Save(f.path("ca.crt"), f.path("ca.key")))
	for _, name := range []string{"server", "anne", "bob"} {
		issued := must.Get(ca.Issue(pki.Request{CommonName: name, Hosts: []string{"127.0.0.1"}, Valid: time.Hour}))
		f.ok(issued.Save(f.path(name+".crt"), f.path(name+".key")))
	}
	f.ok(ca.Revoke(f.path("crl")))
	ports, settings := []string{"etcd", "consul"}, "node-addr: 10.0.0.1\n"
	for _, port := range ports {
		for _, line := range []string{
			"listen: https://127.0.0.1:0", "cert-file: $DIR/server.crt", "key-file: $DIR/server.key",
			"trusted-ca-file: $DIR/ca.crt", "client-crl-file: $DIR/crl",
		} {
			settings += port + "-" + line + "\n"
		}
	}
	f.start(settings)

	request := func(c *tls.Conn) {
		f.done(io.WriteString(c, "GET /version HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n"))
		f.done(io.ReadAll(must.Get(http.ReadResponse(bufio.NewReader(c), nil)).Body))
	}
	connect := func(name string) map[string]*tls.Conn {
		files := pki.Config{Cert: f.path(name + ".crt"), Key: f.path(name + ".key"), CA: f.path("ca.crt")}
		conns := map[string]*tls.Conn{}
		for _, port := range ports {
			c := must.Get(tls.Dial("tcp", f.address(port+"-listen"), must.Get(pki.Open(files)).Client("127.0.0.1")))
			t.Cleanup(func() { c.Close() })
			f.ok(c.SetDeadline(time.Now().Add(30 * time.Second)))
			request(c)
			conns[port] = c
		}
		return conns
	}
	anne, bob := connect("anne"), connect("bob")

	f.ok(ca.Revoke(f.path("crl"), f.path("anne.crt")))
	for _, port := range ports {
		if _, err := anne[port].Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatalf("the connection to the %s port stays open: %v", port, err)
		}
		request(bob[port])
	}
}
