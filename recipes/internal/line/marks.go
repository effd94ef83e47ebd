package line

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/recipes/internal/settle"
	"github.com/musterhq/muster/sdk"
)

// marksPrefix begins the marks, which are named PREFIX/CREATE-REVISION/KEY/NONCE. A mark shows that
// a server waits on the shared key KEY. It is attached to that server's short lease.
const marksPrefix = "/muster/waiting/v1/"

// sweepRetry separates the attempts of a server that may not read or write marks.
const sweepRetry = time.Minute

// sweepers maps the client of each running [Sweep] to its *sweeper.
var sweepers sync.Map

type sweeper struct {
	ctx  context.Context // has the server's own credentials
	stop context.CancelFunc
}

// Sweep deletes the shared keys of waiters whose servers have died, until ctx ends. While it runs,
// calls on c with Config.Borrowed mark their keys. It does nothing while c, with ctx, has no access
// to the marks.
func Sweep(ctx context.Context, c *sdk.Client) {
	for {
		delay := renewInterval
		if err := sweep(ctx, c); !sdk.IsTransient(err) && !errors.Is(err, sdk.ErrCompacted) {
			delay = sweepRetry
		}
		if !settle.Pause(ctx, delay) {
			return
		}
	}
}

func sweep(ctx context.Context, c *sdk.Client) error {
	watching, stop := context.WithCancel(ctx)
	defer stop()
	defer sweepers.Delete(c)
	s := &sweeper{ctx, stop}
	for b, err := range c.Watch(watching, marksPrefix, sdk.WithPrefix(), sdk.WithFilterPut(), sdk.WithCreatedNotify()) {
		if err != nil {
			return err
		}
		sweepers.Store(c, s)
		// One expiry may delete many marks. Concurrent requests share their commits.
		for events := range slices.Chunk(b.Events, 64) {
			var batch sync.WaitGroup
			for _, e := range events {
				batch.Go(func() { _, _ = settle.Retry(ctx, func() (bool, error) { return removeUnmarked(ctx, c, e.KV.Key) }) })
			}
			batch.Wait()
		}
	}
	return nil
}

// marks returns the prefix of the key's marks.
func (p *Place) marks() string { return fmt.Sprintf("%s%d/%s/", marksPrefix, p.Rev, p.Key) }

// removeUnmarked deletes the key that a deleted mark names, unless it has another mark or is first
// in its line, where it may be held.
func removeUnmarked(ctx context.Context, c *sdk.Client, mark string) (bool, error) {
	number, rest, _ := strings.Cut(strings.TrimPrefix(mark, marksPrefix), "/")
	rev, err := strconv.ParseInt(number, 10, 64)
	key := rest[:max(strings.LastIndexByte(rest, '/'), 0)]
	p := &Place{cfg: Config{Prefix: key[:strings.LastIndexByte(key, '/')+1]}, Key: key, Rev: rev}
	if err != nil || p.cfg.Prefix == "" {
		return false, fmt.Errorf("key %q is not a mark", mark)
	}
	abandoned := sdk.Txn{If: append(p.Guard(), sdk.CmpCreate(p.marks(), "=", 0).WithPrefix())}
	// Most marks are deleted because the key's turn has come, which a read shows more cheaply.
	abandoned.Then = []sdk.Op{sdk.OpGet(key, sdk.WithKeysOnly())}
	r, err := c.Txn(ctx, p.unlessFirst(abandoned))
	if err != nil || r.Succeeded || !r.Results[0].Txn.Succeeded {
		return false, err
	}
	abandoned.Then = []sdk.Op{sdk.OpDelete(key)}
	r, err = c.Txn(ctx, p.unlessFirst(abandoned))
	return deleted(r), err
}

// marking is the state of a call's mark.
type marking struct {
	key    string
	lease  *shortLease
	leases []int64 // that the mark may have been attached to
	set    bool    // the mark is attached to lease, or none is wanted
}

// mark makes one attempt to attach the call's mark to a short lease that is being renewed. It
// returns that lease, or nil if the key gets no mark.
func (p *Place) mark(ctx context.Context) (*shortLease, error) {
	c, m := p.cfg.Session.Client(), &p.marking
	running, ok := sweepers.Load(c)
	if !ok {
		return nil, nil
	}
	s := running.(*sweeper)
	own, cancel := context.WithTimeout(s.ctx, ParkTTL)
	defer cancel()
	defer context.AfterFunc(ctx, cancel)()
	err := p.putMark(own) //nolint:contextcheck // the server's credentials, not the caller's
	if isRefusal(err) {
		s.stop() // authentication has been enabled
		return nil, nil
	}
	return m.lease, err
}

func (p *Place) putMark(ctx context.Context) (err error) {
	c, m := p.cfg.Session.Client(), &p.marking
	if m.lease != nil && m.lease.life.Err() != nil {
		m.lease.release()
		m.lease, m.set = nil, false
	}
	if m.set {
		return nil
	}
	if m.lease == nil {
		if m.lease, err = useShortLease(ctx, c, false); err != nil {
			return err
		}
	}
	t := sdk.Txn{If: p.Guard()}
	if m.key == "" {
		m.key = fmt.Sprintf("%s%016x", p.marks(), rand.Uint64())
	}
	if p.found && len(m.leases) == 0 {
		// The creator of a key without a mark may still be waiting, so the key must not be swept.
		t.If = append(t.If, sdk.CmpCreate(p.marks(), ">", 0).WithPrefix())
	}
	t.Then = []sdk.Op{sdk.OpPut(m.key, nil, sdk.WithLease(m.lease.id))}
	r, err := c.Txn(ctx, t)
	if (r.Succeeded || err != nil) && !slices.Contains(m.leases, m.lease.id) {
		m.leases = append(m.leases, m.lease.id)
	}
	if errors.Is(err, sdk.ErrLeaseNotFound) {
		m.lease.retire()
	}
	m.set = err == nil
	return err
}

// unmark deletes the call's mark in the background. If that fails, the mark expires.
func (p *Place) unmark() {
	m := p.marking
	p.marking = marking{}
	if m.lease == nil {
		return
	}
	go func() {
		defer m.lease.release()
		if len(m.leases) == 0 {
			return
		}
		if _, err := m.lease.client.Delete(m.lease.base, m.key); err != nil {
			m.lease.retire()
		}
	}()
}
