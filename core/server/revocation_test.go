package server

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/poll"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// revocable returns TLS files with an empty revocation list, and a function that adds their
// certificate to it.
func revocable(t *testing.T) (files pki.Config, revoke func()) {
	files = certificates(t)
	dir := filepath.Dir(files.CA)
	ca := must.Get(pki.LoadAuthority(files.CA, filepath.Join(dir, "ca.key")))
	files.CRL = filepath.Join(dir, "crl")
	must.Do(t, ca.Revoke(files.CRL))
	return files, func() { must.Do(t, ca.Revoke(files.CRL, files.Cert)) }
}

func TestARevokedCertificateLosesItsConnectionsToEveryListener(t *testing.T) {
	slot.Parallel(t)
	cfg, log := testConfig(t)
	files, revoke := revocable(t)
	cfg.TLS, cfg.PeerTLS = files, files
	for _, urls := range []*[]string{
		&cfg.ListenClientURLs, &cfg.ListenClientHTTPURLs, &cfg.ListenPeerURLs, &cfg.ListenMetricsURLs,
	} {
		*urls = []string{"https://127.0.0.1:0"}
	}
	s := open(t, cfg)
	client := must.Get(pki.Open(files))
	conns := map[string]*tls.Conn{}
	for _, url := range []string{s.ClientURLs()[0], s.HTTPURLs()[0], s.cfg.ListenPeerURLs[0], s.MetricsURLs()[0]} {
		// With TLS 1.2, a complete handshake means that the member has accepted the certificate.
		config := client.Client("127.0.0.1")
		config.MaxVersion = tls.VersionTLS12
		conns[url] = tls.Client(dial(t, strings.TrimPrefix(url, "https://")), config)
		must.Do(t, conns[url].Handshake())
	}

	revoke()
	for url, c := range conns {
		if _, err := io.Copy(io.Discard, c); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("%s: the connection stays open", url)
		}
		// A silent connection would also end by a timeout.
		must.Do(t, poll.Every(10*time.Second, 10*time.Millisecond, func() error {
			if !log.has(`is listed in ` + files.CRL + `" remote-addr=` + c.LocalAddr().String()) {
				return errors.New(url + ": the revocation did not close the connection")
			}
			return nil
		}))
	}
}

func TestAMemberClosesItsConnectionToARevokedPeer(t *testing.T) {
	slot.Parallel(t)
	files, revoke := revocable(t)
	id := must.Get(pki.Open(files))
	go id.CloseRevoked(t.Context())
	files.CRL = "" // the peer has no list
	lis := must.Get(tls.Listen("tcp", "127.0.0.1:0", must.Get(pki.Open(files)).Server()))
	defer lis.Close()
	go func() {
		if c, err := lis.Accept(); err == nil {
			defer c.Close()
			io.Copy(io.Discard, c)
		}
	}()
	var nc node.Config
	securePeers(&nc, &Config{}, id)
	c := must.Get(nc.Dial(t.Context(), "https://"+lis.Addr().String()))
	defer c.Close()
	must.Do(t, c.SetDeadline(time.Now().Add(time.Minute)))

	revoke()
	if _, err := c.Read(make([]byte, 1)); !errors.Is(err, net.ErrClosed) {
		t.Errorf("got %v, want a closed connection", err)
	}
}
