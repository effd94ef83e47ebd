package server

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"log/slog"
	"net"
	"runtime"
	"slices"
	"sync"
	"time"
	"weak"

	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/base/retry"
)

// tlsPeers tracks the TLS connections between this member and others, in both directions. When a
// peer CA is retired, it closes the connections that the CA vouched for, because a removed member
// may have that CA's key. The remaining members replace their connections first, so that no message
// is lost.
type tlsPeers struct {
	id  *pki.Identity
	log *slog.Logger

	mu sync.Mutex
	// The pointers are weak because the transport needs the connections unwrapped, and so cannot
	// report when it closes them.
	open map[weak.Pointer[tls.Conn]]struct{}
	// retirement is closed and reset when a CA is retired.
	retirement chan struct{}
}

// retirementGrace is how long members have to learn of a retirement and to replace their streams.
const retirementGrace = 3 * time.Second

// nextRetirement returns a channel that is closed when the next CA is retired.
func (p *tlsPeers) nextRetirement() <-chan struct{} {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.retirement == nil {
		p.retirement = make(chan struct{})
	}
	return p.retirement
}

// track adds the connections that nc's listeners accept and that nc.Dial opens.
func (p *tlsPeers) track(nc *node.Config) {
	for i, lis := range nc.PeerListeners {
		if l, ok := lis.(tlsListener); ok {
			l.accepted = p.add
			nc.PeerListeners[i] = l
		}
	}
	nc.Outdated = p.nextRetirement
	dial := nc.Dial
	nc.Dial = func(ctx context.Context, url string) (net.Conn, error) {
		conn, err := dial(ctx, url)
		if t, ok := conn.(*tls.Conn); ok && err == nil {
			p.add(t)
			p.closeIfRetired(t, nil) // a sweep may have run during the handshake
		}
		return conn, err
	}
}

func (p *tlsPeers) add(t *tls.Conn) {
	ref := weak.Make(t)
	p.mu.Lock()
	p.open[ref] = struct{}{}
	p.mu.Unlock()
	runtime.AddCleanup(t, p.remove, ref)
}

func (p *tlsPeers) remove(ref weak.Pointer[tls.Conn]) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.open, ref)
}

// closeIfRetired closes t unless a current CA or one of spared vouches for it. It waits for a
// handshake in progress. A handshake that has not begun will use the current CAs.
func (p *tlsPeers) closeIfRetired(t *tls.Conn, spared []*x509.Certificate) {
	chains := t.ConnectionState().VerifiedChains
	if len(chains) > 0 && !pki.Anchored(chains, slices.Concat(p.id.Authorities(), spared)) && t.NetConn().Close() == nil {
		p.log.Info("closed a peer connection", "reason", errRetiredCA, "remote-addr", t.RemoteAddr().String())
	}
}

// sweepPeers checks all connections whenever the trusted CAs change, until ctx is done.
func (p *tlsPeers) sweepPeers(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	var swept []*x509.Certificate
	for retry.Sleep(ctx, sweepInterval) {
		roots := p.id.Authorities()
		if slices.Equal(roots, swept) {
			continue
		}
		retired := slices.ContainsFunc(swept, func(ca *x509.Certificate) bool { return !slices.ContainsFunc(roots, ca.Equal) })
		swept = roots
		p.mu.Lock()
		if retired && p.retirement != nil {
			close(p.retirement)
			p.retirement = nil
		}
		for ref := range p.open {
			if t := ref.Value(); t != nil {
				wg.Go(func() { // a stalled handshake must not delay the others
					if retry.Sleep(ctx, retirementGrace) {
						p.closeIfRetired(t, roots) // a CA that was retired meanwhile has its own grace
					}
				})
			}
		}
		p.mu.Unlock()
	}
}
