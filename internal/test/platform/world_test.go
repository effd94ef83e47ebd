//go:build linux

package platform

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/core/pki"
	testcluster "github.com/musterhq/muster/internal/testutil/cluster"
)

const (
	requestTime = 3 * time.Second
	firstPort   = 15000 // below the ports that other tests and outgoing connections use
	password    = "secret"
)

// A world consists of two linked data centres, "us" and "eu", and the agents and readers in "us".
// Only the scenario's goroutine changes it.
type world struct {
	scenario
	ctx     context.Context
	cancel  context.CancelCauseFunc
	dir     string
	rng     *rand.Rand
	journal []string
	began   time.Time // a time before the first process started

	subnet    string // the first three bytes of the world's loopback addresses
	ports     int
	addresses int
	ca        *pki.Authority
	// reader is an HTTPS client with readerTLS, and plain is a client for plain HTTP.
	reader, plain *http.Client
	readerTLS     *tls.Config

	local, remote *cluster
	foreign       *cluster // a third, unrelated cluster that runs only during one event
	hosts         []*host
	guest         *host // a further host that exists only during one event, and has no probes
	link          *link
	processes     []*process

	truth
	probes  []*probe
	excuses []excuse // one for each active fault; each allows certain stale results or errors
	// anchored is true while the anchor is known to be registered. The anchor is a service that
	// never changes, so no reader may report it as absent.
	anchored atomic.Bool

	background sync.WaitGroup
	cleanups   []func()
}

// start builds the world and waits until all readers return correct answers.
func (w *world) start() {
	w.began = time.Now().Truncate(time.Second)
	w.serveHealth()
	w.createCertificates()
	w.write("password", password)
	w.local, w.remote, w.foreign = w.newCluster("us", 3, w.enrolled()), w.newCluster("eu", 1, w.enrolled()), w.newCluster("foreign", 1, false)
	w.hosts = []*host{w.newHost("h1", "web", "api"), w.newHost("h2", "web", "api"), w.newHost("h3", "web")}
	w.link = w.newLink()
	w.initTruth()
	if w.plan[0].upgrade {
		for _, m := range w.local.members {
			m.binary = *previousFlag
		}
		w.hosts[0].binary, w.link.binary = *previousFlag, *previousFlag
	}
	if w.enrolled() {
		w.local.found()
		w.remote.found()
		w.local.awaitVoters()
	}
	w.local.start()
	w.remote.start()
	w.provisionRemote()
	w.provisionLocal()
	w.link.start()
	if w.enrolled() {
		w.enrollReader()
	}
	w.reader, w.plain = w.httpClient(w.readerTLS.Clone()), w.httpClient(nil)
	w.addProbes()
	for _, h := range w.hosts {
		h.start()
	}
	w.check()
	w.anchored.Store(true)
	w.background.Go(w.watchAnchor)
}

func (w *world) close() {
	w.cancel(nil)
	for _, p := range w.processes {
		p.daemon.Kill()
		_ = p.daemon.SaveLog(w.dir) // the failure report does not depend on the log file
	}
	for _, cleanup := range slices.Backward(w.cleanups) {
		cleanup()
	}
	w.background.Wait()
}

// allHosts returns the hosts, including the guest.
func (w *world) allHosts() []*host {
	if w.guest == nil {
		return w.hosts
	}
	return append(slices.Clone(w.hosts), w.guest)
}

func (w *world) onClose(cleanup func()) { w.cleanups = append(w.cleanups, cleanup) }

// serveHealth serves the instances' health checks. Its listener also reserves a loopback subnet for
// this world. No other test can then take the port of one of the world's processes while that
// process is down.
func (w *world) serveHealth() {
	var l net.Listener
	w.retry("reserve a loopback address", func() (err error) {
		w.subnet = fmt.Sprintf("127.%d.%d.", 64+rand.IntN(128), rand.IntN(256))
		l, err = net.Listen("tcp", w.healthAddress())
		return err
	})
	server := &http.Server{ReadHeaderTimeout: settleTime, Handler: http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
		if _, failing := w.failing.Load(strings.TrimPrefix(r.URL.Path, "/")); failing {
			out.WriteHeader(http.StatusInternalServerError)
		}
	})}
	w.background.Go(func() { _ = server.Serve(l) }) // returns when the server is closed
	w.onClose(func() { _ = server.Close() })
}

