package server

import (
	"crypto/tls"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"testing"
	"time"
	"weak"

	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/files/atomicfile"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestPeerConnectionsEndWithTheirCA(t *testing.T) {
	slot.Parallel(t)
	old, next := certificates(t), certificates(t)
	trusted := filepath.Join(t.TempDir(), "ca.crt")
	trust := func(sides ...pki.Config) {
		var bundle []byte
		for _, side := range sides {
			b, err := os.ReadFile(side.CA)
			if err != nil {
				t.Fatal(err)
			}
			bundle = append(bundle, b...)
		}
		if err := atomicfile.WriteFile(trusted, atomicfile.Options{}, bundle); err != nil {
			t.Fatal(err)
		}
	}
	trust(old, next)
	identity := func(c pki.Config) *pki.Identity {
		id, err := pki.Open(pki.Config{Cert: c.Cert, Key: c.Key, CA: trusted})
		if err != nil {
			t.Fatal(err)
		}
		return id
	}
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	// member returns the URL of a listener that echoes, and a dialer.
	member := func(id *pki.Identity, tracked bool) (string, node.Config) {
		lis, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { lis.Close() })
		url := "https://" + lis.Addr().String()
		nc := node.Config{PeerListeners: []net.Listener{lis}}
		securePeers(&nc, &Config{ListenPeerURLs: []string{url}}, id)
		if tracked {
			peers := &tlsPeers{id: id, log: slog.New(slog.DiscardHandler), open: map[weak.Pointer[tls.Conn]]struct{}{}}
			peers.track(&nc)
			wg.Go(func() { peers.sweepPeers(t.Context()) })
		}
		wg.Go(func() {
			for c, err := nc.PeerListeners[0].Accept(); err == nil; c, err = nc.PeerListeners[0].Accept() {
				wg.Go(func() { io.Copy(c, c); c.Close() })
			}
		})
		return url, nc
	}
	echoes := func(c net.Conn) bool {
		c.SetDeadline(time.Now().Add(20 * time.Second))
		c.Write([]byte{1})
		_, err := c.Read(make([]byte, 1))
		return err == nil
	}
	connect := func(from node.Config, url string) net.Conn {
		c, err := from.Dial(t.Context(), url)
		if err != nil || !echoes(c) {
			t.Fatalf("no connection to %s: %v", url, err)
		}
		t.Cleanup(func() { c.Close() })
		return c
	}
	ownURL, own := member(identity(next), true)
	removedURL, removed := member(identity(old), false)
	incoming, outgoing, current := connect(removed, ownURL), connect(own, removedURL), connect(own, ownURL)

	runtime.GC()
	// The grace of the first sweep must not count towards that of the retirement.
	time.Sleep(retirementGrace / 3) //nolint:forbidigo // a sweep that closes nothing cannot be observed
	retired := time.Now()
	trust(next)
	ended := func() bool { return !echoes(incoming) || !echoes(outgoing) }
	waitFor(t, ended, "a connection of the retired CA to end")
	if time.Since(retired) < retirementGrace {
		t.Errorf("a connection ended %v after the retirement, want at least %v", time.Since(retired), retirementGrace)
	}
	waitFor(t, func() bool { return !echoes(incoming) && !echoes(outgoing) }, "the connections of the retired CA to end")
	if !echoes(current) {
		t.Error("a connection of the current CA has ended")
	}
}
