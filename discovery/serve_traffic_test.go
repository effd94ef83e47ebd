package discovery_test

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk/mustertest"
)

func listen(t *testing.T) net.Listener { return must.Have(net.Listen("tcp", "127.0.0.1:0"))(t) }

// tlsConfigs returns the configurations of a server at 127.0.0.1 and of its client.
func tlsConfigs() (server, client *tls.Config) {
	s := httptest.NewTLSServer(nil)
	defer s.Close()
	return &tls.Config{Certificates: s.TLS.Certificates}, s.Client().Transport.(*http.Transport).TLSClientConfig
}

// wildcardListener claims to listen on all addresses.
type wildcardListener struct{ net.Listener }

func (l wildcardListener) Addr() net.Addr {
	return &net.TCPAddr{IP: net.IPv6unspecified, Port: l.Listener.Addr().(*net.TCPAddr).Port}
}

func TestServeRegistersItsListener(t *testing.T) {
	slot.Parallel(t)
	type endpoints = []discovery.Endpoint
	secure, _ := tlsConfigs()
	c := mustertest.Start(t, 1).Client()
	for _, tc := range []struct {
		srv   discovery.Server
		l     net.Listener
		given endpoints
		want  string
	}{
		{&http.Server{}, listen(t), nil, "http=127.0.0.1:PORT/tcp"},
		{&http.Server{}, wildcardListener{listen(t)}, nil, "http=127.0.0.1:PORT/tcp"},
		{&http.Server{TLSConfig: secure.Clone()}, listen(t), nil, "https=127.0.0.1:PORT/tcp"},
		{&http.Server{}, tls.NewListener(listen(t), secure), nil, "https=127.0.0.1:PORT/tcp"},
		{grpc.NewServer(), listen(t), nil, "grpc=127.0.0.1:PORT/tcp"},
		{grpc.NewServer(), listen(t), endpoints{{Name: "api"}}, "api=127.0.0.1:PORT/tcp"},
		{&http.Server{}, listen(t), endpoints{{Addr: "10.0.0.7", Port: 30080}}, "http=10.0.0.7:30080/tcp"},
		{
			&http.Server{}, listen(t),
			endpoints{{Name: "metrics", Addr: "10.0.0.7", Port: 90}},
			"http=127.0.0.1:PORT/tcp metrics=10.0.0.7:90/tcp",
		},
	} {
		in := discovery.Instance{Svc: "web", ID: "a", Endpoints: tc.given}
		s := serve(t, c, in, tc.l, tc.srv, discovery.WithDrainDelay(0))
		var got []string
		rec := awaitRecord(t, c, tc.want, func(_ registry.Record, there bool) bool { return there })
		for _, e := range rec.Instance.Endpoints {
			got = append(got, e.String())
		}
		want := strings.ReplaceAll(tc.want, "PORT", fmt.Sprint(tc.l.Addr().(*net.TCPAddr).Port))
		if strings.Join(got, " ") != want {
			t.Errorf("%T with %v: got %v; want %s", tc.srv, tc.given, got, want)
		}
		s.stop(t)
	}
}

func TestServeRejectsWhatItCannotServeSafely(t *testing.T) {
	for want, srv := range map[string]discovery.Server{
		"has no certificate": &http.Server{TLSConfig: &tls.Config{ClientAuth: tls.RequireAnyClientCert}},
		"cannot stop":        struct{ discovery.Server }{},
	} {
		err := discovery.Serve(t.Context(), nil, web(80), listen(t), srv)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v; want %q", err, want)
		}
	}
}

// These clients never learn of the drain, as in an outage. A refused connection loses no request,
// because a client can then try another instance.
func TestServeAnswersOrRefusesEveryPOST(t *testing.T) {
	slot.Parallel(t)
	for _, protocol := range []string{"HTTP/1.1", "HTTP/1.1 with TLS", "HTTP/2.0", "HTTP/2.0 with TLS"} {
		t.Run(protocol, func(t *testing.T) {
			slot.Parallel(t)
			srv := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				io.Copy(io.Discard, r.Body)
			})}
			l, transport := listen(t), &http.Transport{Protocols: new(http.Protocols)}
			defer transport.CloseIdleConnections()
			url := "http://" + l.Addr().String()
			version, secure := strings.CutSuffix(protocol, " with TLS")
			if secure {
				url = "https://" + l.Addr().String()
				srv.TLSConfig, transport.TLSClientConfig = tlsConfigs()
			}
			transport.Protocols.SetHTTP1(version == "HTTP/1.1")
			transport.Protocols.SetHTTP2(protocol == "HTTP/2.0 with TLS")
			if protocol == "HTTP/2.0" {
				transport.Protocols.SetUnencryptedHTTP2(true)
				srv.Protocols = transport.Protocols
			}
			c := membertest.Open(t).Client(t)
			s := serve(t, c, web(80), l, srv, discovery.WithDrainDelay(300*time.Millisecond))
			awaitRecord(t, c, "registered", func(_ registry.Record, there bool) bool { return there })

			var wg sync.WaitGroup
			var answered atomic.Int64
			for range 8 {
				wg.Go(func() {
					for {
						r, err := (&http.Client{Transport: transport}).Post(url, "", strings.NewReader("order"))
						if errors.Is(err, syscall.ECONNREFUSED) {
							return
						}
						if err != nil || r.Proto != version {
							t.Errorf("after %d answers: got %v, %v", answered.Load(), r, err)
							s.cancel()
							return
						}
						r.Body.Close()
						if answered.Add(1) == 100 {
							s.cancel()
						}
					}
				})
			}
			wg.Wait()
			s.stop(t)
		})
	}
}
