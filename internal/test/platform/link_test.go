//go:build linux

package platform

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
)

// A link replicates the registry and the keys below /config/ from the data centre "eu" to the data
// centre "us". It connects through a proxy that the test can disconnect.
type link struct {
	*process

	// servedAtCut says whether the remote service "api" had a serving instance at the last cut.
	servedAtCut bool
	// stale means that the link has been cut for at least linkStaleTime.
	stale bool
	// holding means that the source was restored or replaced, and has not been accepted yet.
	holding bool
	// skipsKey means that the source has a key that the link cannot copy.
	skipsKey bool

	mu         sync.Mutex
	connected  context.Context // canceled while the proxy is disconnected
	disconnect context.CancelFunc
}

func (w *world) newLink() *link {
	proxy, err := net.Listen("tcp", w.listenAddress())
	w.must(err)
	w.onClose(func() { _ = proxy.Close() })
	access := slices.Concat([]string{"--endpoints=" + strings.Join(w.local.endpoints(), ",")}, tlsFlags("", "copy-eu"), tlsFlags("from-", "link-us"))
	if w.enrolled() {
		access = []string{"--data-dir=link", "--name=link", "--enroll-file=" + w.local.linkTokenFile(), "--from-enroll-file=" + w.remote.linkTokenFile()}
	}
	l := &link{process: w.newProcess("link", append([]string{
		"link", "eu", "--from=https://" + proxy.Addr().String(), "--keys=/config/=/eu/config/",
	}, access...)...)}
	l.connect()
	w.background.Go(func() {
		for {
			conn, err := proxy.Accept()
			if err != nil {
				return
			}
			w.background.Go(func() { l.forward(conn) })
		}
	})
	return l
}

func (l *link) connect() {
	l.w.logf("connect the link")
	l.mu.Lock()
	defer l.mu.Unlock()
	l.connected, l.disconnect = context.WithCancel(l.w.ctx)
}

func (l *link) cut() {
	l.w.logf("cut the link")
	l.servedAtCut = l.w.remoteServes()
	l.disconnect()
}

func (l *link) isCut() bool { return l.connected.Err() != nil }

func (l *link) forward(client net.Conn) {
	defer client.Close()
	l.mu.Lock()
	ctx := l.connected
	l.mu.Unlock()
	source, err := new(net.Dialer).DialContext(ctx, "tcp", l.w.remote.members[0].address())
	if err != nil {
		return
	}
	hangUp := func() {
		_ = client.Close()
		_ = source.Close()
	}
	defer context.AfterFunc(ctx, hangUp)()
	relay := func(to, from net.Conn) {
		_, _ = io.Copy(to, from) // any error ends the connection
		hangUp()
	}
	l.w.background.Go(func() { relay(source, client) })
	relay(client, source)
}

// linkStatus is one replica in the output of `muster ctl dc list`.
type linkStatus struct{ To, State, Error string }

func (s linkStatus) healthy() bool { return s.State == "current" && s.Error == "" }

// status returns the state of both replicas, and the output of `muster ctl dc list`.
func (l *link) status() (copies []linkStatus, out string, err error) {
	if out, err = l.w.local.tryCtl("dc", "list", "-w", "json"); err != nil {
		return nil, "", err
	}
	var list struct{ Links []linkStatus }
	if err := json.Unmarshal([]byte(out), &list); err != nil {
		return nil, out, err
	}
	if len(list.Links) != 2 {
		return nil, out, fmt.Errorf("dc list shows %d replicas, want 2: %s", len(list.Links), out)
	}
	return list.Links, out, nil
}