func (w *world) ip() string { return w.subnet + "1" }

func (w *world) healthAddress() string { return net.JoinHostPort(w.ip(), strconv.Itoa(firstPort)) }

// listenAddress returns an unused host:port.
func (w *world) listenAddress() string {
	w.ports++
	return net.JoinHostPort(w.ip(), strconv.Itoa(firstPort+w.ports))
}

// instanceAddress returns an unused IP address. Nothing connects to it.
func (w *world) instanceAddress() string {
	w.addresses++
	return w.subnet + strconv.Itoa(10+w.addresses)
}

func (w *world) path(name string) string { return filepath.Join(w.dir, name) }

// write replaces a file atomically, because agents watch some of them.
func (w *world) write(name, content string) {
	w.must(os.MkdirAll(filepath.Dir(w.path(name)), 0o700))
	w.must(os.WriteFile(w.path("next"), []byte(content), 0o600))
	w.must(os.Rename(w.path("next"), w.path(name)))
}

func (w *world) createCertificates() {
	var err error
	w.ca, err = pki.NewAuthority("platform test", certificateTime)
	w.must(err)
	w.must(os.Mkdir(w.path("tls"), 0o700))
	w.must(w.ca.Save(w.path("tls/ca.crt"), w.path("tls/ca.key")))
	// The certificate also lists 127.0.0.1, because connections to any loopback address come from
	// there.
	w.issue("member", certificateTime, w.ip(), "127.0.0.1")
	for _, user := range []string{"root", "reader", "nobody", "link-us", "copy-eu"} {
		w.issue(user, certificateTime)
	}
	w.readerTLS = w.tlsOf("reader")
}

const certificateTime = 365 * 24 * time.Hour

// issue writes tls/NAME.crt and tls/NAME.key.
func (w *world) issue(name string, valid time.Duration, hosts ...string) {
	issued, err := w.ca.Issue(pki.Request{CommonName: name, Hosts: hosts, Valid: valid})
	w.must(err)
	w.must(issued.Save(w.path("tls/"+name+".crt"), w.path("tls/"+name+".key")))
}

// credentials returns the files that world.issue has written for name.
func (w *world) credentials(name string) testcluster.Credentials {
	return testcluster.Credentials{CA: w.path("tls/ca.crt"), Cert: w.path("tls/" + name + ".crt"), Key: w.path("tls/" + name + ".key")}
}

func (w *world) tlsOf(user string) *tls.Config { return w.credentials(user).Config(failer(w.failed)) }

func (w *world) httpClient(config *tls.Config) *http.Client {
	client := &http.Client{Transport: &http.Transport{
		TLSClientConfig: config, MaxIdleConnsPerHost: 8, TLSHandshakeTimeout: requestTime,
		DialContext: (&net.Dialer{Timeout: requestTime}).DialContext,
		// Compressing the metrics would be a large part of the members' work.
		DisableCompression: true,
	}}
	w.onClose(client.CloseIdleConnections)
	return client
}

type response struct {
	code   int
	header http.Header
	body   []byte
}

// call sends one request. It returns an error if the status is not 2xx. The URL may contain a user
// and a password.
func call(ctx context.Context, client *http.Client, method, url, body string) (response, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTime)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		return response{}, err
	}
	resp, err := client.Do(req)
	if err != nil {
		return response{}, err
	}
	defer resp.Body.Close()
	r := response{code: resp.StatusCode, header: resp.Header}
	if r.body, err = io.ReadAll(resp.Body); err == nil && r.code/100 != 2 {
		err = fmt.Errorf("status %d: %.300s", r.code, strings.TrimSpace(string(r.body)))
	}
	return r, err
}
