package probe

import (
	"context"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/idleticker"
	"github.com/musterhq/muster/internal/process/sockets"
)

// listenerPoll is how often the kernel is asked about the watched listeners.
const listenerPoll = time.Second

// listeners tells checks when a TCP listener on this host vanishes or appears. Such news is only a
// hint to probe: a port can work without a listener, for example through address translation.
//
// It polls the kernel for each address, because the cost of reading all sockets grows with their
// number, and notifications burden every connection that the host closes. A pidfd needs the
// listener's process, which an unprivileged agent cannot find. An idle connection would be visible
// to the application.
//
// Its goroutine runs only while some address is watched.
type listeners struct {
	wg sync.WaitGroup

	mu struct {
		sync.Mutex
		watches map[*listenerWatch]bool // whether each address had a listener at the last look
		table   *sockets.Table          // nil while nothing is watched
		stop    context.CancelFunc
	}
}

// A listenerWatch belongs to the goroutine of one check.
type listenerWatch struct {
	dialOutcome           // changed only while the watch is not in listeners.mu.watches
	hints       chan bool // holds the latest change: whether there is a listener now
}

// follow makes w watch the address that a probe has just dialed, if it belongs to this host.
func (l *listeners) follow(ctx context.Context, w *listenerWatch, d dialOutcome) {
	if d.refused && w.addr.Addr().IsLoopback() && d.addr.Addr().IsLoopback() {
		d.addr = w.addr // "localhost" has two addresses, and the error names only one
	}
	if !d.addr.IsValid() || d == w.dialOutcome {
		return
	}
	l.forget(w)
	w.dialOutcome = d
	if !sockets.IsLocal(d.addr.Addr()) {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.table == nil {
		table, err := sockets.Open()
		if err != nil {
			return
		}
		l.mu.table, l.mu.watches = table, map[*listenerWatch]bool{}
		ctx, l.mu.stop = context.WithCancel(ctx)
		l.wg.Go(func() { l.run(ctx) })
	}
	listening, _ := l.mu.table.HasListener(d.addr)
	l.mu.watches[w] = listening && !d.refused
}

// forget ends the hints for w.
func (l *listeners) forget(w *listenerWatch) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.mu.watches, w)
	if len(l.mu.watches) == 0 && l.mu.table != nil {
		l.mu.stop()
		l.mu.table.Close()
		l.mu.table = nil
	}
}

func (l *listeners) run(ctx context.Context) {
	var ticker idleticker.Ticker
	ticks := make(chan time.Time, 1)
	l.wg.Go(func() { ticker.Run(ctx, listenerPoll, ticks) })
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticks:
			if l.sendHints() {
				ticker.Stir()
			}
		}
	}
}

// sendHints looks up all watched addresses, and reports whether any has changed.
func (l *listeners) sendHints() (changed bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for w, before := range l.mu.watches {
		listening, err := l.mu.table.HasListener(w.addr)
		if err != nil || listening == before {
			continue
		}
		l.mu.watches[w], changed = listening, true
		select {
		case <-w.hints: // outdated
		default:
		}
		w.hints <- listening // never blocks, because all senders hold l.mu
	}
	return changed
}
